"""`/kybern/v1/timeline`: gathers what this master saw of a change, what nodes recorded, and how their clocks differ."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

from kybern.api import selectors
from kybern.api.errors import StatusError, bad_request
from kybern.api.kinds.apps import DAEMON_SETS, DEPLOYMENTS, REPLICA_SETS, STATEFUL_SETS
from kybern.api.resources import ENDPOINT_SLICES, EVENTS, LEASES, PODS, Resource
from kybern.api.types import Event, Pod
from kybern.api.types.base import decode
from kybern.client.interface import Past
from kybern.clock import Clock, rfc3339_micro
from kybern.explain.marks import by_uid, offsets, pod_times, served_since
from kybern.explain.timeline import Change, PodTimes, Timeline, timeline
from kybern.explain.words import ref
from kybern.explain.world import Anything
from master.auth import users
from master.interface import Handlers, ListOptions, Target, User
from master.rest.following import Following
from master.rest.nodes import NodeAgents

_KEEPERS = frozenset(r.qualified for r in (DEPLOYMENTS, REPLICA_SETS, STATEFUL_SETS, DAEMON_SETS))
_LEASES = Target(LEASES, "kube-node-lease")
_REVISION = "deployment.kubernetes.io/revision"
_OF_REVISION = "controller-revision-hash"
# Clocks that differ by less are said to agree.
_AGREE = 0.05


class Histories:
    """Answers for one API server."""

    def __init__(self, handlers: Handlers, nodes: NodeAgents, clock: Clock) -> None:
        self._handlers = handlers
        self._following = Following(handlers, nodes)
        self._clock = clock

    async def timeline(self, user: User, resource: Resource, namespace: str, name: str) -> Timeline:
        """Where the time of the last change of an object went.

        Raises:
            StatusError: 400 for kinds without pods; 403 and 404 as for the object itself.
        """
        if resource.qualified not in _KEEPERS and resource != PODS:
            raise bad_request(f"timelines are only available for pods and workloads, not for a {resource.kind}")
        document = await self._handlers.get(user, Target(resource, namespace, name))
        subject = decode(document, Anything)
        if resource == PODS:
            change = await self._of_pod(user, decode(document, Pod))
        else:
            change = await self._of_keeper(user, resource, subject)
        began = datetime.fromtimestamp(change.asked or change.stored, UTC)
        return timeline(change, self._clock.now().timestamp(), rfc3339_micro(began))

    async def _of_pod(self, user: User, pod: Pod) -> Change:
        target = Target(PODS, pod.namespace)
        seen = by_uid(await self._handlers.history(user, Target(PODS, pod.namespace, pod.name)))
        times, notes = await self._times(user, target, [pod], seen)
        stored = min(times[0].ends.values(), default=self._clock.now().timestamp())
        return Change(ref(pod, "Pod"), "was created", None, stored, times, 1, notes=notes)

    async def _of_keeper(self, user: User, resource: Resource, keeper: Anything) -> Change:
        namespace = keeper.namespace
        own = await self._handlers.history(user, Target(resource, namespace, keeper.name))
        changed, what = last_change([p for p in own if decode(p.document, Anything).uid == keeper.uid])
        selector = selectors.from_label_selector(keeper.wanted.get("selector"))
        text = selectors.to_text(selector) if selector is not None else ""
        newest, grown = keeper, own
        if resource == DEPLOYMENTS:
            newest, grown = await self._newest(user, namespace, keeper, text)
        seen = by_uid(await self._handlers.history(user, Target(PODS, namespace), text))
        there = await self._handlers.list(user, Target(PODS, namespace), ListOptions(labels=text))
        pods = [p for p in (decode(i, Pod) for i in there.items) if _is_of(p, newest) and not p.deleting]
        notes = []
        if changed is None:
            stored = _seconds(newest if resource == DEPLOYMENTS else keeper)
            what = "has not changed within this master's history"
            notes.append("This master no longer remembers the change itself, so some times are in whole seconds.")
        else:
            stored = changed.seen
        # A template change replaces all pods; scaling only adds some.
        new = [p for p in pods if _created(p, seen) >= stored - (0.0 if changed else 1.0)]
        times, more = await self._times(user, Target(PODS, namespace), new, seen)
        return Change(
            about=ref(keeper, resource.kind),
            what=what,
            asked=changed.asked if changed else None,
            stored=stored,
            pods=times,
            wanted=max(0, _wanted(keeper) - (len(pods) - len(new))),
            grown=growths(grown),
            gone=[c[-1][0].seen for c in seen.values() if c[-1][0].gone and c[-1][0].seen > stored],
            notes=[*notes, *more],
        )

    async def _newest(
        self, user: User, namespace: str, deployment: Anything, labels: str
    ) -> tuple[Anything, Sequence[Past]]:
        """A Deployment's newest ReplicaSet, and its changes."""
        listed = await self._handlers.list(user, Target(REPLICA_SETS, namespace), ListOptions(labels=labels))
        owned = [
            s
            for s in (decode(i, Anything) for i in listed.items)
            if s.controller and s.controller.uid == deployment.uid
        ]
        newest = max(owned, key=lambda s: int(s.metadata.annotations.get(_REVISION, "0")), default=None)
        if newest is None:
            return deployment, ()
        return newest, await self._handlers.history(user, Target(REPLICA_SETS, namespace, newest.name))

    async def _times(
        self, user: User, target: Target, pods: Sequence[Pod], seen: Mapping[str, Any]
    ) -> tuple[list[PodTimes], list[str]]:
        """The timestamps of the pods, and remarks about them."""
        notes: list[str] = []
        slices = await self._may(user, notes, Target(ENDPOINT_SLICES, target.namespace))
        served = served_since(slices)
        # Only the clock offset of a node is disclosed, which is not sensitive.
        late = offsets(await self._handlers.history(users.APISERVER, _LEASES))
        events = await self._events(user, notes, target.namespace, {p.uid_on_node for p in pods})
        here = {p.uid: served[p.uid] for p in pods if p.uid in served}
        routed = await self._following.since(target.namespace, here, late, notes)
        found = []
        for pod in pods:
            offset, moment = late.get(pod.spec.node_name, 0.0), here.get(pod.uid)
            since = moment.seen if moment is not None else None
            changes = seen.get(pod.uid, ())
            found.append(pod_times(pod, changes, events.get(pod.uid_on_node, ()), offset, since, routed.get(pod.uid)))
        notes += _clocks({p.spec.node_name: late.get(p.spec.node_name, 0.0) for p in pods if p.spec.node_name})
        return found, notes

    async def _may(self, user: User, notes: list[str], target: Target) -> Sequence[Past]:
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
        found: dict[str, list[Event]] = {}
        for event in (decode(i, Event) for i in listed.items):
            if event.involved_object.uid in uids:
                found.setdefault(event.involved_object.uid, []).append(event)
        return found


def last_change(history: Sequence[Past]) -> tuple[Past | None, str]:
    """The last spec change and its description; None if it is no longer in the history."""
    found: tuple[Past | None, str] = None, ""
    before: Anything | None = None
    for past in history:
        now = decode(past.document, Anything)
        if now.metadata.generation == 1 and before is None:
            found = past, "was created"
        elif before is not None and now.metadata.generation != before.metadata.generation:
            found = past, _difference(before.wanted, now.wanted)
        before = now
    return found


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
    found, before = [], 0
    for past in history:
        now = int(decode(past.document, Anything).wanted.get("replicas") or 0)
        if now > before:
            found.append(past.seen)
        before = now
    return found


def _is_of(pod: Pod, keeper: Anything) -> bool:
    """Whether a pod belongs to the object and to its newest template."""
    if pod.controller is None or pod.controller.uid != keeper.uid:
        return False
    newest = keeper.found.get("updateRevision")
    made_of = pod.metadata.labels.get(_OF_REVISION)
    return not (newest and made_of) or made_of == newest


def _wanted(keeper: Anything) -> int:
    if keeper.kind == "DaemonSet":
        return int(keeper.found.get("desiredNumberScheduled") or 0)
    return int(keeper.wanted.get("replicas", 1))


def _created(pod: Pod, seen: Mapping[str, Any]) -> float:
    changes = seen.get(pod.uid)
    return float(changes[0][0].seen) if changes else _seconds(pod)


def _seconds(about: Pod | Anything) -> float:
    created = about.metadata.creation_timestamp
    return created.timestamp() if created is not None else 0.0


def _clocks(late: Mapping[str, float]) -> list[str]:
    """Remarks about clock offsets."""
    return [
        f"The clock of {node} is {abs(offset):.2f} s {'behind' if offset > 0 else 'ahead'}; that is taken into account."
        for node, offset in sorted(late.items())
        if abs(offset) >= _AGREE
    ]
