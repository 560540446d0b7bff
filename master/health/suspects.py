"""Selects the suspects: the objects that may be unhealthy, and so are worth a full diagnosis. Pure.

Each suspect has a grace period, during which the object is assumed to be starting or changing normally.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta

import msgspec

from kybern.api import resources
from kybern.api.kinds.admissionregistration import (
    MUTATING_BINDINGS,
    MUTATING_WEBHOOKS,
    VALIDATING_BINDINGS,
    VALIDATING_WEBHOOKS,
)
from kybern.api.kinds.apps import DAEMON_SETS, STATEFUL_SETS
from kybern.api.kinds.autoscaling import HORIZONTAL_POD_AUTOSCALERS
from kybern.api.kinds.batch import CRON_JOBS, JOBS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.kinds.core.workloads import REPLICATION_CONTROLLERS
from kybern.api.printers.pods import summarize
from kybern.api.records.compose import finished_pods
from kybern.api.records.compose.restart_requests import RESTARTED
from kybern.api.resources import Resource
from kybern.api.types import ContainerStatus, Pod
from kybern.api.types.base import Condition, Object, ObjectMeta, OwnerReference, View, decode
from master.explain.starting import allowances

# The grace period after a change, during which anything that is missing may still appear.
SETTLE = timedelta(seconds=20)
# A workload that is short of ready pods gets a finding once its status has not changed for this long.
STANDSTILL = timedelta(seconds=60)
# Any other object that is in progress for this long gets a finding even if no cause is known.
OVERDUE = timedelta(minutes=10)
# The time allowed for a controller to notice a change, an autoscaler to get metrics, or a deletion to finish.
_REACTION_TIMEOUT = timedelta(seconds=50)
# A container whose runs are shorter than this is in a crash loop. The agent's back-off uses the same limit.
_SHORT_RUN = timedelta(minutes=10)
# An evicted pod that has a controller is reported for this long.
_EVICTION_REPORT_PERIOD = timedelta(minutes=5)


@dataclass(frozen=True, slots=True)
class Shortage:
    """One generation of a workload that has fewer ready pods than it should."""

    uid: str
    generation: int
    desired: int
    ready: int
    # Whether some of its pods do not even exist.
    lacks_pods: bool = field(default=False, compare=False)


@dataclass(frozen=True, slots=True)
class Suspect:
    """The record of a possibly unhealthy object: the period in which to examine it, and how to group it."""

    start: datetime
    # When an object that is still in progress gets a finding. None means that there is no deadline.
    overdue: datetime | None = None
    # When the object stops being a suspect, even if it has not changed.
    end: datetime | None = None
    owner: OwnerReference | None = None
    # Pods of one owner with the same symptoms are explained once.
    symptoms: str = ""
    node: str = ""
    # Whether the object is a pod that should be ready and is not.
    unready: bool = False
    # Whether it is a pod that is being deleted, or one that its node has rejected and that its owner replaces.
    leaving: bool = False
    rejected: bool = False
    # Whether it is a Job that should run and has no active pod.
    idle: bool = False
    # The uid of a pod or of such a Job.
    uid: str = ""
    shortage: Shortage | None = None
    # The creation time of a CronJob's finished Job. Only the latest finished Job is examined.
    finished_run: datetime | None = None

    def is_due(self, now: datetime) -> bool:
        """Whether `now` lies in the period in which the object is examined."""
        return self.start <= now and (self.end is None or now < self.end)

    def is_overdue(self, now: datetime) -> bool:
        """Whether the object has been in progress for too long."""
        return self.overdue is not None and self.overdue <= now


class _Restarts(View):
    """A view of a container's status that has only the restart count."""

    restart_count: int = 0


class _ShortCondition(View):
    """A view of a pod's condition that has only its type and status."""

    type: str = ""
    status: str = ""


class _Deletion(View):
    """A view of an object's metadata that has only the deletion timestamp."""

    deletion_timestamp: str = ""


class _PodStatus(View):
    """The fields of a pod's status that show whether the pod is healthy."""

    phase: str = ""
    conditions: tuple[_ShortCondition, ...] = ()
    container_statuses: tuple[_Restarts, ...] = ()
    init_container_statuses: tuple[_Restarts, ...] = ()


class _PodAtAGlance(View):
    """The few fields of a Pod that are enough to recognize a healthy pod."""

    metadata: _Deletion = _Deletion()
    status: _PodStatus = _PodStatus()


_READY = _ShortCondition("Ready", "True")


def of_pod(raw: bytes, now: datetime) -> Suspect | None:
    """Return the `Suspect` for a pod's document, or None if the pod needs no examination.

    Nearly all pods are ready or have succeeded, so only the few fields that show this are decoded first.
    """
    glance = decode(raw, _PodAtAGlance)
    status = glance.status
    calm = all(s.restart_count < 2 for s in (*status.container_statuses, *status.init_container_statuses))
    if not glance.metadata.deletion_timestamp and (
        status.phase == "Succeeded" or (calm and _READY in status.conditions)
    ):
        return None
    pod = decode(raw, Pod)
    times = _times_of_pod(pod, now)
    if times is None:
        return None
    if _has_just_started(pod) and not pod.deleting:
        # Only the last change of its status tells when that was.
        times = max(times[0], decode(raw, _Stamped).metadata.status_changed(now) + SETTLE), *times[1:]
    scheduled = pod.condition("PodScheduled")
    symptoms = f"{summarize(pod).reason} {pod.ready} {scheduled.message if scheduled is not None else ''}"
    unready = not (pod.ready or pod.finished or pod.deleting)
    node, rejected = (
        "" if pod.finished else pod.spec.node_name,
        pod.rejected and pod.controller is not None and not pod.deleting,
    )
    return Suspect(*times, pod.controller, symptoms, node, unready, pod.deleting, rejected, uid=pod.uid)


def _times_of_pod(pod: Pod, now: datetime) -> tuple[datetime, datetime | None, datetime | None] | None:
    """Return the `start`, `overdue` and `end` times of a pod's `Suspect`, or None if the pod is not a suspect."""
    created = min(pod.metadata.creation_timestamp or now, now)

    def by_node(moment: datetime | None) -> datetime:
        """Clamp a time from a node to between the pod's creation and now, because the node's clock may be wrong."""
        return min(max(moment or created, created), now)

    if (deleted := pod.metadata.deletion_timestamp) is not None:
        return deleted + _REACTION_TIMEOUT, deleted + 2 * _REACTION_TIMEOUT, None
    ready = pod.condition("Ready")
    changed = by_node(ready.last_transition_time if ready is not None else None)
    if pod.finished:
        if pod.controller is None or pod.rejected:
            return changed, None, None
        # Its owner replaces it, and a Job says itself when it gives up.
        return (changed, None, changed + _EVICTION_REPORT_PERIOD) if pod.status.reason == "Evicted" else None
    statuses = (*pod.status.init_container_statuses, *pod.status.container_statuses)
    proofs = [(status, proof) for status in statuses if (proof := _recovery_time(status)) is not None]
    if pod.ready:
        ends = [by_node(s.state.running.started_at) + proof for s, proof in proofs if s.state.running is not None]
        return (created, None, max(ends)) if ends and max(ends) > now else None
    start = created if proofs else max([changed + SETTLE, *(by_node(t) + wait for t, wait in allowances(pod))])
    # A Job is never short of ready pods, so a pod at a gate speaks for itself.
    return start, max(changed + (STANDSTILL if pod.spec.scheduling_gates else OVERDUE), start + SETTLE), None


def is_settling(pod: Pod, now: datetime) -> bool:
    """Whether a pod is still in the grace period after its creation, change or deletion, and so need not serve."""
    times = _times_of_pod(pod, now)
    return times is not None and now < times[0]


def _recovery_time(status: ContainerStatus) -> timedelta | None:
    """Return how long a container must run to count as recovered, or None if it is not in a crash loop."""
    last = status.last_state.terminated
    if status.restart_count < 2 or last is None or last.started_at is None or last.finished_at is None:
        return None
    if last.reason == RESTARTED:
        return None
    lasted = last.finished_at - last.started_at
    done = status.state.terminated is not None and status.state.terminated.exit_code == 0
    return max(SETTLE, lasted * 1.5) if lasted < _SHORT_RUN and not done else None


def _has_just_started(pod: Pod) -> bool:
    """Whether a container has passed its startup probe, and may not have had a readiness probe since."""
    probed = {spec.name for spec in pod.spec.containers if spec.startup_probe is not None}
    return any(
        s.name in probed and s.started and not s.ready and not s.restart_count for s in pod.status.container_statuses
    )


class _Conversion(View):
    """The conversion strategy in the spec of a CustomResourceDefinition."""

    strategy: str = ""


class _Spec(View):
    """The fields that the rules for suspects read from the spec of any kind."""

    replicas: int = 1
    min_ready_seconds: int = 0
    suspend: bool = False
    conversion: _Conversion = _Conversion()


class _Status(View):
    """The fields that the rules for suspects read from the status of any kind."""

    phase: str = ""
    conditions: tuple[Condition, ...] = ()
    observed_generation: int = 0
    replicas: int = 0
    ready_replicas: int = 0
    terminating_replicas: int = 0
    number_ready: int = 0
    desired_number_scheduled: int = 0
    current_number_scheduled: int = 0
    failed: int = 0
    succeeded: int = 0
    active: msgspec.Raw = msgspec.Raw()


class _Write(View):
    """An entry of `managedFields`, which has the API server's time of a writer's last change."""

    subresource: str = ""
    time: datetime | None = None


class _Metadata(ObjectMeta):
    """An object's metadata with the times of its last changes."""

    managed_fields: tuple[_Write, ...] = ()

    def status_changed(self, now: datetime) -> datetime:
        """Return when the object's status was last changed."""
        times = (write.time for write in self.managed_fields if write.subresource == "status" and write.time)
        return min(max(times, default=self.creation_timestamp or now), now)


class _Stamped(View):
    """A view of any object that has only its metadata."""

    metadata: _Metadata


class Outline(Object):
    """The fields of an object other than a pod that show whether the object is in a steady state."""

    metadata: _Metadata = msgspec.field(default_factory=_Metadata)
    spec: _Spec = _Spec()
    status: _Status = _Status()

    def holds(self, *types: str) -> bool:
        """Whether the object has a condition of one of these types with the status True."""
        return any(condition.true and condition.type in types for condition in self.status.conditions)


def _grace_period_end(metadata: ObjectMeta, now: datetime) -> datetime:
    """Return the end of the grace period that follows an object's creation."""
    return min(metadata.creation_timestamp or now, now) + SETTLE


def _always(subject: Outline, now: datetime) -> Suspect | None:
    """Suspect an object unconditionally. This rule is for kinds whose own documents do not show their faults."""
    return Suspect(_grace_period_end(subject.metadata, now))


def _workload(subject: Outline, now: datetime) -> Suspect | None:
    """Suspect a workload that is short of ready pods, or whose controller has not seen its latest generation.

    The pods that exist are examined separately, and `shortages.py` adds the time that they are allowed.
    """
    metadata, spec, status = subject.metadata, subject.spec, subject.status
    start = _grace_period_end(metadata, now)
    if status.observed_generation < metadata.generation:
        return Suspect(start, now + _REACTION_TIMEOUT)
    if finished_pods.is_down(metadata.annotations, spec.replicas):
        return Suspect(start)
    desired, created, ready = spec.replicas, status.replicas, status.ready_replicas
    if subject.kind == "DaemonSet":
        desired, created, ready = status.desired_number_scheduled, status.current_number_scheduled, status.number_ready
    if ready >= desired:
        return None
    if subject.kind == "Deployment" and (created >= desired or status.terminating_replicas):
        # Its ReplicaSets answer for the pods that exist.
        return Suspect(start) if created < desired else None
    # A StatefulSet creates no pod until the previous one has been ready for its minimum time.
    overdue = metadata.status_changed(now) + STANDSTILL + timedelta(seconds=spec.min_ready_seconds if ready else 0)
    return Suspect(
        start, overdue, shortage=Shortage(subject.uid, metadata.generation, desired, ready, created < desired)
    )


def _job(job: Outline, now: datetime) -> Suspect | None:
    """Suspect a Job that has failed, that keeps failing, or that should run and has no active pods.

    A CronJob's completed Job gets a record that is never due, which supersedes the earlier failed runs.
    """
    created, owner = job.metadata.creation_timestamp or now, job.controller
    scheduled = owner is not None and owner.kind == "CronJob"
    if job.holds("Failed"):
        return Suspect(now, owner=owner, finished_run=created if scheduled else None)
    if job.holds("Complete"):
        return Suspect(now, end=created, owner=owner, finished_run=created) if scheduled else None
    idle = not job.spec.suspend and bytes(job.status.active) in (b"", b"0")
    start = _grace_period_end(job.metadata, now)
    if idle:
        return Suspect(start, owner=owner, idle=True, uid=job.uid)
    # A new try has to last for a while before it counts as a recovery.
    is_failing = not job.spec.suspend and keeps_failing(job.status.failed, job.status.succeeded)
    return Suspect(start, end=job.metadata.status_changed(now) + SETTLE, owner=owner) if is_failing else None


def keeps_failing(failed: int, succeeded: int) -> bool:
    """Whether a Job with these numbers of pods is in the counterpart of a crash loop."""
    return failed >= 2 and not succeeded


def _claim(claim: Outline, now: datetime) -> Suspect | None:
    """Suspect a PersistentVolumeClaim that is not bound."""
    return _always(claim, now) if claim.status.phase != "Bound" else None


def _autoscaler(scaler: Outline, now: datetime) -> Suspect | None:
    """Suspect an autoscaler that cannot scale. There is a grace period, because new pods have no metrics at first."""
    failing = [c for c in scaler.status.conditions if c.type in ("AbleToScale", "ScalingActive") and not c.true]
    if scaler.status.conditions and not failing:
        return None
    since = failing[0].last_transition_time if failing else scaler.metadata.creation_timestamp
    return Suspect(min(since or now, now) + _REACTION_TIMEOUT)


def _extension(subject: Outline, now: datetime) -> Suspect | None:
    """Suspect an API extension, such as a webhook, after a grace period in which its backend may be installed."""
    return Suspect(min(subject.metadata.creation_timestamp or now, now) + _REACTION_TIMEOUT)


def _definition(definition: Outline, now: datetime) -> Suspect | None:
    """Suspect a CustomResourceDefinition that depends on a conversion webhook."""
    return _extension(definition, now) if definition.spec.conversion.strategy == "Webhook" else None


def _never(_subject: Outline, _now: datetime) -> Suspect | None:
    """Never suspect the object. This rule is for kinds of which only the deletion can fail."""
    return None


_Rule = Callable[[Outline, datetime], Suspect | None]
RULES: Mapping[Resource, _Rule] = {
    resources.DEPLOYMENTS: _workload,
    resources.REPLICA_SETS: _workload,
    STATEFUL_SETS: _workload,
    DAEMON_SETS: _workload,
    REPLICATION_CONTROLLERS: _workload,
    JOBS: _job,
    CRON_JOBS: _always,
    PERSISTENT_VOLUME_CLAIMS: _claim,
    resources.SERVICES: _always,
    resources.INGRESSES: _always,
    HORIZONTAL_POD_AUTOSCALERS: _autoscaler,
    resources.NAMESPACES: _never,
    VALIDATING_WEBHOOKS: _extension,
    MUTATING_WEBHOOKS: _extension,
    VALIDATING_BINDINGS: _extension,
    MUTATING_BINDINGS: _extension,
    resources.CUSTOM_RESOURCE_DEFINITIONS: _definition,
}
# Kinds that are served only once their definitions are installed, by API version and kind.
ROUTES = (("gateway.networking.k8s.io/v1", "Gateway"), ("gateway.networking.k8s.io/v1", "HTTPRoute"))


def of_object(resource: Resource, raw: bytes, now: datetime) -> Suspect | None:
    """Return the `Suspect` for an object's document, or None if the object needs no examination.

    The object is a pod, or of a kind in `RULES` or `ROUTES`. `now` is the time at which the document was read.
    """
    if resource == resources.PODS:
        return of_pod(raw, now)
    subject = decode(raw, Outline)
    if (deleted := subject.metadata.deletion_timestamp) is not None:
        # A namespace waits for its pods' grace periods; nothing but finalizers holds it for long.
        slow = subject.holds("NamespaceContentRemaining") and not subject.holds("NamespaceFinalizersRemaining")
        return Suspect(min(deleted, now) + (OVERDUE if slow else _REACTION_TIMEOUT))
    return RULES.get(resource, _always)(subject, now)
