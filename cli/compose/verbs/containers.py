"""Describes a project's pods as Docker containers, for `kybern compose ps` and the commands that pick a container."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

import msgspec

from cli.compose import naming
from cli.compose.cluster import newest
from cli.compose.cluster.objects import WORKLOADS, ProjectClient, containers_of
from cli.compose.ownership import Document
from cli.shared.writers import is_stopped
from kybern.api.records.compose import finished_pods
from kybern.api.records.compose.restart_requests import RESTARTED
from kybern.api.types import Container as ContainerSpec
from kybern.api.types import ContainerStatus, Pod
from kybern.api.types.pods import Probe
from kybern.claims.users import has_ended
from kybern.errors import UserError
from kybern.formatting import count

# `dead` stands for a container whose server does not answer. No container is ever `paused`.
STATES = ("created", "running", "restarting", "removing", "exited", "dead", "paused")
# The timing of an image's own health check is known only to the node, so Docker's defaults stand for it.
_DEFAULT_CHECK = Probe(period_seconds=30, failure_threshold=3)
_MAX_START_PERIOD = 10**8


@dataclass(frozen=True)
class Container:
    """One container, in Docker's terms."""

    # The name of its pod, or of the service while that has none.
    name: str
    service: str
    image: str
    # One of `STATES`.
    state: str
    # `starting`, `healthy` or `unhealthy`. It is empty without a health check, which may also be the image's.
    health: str = ""
    exit_code: int = 0
    # How often the container was restarted, and the exit code of the run before its present one.
    restarts: int = 0
    earlier_exit_code: int = 0
    # When the container was created; None for a service that has no container.
    created_at: datetime | None = None
    # When it has started, or when it has ended.
    since: datetime | None = None
    node: str = ""
    one_off: bool = False
    image_id: str = ""
    # Its entry in the spec of its pod, and that pod's annotations.
    spec: Document = field(default_factory=dict)
    annotations: Mapping[str, str] = field(default_factory=dict)

    @property
    def ends(self) -> int:
        """The number of the container's exits, including one that no restart has followed yet."""
        return self.restarts + (1 if self.state in ("exited", "restarting") else 0)


async def containers(client: ProjectClient) -> list[Container]:
    """Return the project's containers, sorted by service and name. Raises StatusError.

    A stopped service counts as one container that has exited.
    """
    return containers_in(await client.labelled("Pod", *WORKLOADS))


async def outdated_pods(client: ProjectClient) -> set[str]:
    """Return the names of the pods that an update is to replace. Raises StatusError."""
    return newest.outdated_pods(await client.labelled("Pod", *WORKLOADS, *newest.REVISIONS.values()))


async def newest_containers(client: ProjectClient, service: str) -> list[Container]:
    """Return the containers of a service's newest release. Raises StatusError."""
    found = containers_in(await client.labelled("Pod"))
    own = [each for each in found if each.service == naming.label(service) and not each.one_off]
    # `up` returns only when the new release has a pod, so a single pod is that one, and no further request is needed.
    outdated = await outdated_pods(client) if len(own) > 1 else ()
    return [each for each in own if each.name not in outdated]


def containers_in(documents: Sequence[Document], now: datetime | None = None) -> list[Container]:
    """Return the containers of the pods and workloads among these objects, as `containers` does."""
    now = now or datetime.now(UTC)
    found = [each for pod in documents if pod["kind"] == "Pod" for each in _of_pod(pod, now)]
    present = {each.service for each in found if not each.one_off}
    for workload in (each for each in documents if each["kind"] in WORKLOADS and not _has_size_0(each)):
        found += (_without_pod(workload, spec) for spec in containers_of(workload) if spec["name"] not in present)
    # Numbers compare by their length first, so that web-10 follows web-9.
    return sorted(found, key=lambda each: (each.service, each.one_off, len(each.name), each.name))


def _has_size_0(workload: Document) -> bool:
    """Return whether a workload was scaled to 0 rather than stopped.

    Docker removes the containers of a service that is scaled to 0, but keeps those of one that is stopped.
    """
    was_stopped = finished_pods.STOPPED in workload["metadata"].get("annotations", {})
    return workload["spec"].get("replicas") == 0 and not was_stopped


def _without_pod(workload: Document, spec: Document) -> Container:
    """Return the container that represents a service without a pod, because it is stopped, finished or new."""
    annotations = workload["metadata"].get("annotations", {})
    ending = finished_pods.ending_of(annotations, workload["spec"].get("replicas"))
    return Container(
        spec["name"],
        spec["name"],
        spec["image"],
        "exited" if is_stopped(workload) or has_ended(workload) else "created",
        exit_code=ending.exit_code if ending else 0,
        earlier_exit_code=ending.earlier_exit_code if ending else 0,
        created_at=ending.at if ending else None,
        since=ending.at if ending else None,
        spec=spec,
        annotations=workload["spec"]["template"]["metadata"].get("annotations", {}),
    )


def _of_pod(document: Document, now: datetime) -> list[Container]:
    """Return the containers of a service's pod or of a one-off pod, and none of any other."""
    labels = document["metadata"]["labels"]
    if naming.SERVICE not in labels and naming.ONE_OFF not in labels:
        return []
    pod = msgspec.convert(document, Pod)
    statuses = {each.name: each for each in pod.status.container_statuses}
    result = []
    for spec, written in zip(pod.spec.containers, document["spec"]["containers"], strict=True):
        status = statuses.get(spec.name) or ContainerStatus(name=spec.name)
        state, running, last = _state_of(pod, status), status.state.running, status.last_state.terminated
        ended = status.state.terminated or last
        # While a container waits for its restart, its last state is that of its present run.
        earlier = last if status.state.waiting is None and last and last.reason != RESTARTED else None
        container = Container(
            pod.name,
            spec.name,
            spec.image,
            state,
            _health_of(pod, spec, status, now) if state in ("running", "dead") else "",
            ended.exit_code if ended else 0,
            status.restart_count,
            earlier.exit_code if earlier else 0,
            pod.metadata.creation_timestamp,
            running.started_at if running else ended.finished_at if ended else None,
            pod.spec.node_name,
            naming.ONE_OFF in labels,
            status.image_id,
            written,
            pod.metadata.annotations,
        )
        result.append(container)
    return result


def _state_of(pod: Pod, status: ContainerStatus) -> str:
    ready, ended = pod.condition("Ready"), status.state.terminated
    if status.state.running is not None and ready is not None and ready.reason == "NodeNotReady":
        return "dead"
    if pod.deleting:
        return "removing"
    if pod.status.phase == "Failed":
        return "exited"
    if ended is not None:
        is_final = pod.spec.restart_policy != "Always" or finished_pods.is_final(
            pod.metadata.annotations, ended.exit_code, status.restart_count
        )
        is_retried = pod.spec.restart_policy == "OnFailure" and ended.exit_code != 0
        return "exited" if is_final and not is_retried else "restarting"
    if status.state.running is not None:
        return "running"
    return "created" if status.last_state.terminated is None else "restarting"


def _health_of(pod: Pod, spec: ContainerSpec, status: ContainerStatus, now: datetime) -> str:
    """Return a container's health in Docker's terms.

    As in Docker, it is `starting` until its check has passed, or has used up its start period and its retries.
    """
    ready, running = pod.condition("Ready"), status.state.running
    if ready is not None and ready.reason == "NodeNotReady":
        return "unhealthy"
    if status.ready:
        return "healthy" if spec.readiness_probe is not None else ""
    # Without a check of its own, a site's container is not ready until its port is open.
    if running is None or running.started_at is None or (spec.startup_probe and not status.started):
        return "starting"
    # The pod's condition has changed during this run, so the check has passed before.
    if ready is not None and ready.last_transition_time and ready.last_transition_time > running.started_at:
        return "unhealthy"
    check, written = spec.readiness_probe or _DEFAULT_CHECK, pod.metadata.annotations.get(naming.START_PERIOD, "")
    start_period = int(written[:10]) if written.isascii() and written.isdecimal() else 0
    patience = min(start_period + check.period_seconds * check.failure_threshold, _MAX_START_PERIOD)
    return "unhealthy" if now - running.started_at > timedelta(seconds=patience) else "starting"


def replicas(found: Sequence[Container], service: str, index: int = 0) -> list[Container]:
    """Return a service's running containers, or only the one with this `index`, which counts from 1. Pure.

    Raises:
        UserError: when there is no such number.
    """
    running = [c for c in found if c.service == naming.label(service) and c.state == "running" and not c.one_off]
    if index > len(running):
        raise UserError(f"--index {index}: {service} has {count(len(running), 'running container')}")
    return running[index - 1 : index] if index else running
