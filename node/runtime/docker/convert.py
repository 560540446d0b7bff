"""Converts responses of the Docker Engine API to the types of the runtime interface. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from node.runtime.docker import config as docker_config
from node.runtime.interface import Container, ContainerRuntimeError, ContainerState, Image, PodIdentity, Sandbox
from node.runtime.references import normalize

_FOUND_DEAD = 255
# An engine that starts finds all its dead containers within this time.
_ENGINE_START_TIME = timedelta(seconds=30)
_STATES = {
    "created": ContainerState.CREATED,
    "running": ContainerState.RUNNING,
    # Its processes still exist.
    "paused": ContainerState.RUNNING,
    "exited": ContainerState.EXITED,
    "dead": ContainerState.EXITED,
}
# Go's zero time stands for "never".
_NEVER = "0001-01-01"
_FRACTION = re.compile(r"\.(\d{1,9})")
# docker-py speaks no newer version; the engine may speak no newer one either.
_MAX_API_VERSION = (1, 45)


def api_version(newest: str, oldest: str) -> str:
    """The newest version of the API that both the engine and docker-py speak, or else the engine's oldest."""
    chosen = max(min(version_tuple(newest), _MAX_API_VERSION), version_tuple(oldest))
    return f"{chosen[0]}.{chosen[1]}"


def version_tuple(version: str) -> tuple[int, int]:
    """The first two parts of a version; zeros where there are none."""
    match = re.match(r"(\d+)\.(\d+)", version)
    return (int(match[1]), int(match[2])) if match else (0, 0)


def timestamp(text: str) -> datetime | None:
    """A time of the engine (RFC 3339 with up to nine digits of a second); None for its zero."""
    if not text or text.startswith(_NEVER):
        return None
    # datetime knows six digits at most.
    cut = _FRACTION.sub(lambda match: "." + match[1][:6].ljust(6, "0"), text)
    return datetime.fromisoformat(cut).astimezone(UTC)


def pod_of(labels: Mapping[str, str]) -> PodIdentity | None:
    """The pod that labels name; None when they are not ours."""
    try:
        return PodIdentity(
            labels[docker_config.POD_NAMESPACE], labels[docker_config.POD_NAME], labels[docker_config.POD_UID]
        )
    except KeyError:
        return None


def labels_of(inspected: Mapping[str, Any]) -> dict[str, str]:
    """The labels in the answer to GET /containers/ID/json."""
    return dict((inspected.get("Config") or {}).get("Labels") or {})


def pid_of(inspected: Mapping[str, Any]) -> int:
    """The main process on the host; 0 when there is none."""
    return int((inspected.get("State") or {}).get("Pid") or 0)


def log_of(inspected: Mapping[str, Any]) -> Path | None:
    """The file that the engine writes the container's output to; None when it has not been started."""
    path = inspected.get("LogPath")
    return Path(path) if path else None


def shares_of(labels: Mapping[str, str]) -> frozenset[str]:
    """What a sandbox with these labels shares."""
    return frozenset(filter(None, labels.get(docker_config.SHARES, "").split(",")))


def sandbox(inspected: Mapping[str, Any]) -> Sandbox | None:
    """The sandbox in the answer to GET /containers/ID/json; None when it is not one of ours."""
    labels = labels_of(inspected)
    pod = pod_of(labels)
    if pod is None:
        return None
    pid = pid_of(inspected)
    ready = bool(inspected["State"].get("Running")) and pid > 0
    own = ready and docker_config.HOST_NETWORK not in shares_of(labels)
    return Sandbox(
        id=inspected["Id"],
        pod=pod,
        attempt=int(labels.get(docker_config.ATTEMPT, "0")),
        ready=ready,
        created_at=timestamp(inspected["Created"]) or datetime.fromtimestamp(0, UTC),
        network_namespace=Path(f"/proc/{pid}/ns/net") if own else None,
    )


def container(inspected: Mapping[str, Any]) -> Container | None:
    """The container in the answer to GET /containers/ID/json; None when it is not one of ours."""
    labels = labels_of(inspected)
    pod = pod_of(labels)
    if pod is None:
        return None
    engine_state = inspected["State"]
    state = _STATES.get(engine_state.get("Status", ""), ContainerState.UNKNOWN)
    created = timestamp(inspected["Created"]) or datetime.fromtimestamp(0, UTC)
    finished = timestamp(engine_state.get("FinishedAt", ""))
    failed = state is ContainerState.CREATED and (engine_state.get("Error") or engine_state.get("ExitCode"))
    if failed:
        # Its start was refused: the engine calls it created, but it will never run.
        state, finished = ContainerState.EXITED, finished or created
    ended = state is ContainerState.EXITED
    started = timestamp(engine_state.get("StartedAt", ""))
    if ended and started and finished:
        # For a very short process, the engine can record the start after the exit.
        started = min(started, finished)
    code = int(engine_state.get("ExitCode") or 0)
    return Container(
        id=inspected["Id"],
        sandbox_id=labels.get(docker_config.SANDBOX, ""),
        pod=pod,
        name=labels.get(docker_config.CONTAINER, ""),
        attempt=int(labels.get(docker_config.ATTEMPT, "0")),
        state=state,
        image=labels.get(docker_config.IMAGE, ""),
        image_id=inspected.get("Image", ""),
        created_at=created,
        started_at=started,
        finished_at=finished if ended else None,
        exit_code=code if ended else None,
        reason=_reason(engine_state, code, bool(failed)) if ended else "",
        message=str(engine_state.get("Error") or "") if ended else "",
        labels={key: value for key, value in labels.items() if key not in docker_config.OWN_LABELS},
        log_path=log_of(inspected),
        paused=bool(engine_state.get("Paused")),
    )


def after_lost_start(listed: Container) -> Container:
    """A container whose start was cut off. Unless the engine knows better, it has ended in an unknown way."""
    if listed.state is not ContainerState.CREATED:
        return listed
    return replace(
        listed,
        state=ContainerState.EXITED,
        finished_at=listed.created_at,
        exit_code=137,
        reason="ContainerStatusUnknown",
        message="The container engine stopped while it started the container, which may have run",
    )


def may_have_lost_power(listed: Container) -> bool:
    """Whether a container has the exit code that the engine gives to those which it finds dead when it starts."""
    return listed.exit_code == _FOUND_DEAD and listed.reason == "Error"


def after_power_cut(listed: Container, its_sandbox: Mapping[str, Any]) -> Container:
    """Such a container with containerd's reason for the case, if its sandbox was found dead at the same time.

    A program may exit with that code too, but a sandbox never does.
    """
    state = its_sandbox["State"]
    found_at = timestamp(state.get("FinishedAt", "")) if state.get("ExitCode") == _FOUND_DEAD else None
    if found_at is None or listed.finished_at is None or abs(found_at - listed.finished_at) > _ENGINE_START_TIME:
        return listed
    return replace(listed, reason="Unknown")


def _reason(engine_state: Mapping[str, Any], code: int, never_ran: bool) -> str:
    if never_ran:
        return "ContainerCannotRun"
    # The flag only says that some process in the container hit the limit.
    if engine_state.get("OOMKilled") and code != 0:
        return "OOMKilled"
    return "Completed" if code == 0 else "Error"


def image(inspected: Mapping[str, Any]) -> Image:
    """The image in the answer to GET /images/NAME/json, with names in full."""
    none = ("<none>:<none>", "<none>@<none>")
    return Image(
        id=inspected["Id"],
        # With containerd's image store, the tags include the digests by which the image was pulled.
        tags=tuple(_full(tag) for tag in inspected.get("RepoTags") or () if tag not in none and "@" not in tag),
        digests=tuple(_full(digest) for digest in inspected.get("RepoDigests") or () if digest not in none),
        size_bytes=int(inspected.get("Size") or 0),
        user=str((inspected.get("Config") or {}).get("User") or ""),
    )


def _full(name: str) -> str:
    # An engine's store may hold names from before today's rules.
    try:
        return normalize(name)
    except ContainerRuntimeError:
        return name
