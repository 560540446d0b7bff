"""Views of StatefulSets, DaemonSets, Jobs and CronJobs, and of the revisions of their templates."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import msgspec

from kybern.api.types.apps import RollingUpdate
from kybern.api.types.base import Condition, Object, View


class ControllerRevision(Object):
    """A numbered snapshot of a template."""

    data: dict[str, Any] = {}
    revision: int = 0


class StatefulRolling(View):
    """Pods below `partition` keep their version."""

    partition: int = 0
    max_unavailable: int | str | None = None


class StatefulStrategy(View):
    """`RollingUpdate` or `OnDelete`."""

    type: str = "RollingUpdate"
    rolling_update: StatefulRolling = msgspec.field(default_factory=StatefulRolling)


class Ordinals(View):
    """The number of the first pod."""

    start: int = 0


class ClaimRetention(View):
    """Whether to `Retain` or `Delete` claims when the set is deleted or scaled down."""

    when_deleted: str = "Retain"
    when_scaled: str = "Retain"


class StatefulSetSpec(View):
    """The desired state of a StatefulSet. Templates stay JSON."""

    replicas: int = 1
    selector: dict[str, Any] | None = None
    template: dict[str, Any] = {}
    service_name: str = ""
    pod_management_policy: str = "OrderedReady"
    update_strategy: StatefulStrategy = msgspec.field(default_factory=StatefulStrategy)
    revision_history_limit: int = 10
    min_ready_seconds: int = 0
    ordinals: Ordinals = msgspec.field(default_factory=Ordinals)
    volume_claim_templates: tuple[dict[str, Any], ...] = ()
    persistent_volume_claim_retention_policy: ClaimRetention = msgspec.field(default_factory=ClaimRetention)


class StatefulSetStatus(View):
    """The observed state of a StatefulSet."""

    observed_generation: int = 0
    replicas: int = 0
    ready_replicas: int = 0
    available_replicas: int = 0
    current_replicas: int = 0
    updated_replicas: int = 0
    current_revision: str = ""
    update_revision: str = ""
    collision_count: int = 0


class StatefulSet(Object):
    """Pods that each have a name and volumes of their own."""

    spec: StatefulSetSpec = msgspec.field(default_factory=StatefulSetSpec)
    status: StatefulSetStatus = msgspec.field(default_factory=StatefulSetStatus)


class DaemonStrategy(View):
    """`RollingUpdate` or `OnDelete`."""

    type: str = "RollingUpdate"
    rolling_update: RollingUpdate = msgspec.field(default_factory=RollingUpdate)


class DaemonSetSpec(View):
    """The desired state of a DaemonSet."""

    selector: dict[str, Any] | None = None
    template: dict[str, Any] = {}
    update_strategy: DaemonStrategy = msgspec.field(default_factory=DaemonStrategy)
    revision_history_limit: int = 10
    min_ready_seconds: int = 0


class DaemonSetStatus(View):
    """The observed state of a DaemonSet."""

    observed_generation: int = 0
    desired_number_scheduled: int = 0
    current_number_scheduled: int = 0
    number_misscheduled: int = 0
    number_ready: int = 0
    updated_number_scheduled: int = 0
    number_available: int = 0
    number_unavailable: int = 0
    collision_count: int = 0


class DaemonSet(Object):
    """A pod on every node that fits."""

    spec: DaemonSetSpec = msgspec.field(default_factory=DaemonSetSpec)
    status: DaemonSetStatus = msgspec.field(default_factory=DaemonSetStatus)


class JobSpec(View):
    """The desired state of a Job. Policies stay JSON."""

    parallelism: int = 1
    completions: int | None = None
    backoff_limit: int = 6
    backoff_limit_per_index: int | None = None
    max_failed_indexes: int | None = None
    active_deadline_seconds: int | None = None
    ttl_seconds_after_finished: int | None = None
    completion_mode: str = "NonIndexed"
    suspend: bool = False
    pod_replacement_policy: str = "TerminatingOrFailed"
    pod_failure_policy: dict[str, Any] | None = None
    success_policy: dict[str, Any] | None = None
    managed_by: str | None = None
    selector: dict[str, Any] | None = None
    template: dict[str, Any] = {}


class Uncounted(View):
    """Uids of finished pods that are not counted yet and may still have their finalizer."""

    succeeded: tuple[str, ...] = ()
    failed: tuple[str, ...] = ()


class JobStatus(View):
    """How far a Job is."""

    active: int = 0
    ready: int = 0
    terminating: int = 0
    succeeded: int = 0
    failed: int = 0
    start_time: datetime | None = None
    completion_time: datetime | None = None
    completed_indexes: str = ""
    failed_indexes: str = ""
    uncounted_terminated_pods: Uncounted = msgspec.field(default_factory=Uncounted)
    conditions: tuple[Condition, ...] = ()


class Job(Object):
    """Pods that run until enough of them have succeeded."""

    spec: JobSpec = msgspec.field(default_factory=JobSpec)
    status: JobStatus = msgspec.field(default_factory=JobStatus)

    @property
    def finished(self) -> str:
        """`Complete` or `Failed`; empty while it goes on."""
        return next((c.type for c in self.status.conditions if c.true and c.type in ("Complete", "Failed")), "")


class CronJobSpec(View):
    """When which Job is made."""

    schedule: str = ""
    time_zone: str | None = None
    suspend: bool = False
    concurrency_policy: str = "Allow"
    starting_deadline_seconds: int | None = None
    successful_jobs_history_limit: int = 3
    failed_jobs_history_limit: int = 1
    job_template: dict[str, Any] = {}


class CronJobStatus(View):
    """When a Job was made last."""

    last_schedule_time: datetime | None = None
    last_successful_time: datetime | None = None
    active: tuple[dict[str, Any], ...] = ()


class CronJob(Object):
    """Makes Jobs by the clock."""

    spec: CronJobSpec = msgspec.field(default_factory=CronJobSpec)
    status: CronJobStatus = msgspec.field(default_factory=CronJobStatus)
