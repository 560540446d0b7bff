"""Breaks down the time of a change, from the request until the last pod serves.

Pods start in parallel, so summing their times is meaningless. This follows the critical path: backwards from the last
pod to serve, through everything it waited for. The steps have no gaps, so they add up to the total.

All times are seconds since the epoch on the responding master's clock; `master.rest.explain.timeline` converts them.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum

from kybern.api.types.base import View
from kybern.findings import Ref


class Step(StrEnum):
    """The steps of a pod's startup, in order."""

    STORE = "store"
    OLD_PODS = "old pods"
    CONTROLLERS = "controllers"
    SCHEDULER = "scheduler"
    SANDBOX = "sandbox"
    IMAGE = "image"
    CONTAINER = "container"
    READINESS = "readiness"
    ENDPOINTS = "endpoints"
    ROUTES = "routes and DNS"


MEANINGS: Mapping[Step, str] = {
    Step.STORE: "the request is checked, admitted and stored",
    Step.OLD_PODS: "earlier pods stop and make room",
    Step.CONTROLLERS: "controllers create the pod",
    Step.SCHEDULER: "the scheduler gives it a node",
    Step.SANDBOX: "the node sets up its volumes, sandbox and network",
    Step.IMAGE: "the image is pulled",
    Step.CONTAINER: "the containers are created and started",
    Step.READINESS: "the program starts and passes its probes",
    Step.ENDPOINTS: "Services learn of it",
    Step.ROUTES: "every node routes to it, and DNS resolves it",
}
# The points that end each step, in order.
_MARKS = (
    Step.CONTROLLERS,
    Step.SCHEDULER,
    Step.SANDBOX,
    Step.IMAGE,
    Step.CONTAINER,
    Step.READINESS,
    Step.ENDPOINTS,
    Step.ROUTES,
)


@dataclass(frozen=True, slots=True)
class PodTimes:
    """When each of a pod's steps ended; skipped and unknown steps are absent."""

    name: str
    node: str
    ends: Mapping[Step, float]

    def at(self, step: Step) -> float | None:
        """When a step ended."""
        return self.ends.get(step)

    @property
    def served(self) -> float | None:
        """When it was ready for its first request; None when it is not yet."""
        return max(self.ends.values()) if Step.READINESS in self.ends else None


@dataclass(frozen=True, slots=True)
class Change:
    """What is known of a change."""

    about: Ref
    what: str
    # When the request arrived, if this master handled it, and when it was stored.
    asked: float | None
    stored: float
    pods: Sequence[PodTimes]
    wanted: int
    # When a controller scaled up the new pods, and when old pods were gone.
    grown: Sequence[float] = ()
    gone: Sequence[float] = ()
    notes: Sequence[str] = ()


class Part(View, omit_defaults=False):
    """One step of the answer. `seconds` of all steps add up to the whole."""

    step: str
    meaning: str
    seconds: float


class PodLine(View, omit_defaults=False):
    """One pod: seconds since the change after which each of its steps had ended."""

    name: str
    node: str
    after: dict[str, float] = {}


class Timeline(View, omit_defaults=False):
    """The answer. `seconds` is the time from the request until the last of the pods served, or until now."""

    object: Ref
    what: str
    # RFC 3339 with microseconds.
    began: str
    done: bool
    seconds: float
    steps: tuple[Part, ...]
    longest: str
    # The pods on the critical path, last first.
    chain: tuple[str, ...] = ()
    pods: tuple[PodLine, ...] = ()
    notes: tuple[str, ...] = ()


@dataclass(slots=True)
class _Chain:
    """Segments from the end to the beginning."""

    until: float
    spent: dict[Step, float] = field(default_factory=dict)
    pods: list[str] = field(default_factory=list)

    def back_to(self, moment: float, step: Step) -> None:
        """Attribute the time since `moment` to a step."""
        moment = min(moment, self.until)
        self.spent[step] = self.spent.get(step, 0.0) + self.until - moment
        self.until = moment


def timeline(change: Change, now: float, began: str) -> Timeline:
    """Compute the timeline of a change."""
    start = change.asked if change.asked is not None else change.stored
    served = [p for p in change.pods if p.served is not None]
    done = len(served) >= change.wanted
    last = _last(change.pods, now) if change.pods else None
    end = now if not done else max((p.served or 0.0 for p in served), default=change.stored)
    chain = _Chain(max(end, start))
    if last is not None:
        _follow(change, last, chain)
    elif not done:
        chain.back_to(change.stored, Step.CONTROLLERS)
    chain.back_to(start, Step.STORE)
    spent = {s: t for s in Step if (t := round(chain.spent.get(s, 0.0), 3))} or {Step.STORE: 0.0}
    parts = tuple(Part(s, MEANINGS[s], t) for s, t in spent.items())
    return Timeline(
        object=change.about,
        what=change.what,
        began=began,
        done=done,
        seconds=round(max(end, start) - start, 3),
        steps=parts,
        longest=max(parts, key=lambda p: p.seconds).step,
        chain=tuple(chain.pods),
        pods=tuple(_line(p, start) for p in sorted(change.pods, key=_order)),
        notes=tuple(change.notes),
    )


def _last(pods: Sequence[PodTimes], now: float) -> PodTimes:
    """The pod that served last or is still awaited."""
    return max(pods, key=lambda p: (p.served if p.served is not None else now + 1, p.name))


def _follow(change: Change, last: PodTimes, chain: _Chain) -> None:
    """Walk from the end of a pod back to the change, through the pods that had to be ready before it was made."""
    seen: set[str] = set()
    pod: PodTimes | None = last
    while pod is not None:
        seen.add(pod.name)
        chain.pods.append(pod.name)
        _back(pod, chain)
        asked = max((g for g in change.grown if g <= chain.until), default=chain.until)
        earlier = [
            p
            for p in change.pods
            if p.name not in seen and (ready := p.at(Step.READINESS)) is not None and ready <= asked
        ]
        pod = max(earlier, key=lambda p: p.ends[Step.READINESS], default=None)
        since = pod.ends[Step.READINESS] if pod is not None else change.stored
        gone = max((g for g in change.gone if since < g <= asked), default=None)
        if gone is not None:
            chain.back_to(gone, Step.CONTROLLERS)
            chain.back_to(since, Step.OLD_PODS)
        else:
            chain.back_to(since, Step.CONTROLLERS)


def _back(pod: PodTimes, chain: _Chain) -> None:
    """Walk one pod's steps back to its creation, which the caller handles."""
    marks = [(s, m) for s in _MARKS if (m := pod.at(s)) is not None and m <= chain.until]
    if not marks:
        return
    last, moment = marks[-1]
    if moment < chain.until:
        # The one that has not ended yet.
        chain.back_to(moment, _MARKS[min(_MARKS.index(last) + 1, len(_MARKS) - 1)])
    for (_, before), (step, _) in zip(reversed(marks[:-1]), reversed(marks[1:]), strict=True):
        chain.back_to(before, step)


def _line(pod: PodTimes, start: float) -> PodLine:
    return PodLine(pod.name, pod.node, {s: round(m - start, 3) for s in _MARKS if (m := pod.at(s)) is not None})


def _order(pod: PodTimes) -> tuple[float, str]:
    return min(pod.ends.values(), default=0.0), pod.name
