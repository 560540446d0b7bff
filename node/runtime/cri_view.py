"""Converts CRI responses to the types of the runtime interface. Pure."""

from __future__ import annotations

import json
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from kybern.pb.cri import runtime_pb2 as pb
from node.runtime import cri_config as words
from node.runtime.cri_setup import NO_ADDRESS
from node.runtime.docker_config import IMAGE, SHARES
from node.runtime.interface import Container, ContainerState, Image, PodIdentity, Sandbox

_STATES = {
    pb.CONTAINER_CREATED: ContainerState.CREATED,
    pb.CONTAINER_RUNNING: ContainerState.RUNNING,
    pb.CONTAINER_EXITED: ContainerState.EXITED,
}
_EPOCH = datetime.fromtimestamp(0, UTC)


def moment(nanoseconds: int) -> datetime | None:
    """A time of the CRI; None for its zero, which stands for never."""
    return _EPOCH + timedelta(microseconds=nanoseconds // 1000) if nanoseconds > 0 else None


def pod_of(metadata: pb.PodSandboxMetadata) -> PodIdentity:
    """Whose sandbox it is."""
    return PodIdentity(metadata.namespace, metadata.name, metadata.uid)


def owner(labels: Mapping[str, str]) -> PodIdentity:
    """Whose container it is."""
    return PodIdentity(
        labels.get(words.POD_NAMESPACE, ""), labels.get(words.POD_NAME, ""), labels.get(words.POD_UID, "")
    )


def shares_of(labels: Mapping[str, str]) -> frozenset[str]:
    """What a sandbox with these labels shares."""
    return frozenset(filter(None, labels.get(SHARES, "").split(",")))


def document(info: Mapping[str, str], name: str) -> dict[str, Any]:
    """One of the JSON documents of a verbose answer; empty when the runtime has none of that name."""
    try:
        found = json.loads(info.get(name) or "{}")
    except ValueError:
        return {}
    return found if isinstance(found, dict) else {}


def recursive_read_only(status: pb.StatusResponse) -> bool:
    """Whether the runtime's default handler has recursive read-only mounts; runtimes before 2024 do not say."""
    return any(each.features.recursive_read_only_mounts for each in status.runtime_handlers if not each.name)


def unmet(status: pb.StatusResponse) -> pb.RuntimeCondition | None:
    """Why the runtime cannot run pods. Its other conditions are advice, such as containerd's on deprecated settings."""
    required = (c for c in status.status.conditions if c.type in ("RuntimeReady", "NetworkReady"))
    return next((c for c in required if not c.status), None)


def missing_sandbox_image(refusal: str) -> str:
    """The image that containerd could not get for a sandbox; empty when the refusal has another cause."""
    return refusal.partition('failed to get sandbox image "')[2].partition('"')[0]


def user_namespaces(status: pb.StatusResponse) -> frozenset[str]:
    """The handlers that can give a pod a user namespace; the default one has the empty name."""
    return frozenset(each.name for each in status.runtime_handlers if each.features.user_namespaces)


def network_namespace(info: Mapping[str, str]) -> Path | None:
    """The path of the network namespace in a verbose PodSandboxStatus."""
    told = document(info, "info")
    if pid := int(told.get("pid") or 0):
        return Path(f"/proc/{pid}/ns/net")
    # CRI-O runs no process for a sandbox whose containers need none; the namespace is kept by a mount.
    linux = (told.get("runtimeSpec") or {}).get("linux") or {}
    paths = (each.get("path") for each in linux.get("namespaces") or () if each.get("type") == "network")
    return next((Path(path) for path in paths if path), None)


def network(shown: pb.PodSandboxStatusResponse) -> tuple[Path, str] | None:
    """A sandbox's network namespace, and its address where a CNI plugin of the host has wired it."""
    namespace = network_namespace(shown.info)
    address = shown.status.network.ip
    return (namespace, "" if address == NO_ADDRESS else address) if namespace is not None else None


def sandbox(listed: pb.PodSandbox, network: tuple[Path, str] | None) -> Sandbox:
    """A listed sandbox, combined with the result of `network`."""
    ready = listed.state == pb.SANDBOX_READY
    namespace, address = network if network is not None and ready else (None, "")
    return Sandbox(
        id=listed.id,
        pod=pod_of(listed.metadata),
        attempt=listed.metadata.attempt,
        ready=ready,
        created_at=moment(listed.created_at) or _EPOCH,
        network_namespace=namespace,
        address=address,
    )


def container(status: pb.ContainerStatus, sandbox_id: str, image_id: str) -> Container:
    """A container as ContainerStatus shows it."""
    labels = dict(status.labels)
    state = _STATES.get(status.state, ContainerState.UNKNOWN)
    ended = state is ContainerState.EXITED
    started, finished = moment(status.started_at), moment(status.finished_at)
    if ended and started and finished:
        started = min(started, finished)
    return Container(
        id=status.id,
        sandbox_id=sandbox_id,
        pod=owner(labels),
        name=status.metadata.name,
        attempt=status.metadata.attempt,
        state=state,
        image=labels.get(IMAGE, status.image.image),
        image_id=image_id,
        created_at=moment(status.created_at) or _EPOCH,
        started_at=started,
        finished_at=finished if ended else None,
        exit_code=status.exit_code if ended else None,
        reason=_reason(status) if ended else "",
        message=status.message if ended else "",
        labels={key: value for key, value in labels.items() if key not in words.OWN_LABELS},
        log_path=Path(status.log_path) if status.log_path else None,
    )


def _reason(status: pb.ContainerStatus) -> str:
    # The flag only says that some process in the container hit the limit.
    if status.reason and not (status.reason == "OOMKilled" and status.exit_code == 0):
        return status.reason
    return "Completed" if status.exit_code == 0 else "Error"


def image(shown: pb.Image) -> Image:
    """An image, with its default user."""
    user = str(shown.uid.value) if shown.HasField("uid") else shown.username
    return Image(
        id=shown.id,
        tags=tuple(shown.repo_tags),
        digests=tuple(shown.repo_digests),
        size_bytes=shown.size,
        user="" if user == "0" else user,
    )
