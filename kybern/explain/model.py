"""The result of `why`: the chain of objects, the cause and the next command to run."""

from __future__ import annotations

from enum import StrEnum

from kybern.api.types.base import View


class State(StrEnum):
    """An object's health."""

    FINE = "Fine"
    # In progress, with no visible problem.
    WAITING = "Waiting"
    BROKEN = "Broken"


class Ref(View, omit_defaults=False):
    """Names an object; `namespace` is empty for kinds without one."""

    kind: str
    name: str
    namespace: str = ""

    def __str__(self) -> str:
        return f"{self.kind.lower()}/{self.name}"


class Link(View, omit_defaults=False):
    """One object in the chain, with its description."""

    object: Ref
    state: State
    says: str


class Next(View, omit_defaults=False):
    """The next step, in words and as a command. CAPITALS in the command are placeholders."""

    text: str
    command: str = ""


class Finding(View, omit_defaults=False):
    """Something that is wrong."""

    # One word for programs, such as ImageMissing.
    reason: str
    # One plain sentence.
    cause: str
    next: Next
    # The affected object; filled in by that object's explainer.
    object: Ref | None = None
    # The container's last log lines, or other supporting output.
    lines: tuple[str, ...] = ()


class Explanation(View, omit_defaults=False):
    """The whole answer. `finding` is absent when nothing is wrong."""

    object: Ref
    state: State
    # The state in a sentence.
    summary: str
    finding: Finding | None = None
    chain: tuple[Link, ...] = ()
    # What else is wrong.
    others: tuple[Finding, ...] = ()
    # What the user may not see, or what did not answer.
    unseen: tuple[str, ...] = ()


class Diagnosis(View):
    """Findings for an object and its dependents, most severe first."""

    state: State
    chain: tuple[Link, ...]
    findings: tuple[Finding, ...] = ()

    @property
    def says(self) -> str:
        """The description of the object itself."""
        return self.chain[0].says


def fine(about: Ref, says: str, *below: Diagnosis) -> Diagnosis:
    """The verdict for a healthy object."""
    return Diagnosis(State.FINE, (Link(about, State.FINE, says), *_links(below)))


def waiting(about: Ref, says: str, *below: Diagnosis) -> Diagnosis:
    """The verdict for an object that is still in progress."""
    return Diagnosis(State.WAITING, (Link(about, State.WAITING, says), *_links(below)), _findings(below))


def broken(about: Ref, says: str, *found: Finding | Diagnosis) -> Diagnosis:
    """The verdict for an object that has a problem, or whose dependents do."""
    own = tuple(_at(f, about) for f in found if isinstance(f, Finding))
    below = tuple(v for v in found if isinstance(v, Diagnosis))
    return Diagnosis(State.BROKEN, (Link(about, State.BROKEN, says), *_links(below)), own + _findings(below))


def _at(finding: Finding, about: Ref) -> Finding:
    if finding.object is not None:
        return finding
    return Finding(finding.reason, finding.cause, finding.next, about, finding.lines)


def _links(below: tuple[Diagnosis, ...]) -> tuple[Link, ...]:
    return tuple(link for verdict in below for link in verdict.chain)


def _findings(below: tuple[Diagnosis, ...]) -> tuple[Finding, ...]:
    return tuple(finding for verdict in below for finding in verdict.findings)
