"""`/kybern/v1/timeline`: gathers what this master saw of a change, what nodes recorded, and how their clocks differ."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import Any, TypeVar

from kybern.api import offload, selectors
from kybern.api.errors import StatusError, bad_request
from kybern.api.kinds.apps import DAEMON_SETS, DEPLOYMENTS, REPLICA_SETS, STATEFUL_SETS
from kybern.api.resources import ENDPOINT_SLICES, EVENTS, LEASES, PODS, Resource
from kybern.api.syntax.counts import parse_count
from kybern.api.types import Event, Pod
from kybern.api.types.base import Object, decode
from kybern.api.wellknown import ANNOTATION_DEPLOYMENT_REVISION, ANNOTATION_TENANT_EVENT
from kybern.client.interface import Past
from kybern.clock import Clock, rfc3339_micro
from kybern.explain.breakdown import Change, PodTimes, Timeline, timeline
from kybern.formatting import ref
from master.auth import users
from master.explain.cluster_state import AnyObject
from master.explain.timeline.milestones import by_uid, offsets, pod_times, served_since
from master.interface import Handlers, ListOptions, Target, User
from master.rest.explain.endpoint_propagation import EndpointPropagation
from master.rest.streaming.node_client import NodeAgents

Result = TypeVar("Result")
View = TypeVar("View", bound=Object)

_WORKLOADS = frozenset(r.qualified for r in (DEPLOYMENTS, REPLICA_SETS, STATEFUL_SETS, DAEMON_SETS))
_LEASES = Target(LEASES, "kube-node-lease")
_OF_REVISION = "controller-revision-hash"
# Clocks that differ by less are said to agree.
_CLOCK_TOLERANCE = 0.05


class TimelineBuilder:
    """Answers for one API server."""

    def __init__(self, handlers: Handlers, nodes: NodeAgents, clock: Clock) -> None:
        self._handlers = handlers
        self._propagation = EndpointPropagation(handlers, nodes)
        self._clock = clock

    async def timeline(self, user: User, resource: Resource, namespace: str, name: str) -> Timeline:
        """Where the time of the last change of an object went.

        Raises:
            StatusError: 400 for kinds without pods; 403 and 404 as for the object itself.
        """
        if resource.qualified not in _WORKLOADS and resource != PODS:
            raise bad_request(f"timelines are only available for pods and workloads, not for a {resource.kind}")
        document = await self._handlers.get(user, Target(resource, namespace, name))
        subject = decode(document, AnyObject)
        if resource == PODS:
            change = await self._of_pod(user, decode(document, Pod))
        else:
            change = await self._of_workload(user, resource, subject)
        began = datetime.fromtimestamp(change.asked or change.stored, UTC)
        work = partial(timeline, change, self._clock.now().timestamp(), rfc3339_micro(began))
        return await offload.run(work, objects=len(change.pods))

    async def _of_pod(self, user: User, pod: Pod) -> Change:
        target = Target(PODS, pod.namespace)
        pod_history = await _from_history(
            by_uid, await self._handlers.history(user, Target(PODS, pod.namespace, pod.name))
        )
        times, notes = await self._times(user, target, [pod], pod_history)
        stored = min(times[0].ends.values(), default=self._clock.now().timestamp())
        return Change(ref(pod, "Pod"), "was created", None, stored, times, 1, notes=notes)

    async def _of_workload(self, user: User, resource: Resource, workload: AnyObject) -> Change:
        namespace = workload.namespace
        own = await self._handlers.history(user, Target(resource, namespace, workload.name))
        changed, what = await _from_history(
            lambda history: last_change([p for p in history if decode(p.document, Object).uid == workload.uid]), own
        )
        selector = selectors.from_label_selector(workload.wanted.get("selector"))
        text = selectors.to_text(selector) if selector is not None else ""
        newest, grown = workload, own
        if resource == DEPLOYMENTS:
            newest, grown = await self._newest(user, namespace, workload, text)
        pod_history = await _from_history(by_uid, await self._handlers.history(user, Target(PODS, namespace), text))
        listed = await self._handlers.list(user, Target(PODS, namespace), ListOptions(labels=text))
        pods = [p for p in await _decoded(listed.items, Pod) if _is_current_pod(p, newest) and not p.deleting]
        notes = []
        if changed is None:
            stored = _seconds(newest if resource == DEPLOYMENTS else workload)
            what = "was last changed"
            notes.append("This master no longer remembers the change itself, so some times are in whole seconds.")
        else:
            stored = changed.seen
        # A template change replaces all pods; scaling only adds some.
        new = [p for p in pods if _created(p, pod_history) >= stored - (0.0 if changed else 1.0)]
        times, more = await self._times(user, Target(PODS, namespace), new, pod_history)
        return Change(
            about=ref(workload, resource.kind),
            what=what,
            asked=changed.asked if changed else None,
            stored=stored,
            pods=times,
            wanted=max(0, _desired_replicas(workload) - (len(pods) - len(new))),
            grown=await _from_history(growths, grown),
            gone=[c[-1][0].seen for c in pod_history.values() if c[-1][0].gone and c[-1][0].seen > stored],
            notes=[*notes, *more],
        )

    async def _newest(
        self, user: User, namespace: str, deployment: AnyObject, labels: str
    ) -> tuple[AnyObject, Sequence[Past]]:
        """A Deployment's newest ReplicaSet, and its changes."""
        listed = await self._handlers.list(user, Target(REPLICA_SETS, namespace), ListOptions(labels=labels))
        owned = [
            s for s in await _decoded(listed.items, AnyObject) if s.controller and s.controller.uid == deployment.uid
        ]
        newest = max(
            owned,
            key=lambda s: parse_count(s.metadata.annotations.get(ANNOTATION_DEPLOYMENT_REVISION, "")),
            default=None,
        )
        if newest is None:
            return deployment, ()
        return newest, await self._handlers.history(user, Target(REPLICA_SETS, namespace, newest.name))

    async def _times(
        self, user: User, target: Target, pods: Sequence[Pod], pod_history: Mapping[str, Any]
    ) -> tuple[list[PodTimes], list[str]]:
        """The timestamps of the pods, and remarks about them."""
        notes: list[str] = []
        slices = await self._history_if_allowed(user, notes, Target(ENDPOINT_SLICES, target.namespace))
        served = await _from_history(served_since, slices)
        # Only the clock offset of a node is disclosed, which is not sensitive.
        clock_offsets = await _from_history(offsets, await self._handlers.history(users.APISERVER, _LEASES))
        events = await self._events(user, notes, target.namespace, {p.uid_on_node for p in pods})
        here = {p.uid: served[p.uid] for p in pods if p.uid in served}
        routed = await self._propagation.since(target.namespace, here, clock_offsets, notes)

        def times_of(pod: Pod) -> PodTimes:
            offset, moment = clock_offsets.get(pod.spec.node_name, 0.0), here.get(pod.uid)
            since = moment.seen if moment is not None else None
            changes = pod_history.get(pod.uid, ())
            return pod_times(pod, changes, events.get(pod.uid_on_node, ()), offset, since, routed.get(pod.uid))

        times = await offload.run(lambda: [times_of(pod) for pod in pods], objects=len(pods))
        notes += _clocks({p.spec.node_name: clock_offsets.get(p.spec.node_name, 0.0) for p in pods if p.spec.node_name})
        return times, notes

    async def _history_if_allowed(self, user: User, notes: list[str], target: Target) -> Sequence[Past]:
        try:
            return await self._handlers.history(user, target)
        except StatusError as error:
            notes.append(f"Not seen: changes of {target.resource.qualified}: {error.message[:200]}")
            return ()

    async def _events(self, user: User, notes: list[str], namespace: str, uids: set[str]) -> dict[str, list[Event]]:
        """The events of pods, by uid."""
        options = ListOptions(fields="involvedObject.kind=Pod")
        try:
            listed = await self._handlers.list(user, Target(EVENTS, namespace), options)
        except StatusError as error:
            notes.append(f"Not seen: events, which record image pulls and container starts: {error.message[:200]}")
            return {}
        by_pod: dict[str, list[Event]] = {}
        for event in await _decoded(listed.items, Event):
            if event.involved_object.uid in uids and ANNOTATION_TENANT_EVENT not in event.metadata.annotations:
                by_pod.setdefault(event.involved_object.uid, []).append(event)
        return by_pod


async def _from_history(read: Callable[[Sequence[Past]], Result], history: Sequence[Past]) -> Result:
    """The result of a function that decodes a history, which may have many megabytes."""
    return await offload.run(lambda: read(history), documents=(past.document for past in history))


async def _decoded(documents: Sequence[bytes], view: type[View]) -> list[View]:
    return await offload.run(lambda: [decode(document, view) for document in documents], documents=documents)


def last_change(history: Sequence[Past]) -> tuple[Past | None, str]:
    """The last spec change and its description; None if it is no longer in the history."""
    latest: tuple[Past | None, str] = None, ""
    before: AnyObject | None = None
    for past in history:
        now = decode(past.document, AnyObject)
        if now.metadata.generation == 1 and before is None:
            latest = past, "was created"
        elif before is not None and now.metadata.generation != before.metadata.generation:
            latest = past, _difference(before.wanted, now.wanted)
        before = now
    return latest


def _difference(before: Mapping[str, Any], now: Mapping[str, Any]) -> str:
    old, new = _images(before), _images(now)
    if old != new:
        return f"got the image {', '.join(sorted(new - old)) or 'of fewer containers'}"
    if before.get("template") != now.get("template"):
        return "got another pod template"
    if before.get("replicas") != now.get("replicas"):
        return f"was scaled from {before.get('replicas')} to {now.get('replicas')}"
    return "was changed"


def _images(spec: Mapping[str, Any]) -> set[str]:
    return {str(c.get("image")) for c in ((spec.get("template") or {}).get("spec") or {}).get("containers") or ()}


def growths(history: Iterable[Past]) -> list[float]:
    """When more pods were asked for."""
    times, before = [], 0
    for past in history:
        now = int(decode(past.document, AnyObject).wanted.get("replicas") or 0)
        if now > before:
            times.append(past.seen)
        before = now
    return times


def _is_current_pod(pod: Pod, workload: AnyObject) -> bool:
    """Whether a pod belongs to the object and to its newest template."""
    if pod.controller is None or pod.controller.uid != workload.uid:
        return False
    newest = workload.found.get("updateRevision")
    made_of = pod.metadata.labels.get(_OF_REVISION)
    return not (newest and made_of) or made_of == newest


def _desired_replicas(workload: AnyObject) -> int:
    if workload.kind == "DaemonSet":
        return int(workload.found.get("desiredNumberScheduled") or 0)
    return int(workload.wanted.get("replicas", 1))


def _created(pod: Pod, pod_history: Mapping[str, Any]) -> float:
    changes = pod_history.get(pod.uid)
    return float(changes[0][0].seen) if changes else _seconds(pod)


def _seconds(about: Pod | AnyObject) -> float:
    created = about.metadata.creation_timestamp
    return created.timestamp() if created is not None else 0.0


def _clocks(clock_offsets: Mapping[str, float]) -> list[str]:
    """Remarks about clock offsets."""
    return [
        f"The clock of {node} is {abs(offset):.2f} s {'behind' if offset > 0 else 'ahead'}; that is taken into account."
        for node, offset in sorted(clock_offsets.items())
        if abs(offset) >= _CLOCK_TOLERANCE
    ]
