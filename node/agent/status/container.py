"""One entry of containerStatuses."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from kybern.api.types import Container as ContainerSpec
from kybern.api.types import ContainerStatus
from kybern.api.types.pods import EphemeralContainer, VolumeMount
from kybern.clock import rfc3339
from node.agent.state.finishing import stays_ended
from node.agent.state.model import (
    IMAGE_REF_LABEL,
    SANDBOX,
    STOPPED_LABEL,
    STOPPED_ON_REQUEST,
    VOLUMES,
    ActionFailure,
    PodFacts,
    container_key,
    is_sidecar,
    is_wanted_again,
)
from node.agent.state.progress import started
from node.agent.state.resize import actual_resources, allocated
from node.agent.state.restarts import backoff_after, backs_off, should_restart, succeeded
from node.runtime.interface import Container, ContainerState

# Seconds after which a failed pull is shown as ImagePullBackOff.
PULL_ERROR_DISPLAY_SECONDS = 1.0
_PULL_REASONS = frozenset({"ErrImagePull", "RegistryUnavailable", "SignatureValidationFailed"})


def container_status(
    facts: PodFacts, spec: ContainerSpec, reported: ContainerStatus | None, *, init: bool, ending: bool
) -> dict[str, Any]:
    """The status of one container. `reported` is its current status in the API."""
    latest = facts.latest(spec.name)
    failure = None if ending else facts.failures.get(container_key(spec.name))
    state = _state(facts, spec, latest, failure, init=init, ending=ending)
    running = "running" in state
    status: dict[str, Any] = {
        "name": spec.name,
        "image": spec.image,
        "imageID": latest.labels.get(IMAGE_REF_LABEL) or latest.image_id if latest is not None else "",
        "restartCount": _restart_count(latest, reported, facts),
        "state": state,
        "ready": _ready(facts, spec, latest, init=init) and (running or init),
        "started": running and started(facts, latest),
    }
    if latest is not None and latest.state is not ContainerState.CREATED:
        status["containerID"] = f"{facts.runtime_name}://{latest.id}"
        if latest.image:
            status["image"] = latest.image
    if isinstance(spec, EphemeralContainer):
        # It has no probes and no resources of its own.
        del status["started"]
        status |= {"ready": False, "resources": {}}
    else:
        status |= _resource_fields(facts, spec)
    if spec.volume_mounts:
        status["volumeMounts"] = [_volume_mount(facts, mount) for mount in spec.volume_mounts]
    if spec.lifecycle is not None and spec.lifecycle.stop_signal:
        status["stopSignal"] = spec.lifecycle.stop_signal
    last = _last_state(facts, spec, latest, reported, state)
    if last:
        status["lastState"] = last
    return status


def _volume_mount(facts: PodFacts, mount: VolumeMount) -> dict[str, Any]:
    fields = {"name": mount.name, "mountPath": mount.mount_path}
    if not mount.read_only:
        return fields
    recursive = facts.recursive_read_only and mount.recursive_read_only in ("Enabled", "IfPossible")
    return {**fields, "readOnly": True, "recursiveReadOnly": "Enabled" if recursive else "Disabled"}


def _resource_fields(facts: PodFacts, spec: ContainerSpec) -> dict[str, Any]:
    """The container's current and allocated resources."""
    allocation = allocated(facts, spec)
    # Before the first start, this is the only record of what the node has granted.
    actual = actual_resources(facts, spec) if facts.latest(spec.name) is not None else allocation
    fields: dict[str, Any] = {
        "resources": {k: v for k, v in (("limits", actual.limits), ("requests", actual.requests)) if v}
    }
    return fields | ({"allocatedResources": allocation.requests} if allocation.requests else {})


def _restart_count(latest: Container | None, reported: ContainerStatus | None, facts: PodFacts) -> int:
    counted = latest.attempt if latest is not None else 0
    return max(counted, reported.restart_count) if reported is not None else counted


def _ready(facts: PodFacts, spec: ContainerSpec, latest: Container | None, *, init: bool) -> bool:
    if latest is None:
        return False
    if init and not is_sidecar(spec):
        return latest.state is ContainerState.EXITED and succeeded(latest)
    # It gets no more requests from the moment that its restart is asked for, as a pod that is deleted.
    if not started(facts, latest) or latest.labels.get(STOPPED_LABEL) == STOPPED_ON_REQUEST:
        return False
    probe = facts.probes.get(spec.name)
    return probe is None or probe.ready


def _state(
    facts: PodFacts,
    spec: ContainerSpec,
    latest: Container | None,
    failure: ActionFailure | None,
    *,
    init: bool,
    ending: bool,
) -> dict[str, Any]:
    if latest is not None and latest.state in (ContainerState.RUNNING, ContainerState.UNKNOWN):
        since = latest.started_at or latest.created_at
        return {"running": {"startedAt": rfc3339(since)}}
    if failure is not None:
        return {"waiting": _failed(spec, failure, facts.now)}
    if latest is None or latest.state is ContainerState.CREATED:
        return {"waiting": _waiting_to_start(facts, ending=ending)}
    policy = facts.pod.spec.restart_policy
    if not ending and should_restart(spec, latest, policy, init=init) and not stays_ended(facts, latest):
        if backs_off(latest, facts.now):
            return {"waiting": _crash_loop(facts, spec, latest)}
        # The API would take `terminated` for final, and refuse every later status of the pod.
        looks_final = policy == "Never" and not init and is_wanted_again(latest)
        is_requested = latest.labels.get(STOPPED_LABEL) == STOPPED_ON_REQUEST
        if looks_final or is_requested or latest in facts.forgotten or VOLUMES in facts.failures:
            return {"waiting": _waiting_to_start(facts, ending=ending)}
    return {"terminated": terminated(facts, latest)}


def _failed(spec: ContainerSpec, failure: ActionFailure, now: datetime) -> dict[str, Any]:
    if failure.reason in _PULL_REASONS and (now - failure.at).total_seconds() >= PULL_ERROR_DISPLAY_SECONDS:
        return {
            "reason": "ImagePullBackOff",
            "message": f'Back-off pulling image "{spec.image}": {failure.reason}: {failure.message}',
        }
    return {"reason": failure.reason, "message": failure.message}


def _waiting_to_start(facts: PodFacts, *, ending: bool) -> dict[str, Any]:
    reason = "PodInitializing" if facts.pod.spec.init_containers else "ContainerCreating"
    failure = None if ending else facts.failures.get(VOLUMES) or facts.failures.get(SANDBOX)
    return {"reason": reason, "message": failure.message} if failure is not None else {"reason": reason}


def _crash_loop(facts: PodFacts, spec: ContainerSpec, latest: Container) -> dict[str, Any]:
    pod = facts.pod
    wait = int(backoff_after(latest))
    duration = f"{wait}s" if wait < 60 else f"{wait // 60}m{wait % 60}s"
    where = f"container={spec.name} pod={pod.name}_{pod.namespace}({pod.uid})"
    return {"reason": "CrashLoopBackOff", "message": f"back-off {duration} restarting failed {where}"}


def terminated(facts: PodFacts, container: Container) -> dict[str, Any]:
    """The state of a container that has ended."""
    code = container.exit_code if container.exit_code is not None else 137
    state: dict[str, Any] = {
        "exitCode": code,
        "reason": container.reason or ("Completed" if code == 0 else "Error"),
        "containerID": f"{facts.runtime_name}://{container.id}",
    }
    message = facts.messages.get(container.id) or container.message
    if message:
        state["message"] = message
    if container.started_at is not None:
        state["startedAt"] = rfc3339(container.started_at)
    if container.finished_at is not None:
        state["finishedAt"] = rfc3339(container.finished_at)
    return state


def _last_state(
    facts: PodFacts,
    spec: ContainerSpec,
    latest: Container | None,
    reported: ContainerStatus | None,
    state: dict[str, Any],
) -> dict[str, Any]:
    if latest is not None and latest.state is ContainerState.EXITED and "terminated" not in state:
        return {"terminated": terminated(facts, latest)}
    ended = [
        c
        for c in facts.attempts(spec.name)
        if c.state is ContainerState.EXITED and latest is not None and c.attempt < latest.attempt
    ]
    if ended:
        return {"terminated": terminated(facts, max(ended, key=lambda c: c.attempt))}
    return _reported_last_state(reported)


def _reported_last_state(reported: ContainerStatus | None) -> dict[str, Any]:
    if reported is None or reported.last_state.terminated is None:
        return {}
    return {"terminated": _terminated_document(reported.last_state.terminated)}


def _terminated_document(state: Any) -> dict[str, Any]:
    document: dict[str, Any] = {"exitCode": state.exit_code}
    for name, value in (("signal", state.signal), ("reason", state.reason), ("message", state.message)):
        if value:
            document[name] = value
    if state.container_id:
        document["containerID"] = state.container_id
    for name, moment in (("startedAt", state.started_at), ("finishedAt", state.finished_at)):
        if moment is not None:
            document[name] = rfc3339(moment)
    return document
