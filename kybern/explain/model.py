"""The result of `why`: the chain of objects, the cause and the next command to run."""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum

from kybern.api.types.base import View
from kybern.findings import Finding, Ref, Severity
from kybern.struct import replace

# How many objects one request may ask about.
MAX_NAMES = 20

# The beginning of a description that has its own subject, such as "2 of 3 pods are ready".
_OWN_SUBJECT = (*"0123456789", "its ", "none ")


class State(StrEnum):
    """An object's health."""

    FINE = "Fine"
    # In progress, with no visible problem.
    WAITING = "Waiting"
    BROKEN = "Broken"
    # Nothing is known to be wrong, but something could not be checked.
    UNKNOWN = "Unknown"


class Link(View, omit_defaults=False):
    """One object in the chain, with its description."""

    object: Ref
    state: State
    # A predicate such as "has no node", or a clause that begins as `_OWN_SUBJECT` requires.
    says: str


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
    # The pods, claims and nodes that it depends on: what daemons report about them concerns it too.
    depends_on: tuple[Ref, ...] = ()
    # Set only by `on_the_wire`.
    unknown: bool = False
    # Possible causes that the cluster cannot observe, each with its cure. They say nothing about the object's health.
    hints: tuple[str, ...] = ()

    def on_the_wire(self) -> Explanation:
        """As the API sends it, with a flag in place of the state `UNKNOWN`."""
        return replace(self, state=State.WAITING, unknown=True) if self.state is State.UNKNOWN else self


class Diagnosis(View):
    """Findings for an object and its dependents, most severe first."""

    state: State
    chain: tuple[Link, ...]
    findings: tuple[Finding, ...] = ()

    @property
    def says(self) -> str:
        """The description of the object itself."""
        return self.chain[0].says

    @property
    def clause(self) -> str:
        """The description of the object with a subject, for use in a sentence."""
        return self.says if self.says.startswith(_OWN_SUBJECT) else f"it {self.says}"


def fine(about: Ref, says: str, *below: Diagnosis) -> Diagnosis:
    """The verdict for an object that works. It keeps the warnings about its dependents."""
    warnings = tuple(finding for finding in _findings(below) if finding.severity is Severity.WARNING)
    return Diagnosis(State.FINE, (Link(about, State.FINE, says), *_links(below)), warnings)


def also(verdict: Diagnosis, findings: Iterable[Finding]) -> Diagnosis:
    """The verdict with further findings about its object. A critical one makes it broken."""
    first = verdict.chain[0]
    further = tuple(_at(finding, first.object) for finding in findings)
    if verdict.state is State.BROKEN or all(finding.severity is not Severity.CRITICAL for finding in further):
        return replace(verdict, findings=(*verdict.findings, *further))
    critical_first = sorted(further, key=lambda finding: finding.severity is not Severity.CRITICAL)
    link = Link(first.object, State.BROKEN, f"{first.says}, but there is a problem")
    return Diagnosis(State.BROKEN, (link, *verdict.chain[1:]), (*critical_first, *verdict.findings))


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
    return replace(finding, object=about)


def _links(below: tuple[Diagnosis, ...]) -> tuple[Link, ...]:
    return tuple(link for verdict in below for link in verdict.chain)


def _findings(below: tuple[Diagnosis, ...]) -> tuple[Finding, ...]:
    return tuple(finding for verdict in below for finding in verdict.findings)
