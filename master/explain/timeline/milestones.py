"""Times the steps of pod startup, from the master's change history and the nodes' events.

Object timestamps have one-second resolution. The change history is finer, and so are event names, which encode the
microsecond.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import groupby

from kybern.api.types import EndpointSlice, Event, Lease, Pod
from kybern.api.types.base import Object, decode
from kybern.client.interface import Past
from kybern.explain.breakdown import PodTimes, Step

# Digits of a hash at the end of an event's name.
_HASH = 6
_ORDER = tuple(Step)


def offsets(leases: Iterable[Past]) -> dict[str, float]:
    """Seconds to add to each node's clock to get the master's time.

    A node writes its time into its Lease, and the master sees it slightly later. The fastest of many renewals gives the
    offset to within its transit time, a few milliseconds.
    """
    result: dict[str, float] = {}
    for past in leases:
        lease = decode(past.document, Lease)
        if lease.spec.renew_time is not None and not past.gone:
            late = past.seen - lease.spec.renew_time.timestamp()
            result[lease.name] = min(late, result.get(lease.name, late))
    return result


def happened(event: Event) -> float:
    """When an event first occurred, by its recorder's clock."""
    first = event.first_timestamp or event.event_time or event.metadata.creation_timestamp
    seconds = first.timestamp() if first is not None else 0.0
    try:
        exact = int(event.name.rpartition(".")[2][:-_HASH], 16) / 1e6
    except ValueError:
        return seconds
    # Other components name their events differently.
    return exact if abs(exact - seconds) < 1.5 else seconds


def by_uid(history: Iterable[Past]) -> dict[str, list[tuple[Past, Pod]]]:
    """The changes of pods, by pod."""
    result: dict[str, list[tuple[Past, Pod]]] = {}
    for past in history:
        pod = decode(past.document, Pod)
        result.setdefault(pod.uid, []).append((past, pod))
    return result


@dataclass(frozen=True, slots=True)
class Served:
    """When a slice first had a pod as ready: the master's time, the Service, the slice and its revision."""

    seen: float
    service: str
    slice: str
    revision: int


def served_since(slices: Iterable[Past]) -> dict[str, Served]:
    """When each pod was first ready in a slice, by uid."""
    result: dict[str, Served] = {}
    for past in slices:
        view = decode(past.document, EndpointSlice)
        for endpoint in () if past.gone else view.endpoints:
            if endpoint.target_ref is not None and endpoint.conditions.ready is not False:
                served = Served(past.seen, view.service, view.name, past.revision)
                result.setdefault(endpoint.target_ref.uid, served)
    return result


def pod_times(
    pod: Pod,
    changes: Sequence[tuple[Past, Pod]],
    events: Sequence[Event],
    offset: float,
    served: float | None,
    routed: float | None,
) -> PodTimes:
    """One pod's step times. Those missing from the history come from the object, in whole seconds."""
    ends: dict[Step, float | None] = {
        Step.CONTROLLERS: _first(changes, lambda p: True) if _complete(changes) else _seconds(_created(pod)),
        Step.SCHEDULER: _first(changes, lambda p: bool(p.spec.node_name)) or _condition(pod, "PodScheduled"),
        Step.READINESS: (_first(changes, lambda p: p.ready) or _condition(pod, "Ready")) if pod.ready else None,
        Step.ENDPOINTS: served if pod.ready else None,
        Step.ROUTES: routed if pod.ready else None,
        **_on_node(events, offset),
    }
    return PodTimes(pod.name, pod.spec.node_name, _in_order(ends))


def _complete(changes: Sequence[tuple[Past, Pod]]) -> bool:
    """Whether the first change that is remembered is the creation."""
    if not changes:
        return False
    first, pod = changes[0]
    created = _seconds(_created(pod))
    return created is not None and first.seen - created < 1.5


def _created(pod: Object) -> datetime | None:
    return pod.metadata.creation_timestamp


def _seconds(moment: datetime | None) -> float | None:
    return moment.timestamp() if moment is not None else None


def _first(changes: Sequence[tuple[Past, Pod]], holds: Callable[[Pod], bool]) -> float | None:
    return next((past.seen for past, pod in changes if holds(pod)), None)


def _condition(pod: Pod, kind: str) -> float | None:
    condition = pod.condition(kind)
    return _seconds(condition.last_transition_time) if condition is not None and condition.true else None


def _on_node(events: Sequence[Event], offset: float) -> dict[Step, float | None]:
    """From the agent's events: when the image pulls started and finished, and when the containers started."""
    times: Mapping[str, list[float]] = {
        reason: [happened(e) + offset for e in same]
        for reason, same in groupby(sorted(events, key=lambda e: e.reason), key=lambda e: e.reason)
    }
    begun = [*times.get("Pulling", ()), *times.get("Pulled", ())]
    return {
        Step.SANDBOX: min(begun, default=None),
        Step.IMAGE: max(times["Pulled"]) if "Pulling" in times and "Pulled" in times else None,
        Step.CONTAINER: max(times.get("Started", ()), default=None),
    }


def _in_order(ends: Mapping[Step, float | None]) -> dict[Step, float]:
    """Clamp the known times into step order, since clocks differ by milliseconds."""
    result: dict[Step, float] = {}
    latest = 0.0
    for step in _ORDER:
        moment = ends.get(step)
        if moment is not None:
            latest = result[step] = max(latest, moment)
    return result
