"""Runs pods with stable names and storage. Writes Pods, their claims, revisions, and StatefulSets' status.

A pod's name is free again only when the old one's object is gone, which its node confirms: no name runs twice.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence, Set
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from itertools import islice
from typing import Any

import msgspec

from kybern import backoff
from kybern.api import selectors
from kybern.api.errors import StatusError
from kybern.api.kinds.apps import CONTROLLER_REVISIONS, STATEFUL_SETS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.types import Object, Pod
from kybern.api.types.workloads import ControllerRevision, StatefulSet
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.events import WARNING
from kybern.client.fenced import LeadershipLostError
from kybern.client.kinds import Kind
from kybern.document import Document
from kybern.key import Key
from master.controllers.util import controller_ref, indices, pods
from master.controllers.util.pod_control import (
    BURST,
    COUNTING_CACHE_WAIT,
    PodControl,
    burst,
    is_namespace_terminating,
    pod_from_template,
)
from master.controllers.workloads import controller_revisions
from master.controllers.workloads.deployments.scaling import share

NAME_LABEL = "statefulset.kubernetes.io/pod-name"
INDEX_LABEL = "apps.kubernetes.io/pod-index"
_STEM = "claim-stem"
# Restarts from which a pod that keeps crashing is not expected to recover by itself.
_CRASH_LOOP = 3
# Seconds for which a rejected pod stays: at first, and at most. Its node would reject the next one at once, and nobody
# could read why.
_INITIAL_BACKOFF = 10.0
_MAX_BACKOFF = 300.0


@dataclass(frozen=True, slots=True)
class Plan:
    """The next step: pods to create (ordinal and revision), and pods to delete."""

    create: tuple[tuple[int, str], ...] = ()
    delete: tuple[Pod, ...] = ()


def ordinal(owner: StatefulSet, pod: Pod) -> int:
    """The number in a pod's name; -1 when it is not one of the set's names."""
    prefix, _, number = pod.name.rpartition("-")
    return int(number) if prefix == owner.name and number.isdecimal() and str(int(number)) == number else -1


def revision_of(pod: Pod) -> str:
    """The name of the revision that a pod was made from."""
    return pod.metadata.labels.get(controller_revisions.HASH, "")


def wanted_ordinals(owner: StatefulSet) -> range:
    """The ordinals of the pods that the set should have."""
    return range(owner.spec.ordinals.start, owner.spec.ordinals.start + owner.spec.replicas)


def plan(owner: StatefulSet, owned: Collection[Pod], current: str, newest: str, now: datetime) -> Plan:
    """One step towards the wanted pods. `current` and `newest` are the revisions before and after a rollout."""
    spec, desired = owner.spec, wanted_ordinals(owner)
    by_ordinal = {number: p for p in owned if (number := ordinal(owner, p)) >= 0}
    unhealthy = {
        n for n, p in by_ordinal.items() if not pods.live(p) or not pods.available(p, spec.min_ready_seconds, now)
    }
    surplus = [by_ordinal[n] for n in sorted(by_ordinal, reverse=True) if n not in desired]
    members = {n: by_ordinal[n] for n in sorted(by_ordinal) if n in desired}
    boundary = _first_updated(owner, members, unhealthy, current, newest)
    missing = tuple(islice(((n, current if n < boundary else newest) for n in desired if n not in by_ordinal), BURST))
    outdated = _outdated(owner, members, unhealthy, current, newest)
    if spec.pod_management_policy == "Parallel":
        unneeded = (*(p for p in members.values() if p.finished), *surplus)
        return Plan(missing, tuple(p for p in unneeded if not p.deleting) or outdated)
    blocker = next((n for n in members if n in unhealthy), None)
    if missing and (blocker is None or missing[0][0] < blocker):
        return Plan(create=missing[:1])
    if blocker is not None:
        pod = members[blocker]
        return Plan(delete=(pod,)) if (pod.finished or pod in outdated) and not pod.deleting else Plan()
    if surplus:
        # The last one first, and one at a time. An unhealthy one waits until it is the only one: the others may need it
        # to recover.
        last = ordinal(owner, surplus[0])
        waits = surplus[0].deleting or (last in unhealthy and len(unhealthy) > 1)
        return Plan() if waits else Plan(delete=(surplus[0],))
    return Plan(delete=outdated)


def _time_to_stay(pod: Pod, newest: str, rounds: int, now: datetime) -> float:
    """Seconds until a rejected pod is replaced by the same again, after so many `rounds` of that; 0 for other pods."""
    age = (now - (pod.metadata.creation_timestamp or now)).total_seconds()
    if not pod.rejected or revision_of(pod) != newest or age < 0:
        return 0.0
    return max(0.0, backoff.delay(rounds, _INITIAL_BACKOFF, _MAX_BACKOFF) - age)


def _max_unavailable(owner: StatefulSet) -> int:
    return max(1, share(owner.spec.update_strategy.rolling_update.max_unavailable or 1, owner.spec.replicas, up=False))


def _first_updated(
    owner: StatefulSet, members: Mapping[int, Pod], unhealthy: Set[int], current: str, newest: str
) -> int:
    """The lowest ordinal that is created with the newest revision: the partition, or where the rollout is stuck."""
    spec = owner.spec
    partition = spec.ordinals.start + spec.update_strategy.rolling_update.partition
    failing = [n for n in reversed(list(members)) if n in unhealthy and revision_of(members[n]) == newest]
    if spec.update_strategy.type != "RollingUpdate" or len(failing) < (limit := _max_unavailable(owner)):
        return partition
    stuck_at = failing[limit - 1]
    # Going back is right only if the rollout has not passed that pod, and the older revision is not the broken one.
    old_one_works = any(n not in unhealthy and revision_of(p) == current for n, p in members.items())
    never_passed = spec.pod_management_policy != "Parallel" and not _has_been_ready(members[stuck_at])
    return max(partition, stuck_at) if old_one_works or never_passed else partition


def _outdated(
    owner: StatefulSet, members: Mapping[int, Pod], unhealthy: Set[int], current: str, newest: str
) -> tuple[Pod, ...]:
    """The pods of older revisions to replace next: the last ones, as many as `maxUnavailable` allows."""
    spec, strategy = owner.spec, owner.spec.update_strategy
    if strategy.type != "RollingUpdate":
        return ()
    max_unavailable = _max_unavailable(owner)
    boundary = spec.ordinals.start + strategy.rolling_update.partition
    unavailable = spec.replicas - len(members.keys() - unhealthy)
    # While a pod of the newest revision fails, no pod gets that revision out of turn.
    stuck = any(n in unhealthy and revision_of(p) == newest for n, p in members.items())
    # Higher ordinals that are not updated yet and go first.
    ahead = 0
    chosen: list[Pod] = []
    for rank, number in enumerate(sorted((n for n in members if n >= boundary), reverse=True)):
        pod = members[number]
        if revision_of(pod) == newest or pod.deleting:
            ahead += 1 if number in unhealthy else 0
            continue
        # Higher ordinals that are between their old pod and their new one, unless they have been waiting for this one.
        absent = wanted_ordinals(owner)[-1] - number - rank if _has_been_ready(pod) else 0
        if number not in unhealthy and unavailable < max_unavailable:
            unavailable += 1
            chosen.append(pod)
        # Replacing an unhealthy pod costs no availability. One that is broken for good jumps the line, or it would
        # block the very update that repairs it.
        elif number in unhealthy and (ahead + absent < max_unavailable or (not stuck and _is_broken(pod, current))):
            chosen.append(pod)
        ahead += 1
    return tuple(chosen)


def _is_broken(pod: Pod, current: str) -> bool:
    """Whether an unhealthy pod is unlikely to recover: it cannot start, or is left from a rollout that was given up."""
    if not _has_been_ready(pod):
        return not _started(pod) or revision_of(pod) != current
    return not _started(pod) and pods.restarts(pod) >= _CRASH_LOOP


def _has_been_ready(pod: Pod) -> bool:
    """A pod that never was ready still has the Ready condition of its start."""
    ready, started = pod.condition("Ready"), pod.status.start_time
    if ready is None or ready.last_transition_time is None or started is None:
        return pod.ready
    return ready.true or (ready.last_transition_time - started).total_seconds() > 1


def _started(pod: Pod) -> bool:
    return pod.status.phase == "Running" and all(c.state.waiting is None for c in pod.status.container_statuses)


def new_pod(owner: StatefulSet, template: Mapping[str, Any], number: int, revision: str) -> Document:
    """The pod for an ordinal, with its claims as volumes."""
    name = f"{owner.name}-{number}"
    document = pod_from_template(
        owner,
        template,
        name=name,
        labels={NAME_LABEL: name, INDEX_LABEL: str(number), controller_revisions.HASH: revision},
    )
    document["metadata"]["generateName"] = f"{owner.name}-"
    spec = document["spec"]
    spec["hostname"] = name
    if owner.spec.service_name:
        spec["subdomain"] = owner.spec.service_name
    claims = {(c.get("metadata") or {}).get("name", ""): c for c in owner.spec.volume_claim_templates}
    if claims:
        own = [v for v in spec.get("volumes") or () if v.get("name") not in claims]
        claim_volumes = [{"name": c, "persistentVolumeClaim": {"claimName": f"{c}-{name}"}} for c in claims]
        spec["volumes"] = [*claim_volumes, *own]
    return document


def new_claims(owner: StatefulSet, number: int) -> list[Document]:
    """The claims for an ordinal. They outlive their pod and, by default, the set."""
    selected = (owner.spec.selector or {}).get("matchLabels") or {}
    result = []
    for template in owner.spec.volume_claim_templates:
        meta = template.get("metadata") or {}
        metadata: Document = {
            "name": f"{meta.get('name', '')}-{owner.name}-{number}",
            "namespace": owner.namespace,
            "labels": {**(meta.get("labels") or {}), **selected},
        }
        metadata |= {field: meta[field] for field in ("annotations", "finalizers") if meta.get(field)}
        if owner.spec.persistent_volume_claim_retention_policy.when_deleted == "Delete":
            metadata["ownerReferences"] = [owner.owner_reference()]
        result.append(
            {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": template["spec"]}
        )
    return result


def claim_owners(owner: StatefulSet, claim: Object, number: int, pod: Pod | None) -> list[Document] | None:
    """The owner references that the retention policy wants on a claim; None when they need no change.

    The garbage collector does the deleting: a claim belongs to its pod while that is scaled away with
    `whenScaled: Delete`, otherwise to the set with `whenDeleted: Delete`, otherwise to nobody.
    """
    policy, present = owner.spec.persistent_volume_claim_retention_policy, claim.metadata.owner_references
    own_references = [r for r in present if r.uid == owner.uid or (pod is not None and r.uid == pod.uid)]
    others = [r for r in present if r not in own_references]
    # That includes a pod that is gone: its claim is about to be collected.
    if claim.deleting or any(r.controller for r in others):
        return None
    holder: Object | None = owner if policy.when_deleted == "Delete" else None
    if pod is not None and policy.when_scaled == "Delete" and number not in wanted_ordinals(owner):
        holder = pod
    desired = [holder.owner_reference()] if holder is not None else []
    if [r.uid for r in own_references] == [r["uid"] for r in desired]:
        return None
    return [*msgspec.to_builtins(others), *desired]


def _is_condemned(owner: StatefulSet, claim: Object) -> bool:
    """Whether a future pod's claim is about to be deleted with an earlier pod or set."""
    above = claim.controller
    return claim.deleting or (above is not None and above.kind in ("Pod", owner.kind) and above.uid != owner.uid)


def _stem(claim: Object) -> str:
    """A claim's key without the ordinal."""
    return f"{claim.namespace}/{claim.name.rpartition('-')[0]}"


def _stems(owner: StatefulSet) -> list[str]:
    names = ((t.get("metadata") or {}).get("name", "") for t in owner.spec.volume_claim_templates)
    return [f"{owner.namespace}/{name}-{owner.name}" for name in names]


def status(owner: StatefulSet, owned: Collection[Pod], newest: str, now: datetime) -> Document:
    """Compute the status. A rollout is complete when every pod is updated and available."""
    ready = [p for p in owned if p.ready and not p.finished]
    updated = sum(revision_of(p) == newest and not p.deleting for p in owned)
    current = owner.status.current_revision or newest
    available = sum(pods.available(p, owner.spec.min_ready_seconds, now) for p in ready)
    if updated == len(owned) == available == owner.spec.replicas:
        current = newest
    return {
        "observedGeneration": owner.metadata.generation or None,
        "replicas": len(owned),
        "readyReplicas": len(ready) or None,
        "availableReplicas": available,
        "currentReplicas": sum(revision_of(p) == current and not p.deleting for p in owned) or None,
        "updatedReplicas": updated or None,
        "currentRevision": current,
        "updateRevision": newest,
        "collisionCount": 0,
    }


class StatefulSetController(Controller):
    """Reconciles one StatefulSet per key."""

    name = "statefulset-controller"
    cache_wait = COUNTING_CACHE_WAIT

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._sets = self.watch(Kind(STATEFUL_SETS, StatefulSet))
        self._pods = self.watch(kinds.PODS, self._owner)
        self._revisions = self.read(Kind(CONTROLLER_REVISIONS, ControllerRevision))
        self._sets.index(_STEM, _stems)
        self._claims = self.watch(
            Kind(PERSISTENT_VOLUME_CLAIMS, Object), lambda c: [s.key for s in self._sets.indexed(_STEM, _stem(c))]
        )
        self._claims.index(_STEM, lambda claim: (_stem(claim),))
        indices.by_controller(self._pods)
        indices.by_controller(self._revisions)
        self._pod_control = PodControl(self.client, self.events)
        # By StatefulSet: how often each rejected pod was replaced since the set last had all of its pods ready.
        self._rejections: dict[Key, Counter[str]] = {}

    def _owner(self, pod: Pod) -> Iterable[Key]:
        above = pod.controller
        if above is not None and above.kind == STATEFUL_SETS.kind:
            return (Key(pod.namespace, above.name),)
        name, _, number = pod.name.rpartition("-")
        key = Key(pod.namespace, name)
        return (key,) if number.isdecimal() and self._sets.get(key) is not None else ()

    async def reconcile(self, key: Key) -> float | None:
        """Take the next step, then update the status."""
        owner = self._sets.get(key)
        selector = selectors.from_label_selector(owner.spec.selector) if owner is not None else None
        if owner is None or selector is None or selector.empty:
            self._rejections.pop(key, None)
            return None
        if owner.deleting:
            left = indices.controlled(self._pods, owner.uid)
            await self._update_status(owner, status(owner, left, owner.status.update_revision, self.clock.now()))
            return None
        owned, changed = await controller_ref.claim(
            self.client, STATEFUL_SETS, owner, selector, self._pods, lambda p: ordinal(owner, p) >= 0
        )
        revisions, adopted = await controller_ref.claim(
            self.client,
            STATEFUL_SETS,
            owner,
            selector,
            self._revisions,
            partial(controller_revisions.named_after, owner),
        )
        if changed or adopted:
            return 0.0
        used = {revision_of(p) for p in owned} | {owner.status.current_revision}
        todo = controller_revisions.plan(owner, owner.spec.template, revisions, used, owner.spec.revision_history_limit)
        await controller_revisions.keep(self.client, owner, todo)
        now = self.clock.now()
        current = owner.status.current_revision or todo.name
        step = await self.decide(key, len(owned), partial(plan, owner, owned, current, todo.name, now))
        # Before any pod is deleted, so that its claims go with it even if this process does not get further.
        await self._apply_retention(owner, owned)
        await self._restore_identity(owner, owned)
        due, waits = self._back_off(owner, step.delete, todo.name, now)
        refused = await self._create(owner, step, owned, revisions) + await self._pod_control.delete(owner, due)
        await self._update_status(
            owner, await self.decide(key, len(owned), partial(status, owner, owned, todo.name, now))
        )
        if refused:
            raise refused[0]
        available_in = pods.next_available(owned, owner.spec.min_ready_seconds, now)
        return min(waits if available_in is None else (*waits, available_in), default=None)

    def _back_off(
        self, owner: StatefulSet, unwanted: Sequence[Pod], newest: str, now: datetime
    ) -> tuple[list[Pod], list[float]]:
        """Return the pods to delete now, and the seconds for which each of the others stays."""
        rounds = self._rejections.pop(owner.key, Counter())
        waits = {pod.name: _time_to_stay(pod, newest, rounds[pod.name], now) for pod in unwanted}
        due = [pod for pod in unwanted if not waits[pod.name]]
        rounds.update(pod.name for pod in due if pod.rejected)
        if rounds and owner.status.ready_replicas < owner.spec.replicas:
            self._rejections[owner.key] = rounds
        return due, list(filter(None, waits.values()))

    async def _create(
        self, owner: StatefulSet, step: Plan, owned: Collection[Pod], revisions: Sequence[ControllerRevision]
    ) -> list[StatusError]:
        documents, refused = [], []
        try:
            # A pod whose claim was deleted before it had a node would wait forever.
            for pod in owned:
                if pods.live(pod) and not pod.spec.node_name and ordinal(owner, pod) in wanted_ordinals(owner):
                    await self._ensure_claims(owner, ordinal(owner, pod))
            for number, revision in step.create[: burst(owner.spec.template)] if step.create else ():
                if await self._ensure_claims(owner, number):
                    template = controller_revisions.template_by_name(revisions, revision, owner.spec.template)
                    documents.append(new_pod(owner, template, number, revision))
        except StatusError as error:
            if not isinstance(error, LeadershipLostError) and not is_namespace_terminating(error):
                self.events.record(owner, "FailedCreate", f"Error creating: {error}", type=WARNING)
            refused.append(error)
        return refused + await self._pod_control.create(owner, documents, owned)

    async def _ensure_claims(self, owner: StatefulSet, number: int) -> bool:
        """Create an ordinal's missing claims; False while an old one is still being deleted."""
        for document in new_claims(owner, number):
            claim = self._claims.get(Key(owner.namespace, document["metadata"]["name"]))
            if claim is None:
                await self.client.create(PERSISTENT_VOLUME_CLAIMS, document, owner.namespace)
            elif _is_condemned(owner, claim):
                return False
        return True

    async def _restore_identity(self, owner: StatefulSet, owned: Collection[Pod]) -> None:
        """Label adopted pods, and those that have lost the labels by which a Service selects one pod."""
        for pod in owned:
            if (
                pod.metadata.labels.get(NAME_LABEL) != pod.name
                and pods.live(pod)
                and (number := ordinal(owner, pod)) >= 0
            ):
                metadata = {"uid": pod.uid, "labels": {NAME_LABEL: pod.name, INDEX_LABEL: str(number)}}
                try:
                    await self.client.patch(kinds.PODS.resource, pod.name, {"metadata": metadata}, pod.namespace)
                except LeadershipLostError:
                    raise
                except StatusError as error:
                    self.events.record(owner, "FailedUpdate", f"Error labelling pod {pod.name}: {error}", type=WARNING)
                else:
                    self.events.record(owner, "SuccessfulUpdate", f"Labelled pod {pod.name} with its name and ordinal")

    async def _apply_retention(self, owner: StatefulSet, owned: Collection[Pod]) -> None:
        by_number = {ordinal(owner, p): p for p in owned}
        for claim in [c for stem in _stems(owner) for c in self._claims.indexed(_STEM, stem)]:
            digits = claim.name.rpartition("-")[2]
            pod = by_number.get(int(digits)) if digits.isdecimal() else None
            # A name alone does not make a claim ours.
            if not digits.isdecimal() or (pod is None and claim.controller is None):
                continue
            references = claim_owners(owner, claim, int(digits), pod)
            if references is not None:
                metadata = {"resourceVersion": claim.metadata.resource_version, "ownerReferences": references or None}
                await self.client.patch(PERSISTENT_VOLUME_CLAIMS, claim.name, {"metadata": metadata}, claim.namespace)
                if int(digits) in wanted_ordinals(owner) and pod is not None and pod.status.phase != "Pending":
                    self.events.record(owner, "SuccessfulUpdate", f"Applied the retention policy to claim {claim.name}")

    async def _update_status(self, owner: StatefulSet, new: Document) -> None:
        old = owner.status
        before = (
            old.observed_generation, old.replicas, old.ready_replicas, old.available_replicas, old.current_replicas,
            old.updated_replicas, old.current_revision, old.update_revision,
        )  # fmt: skip
        if before == tuple(v or ("" if isinstance(v, str) else 0) for v in list(new.values())[:-1]):
            return
        patch = {"metadata": {"uid": owner.uid}, "status": new}
        await self.client.patch(STATEFUL_SETS, owner.name, patch, owner.namespace, subresource="status")
