"""Translates a pod's container spec into the runtime's configuration."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from kybern.api.helpers import sysctls
from kybern.api.types import Container as ContainerSpec
from kybern.api.types import Pod
from kybern.api.types.pods import VolumeMount
from node.agent.containers.env import SizeBudget, expand
from node.agent.containers.qos import pod_limits
from node.agent.state.failures import ActionError
from node.agent.state.model import BACKOFF_LABEL, HASH_LABEL, RESOURCES_LABEL
from node.agent.state.resize import resources_label
from node.agent.state.restarts import spec_hash
from node.network.pods.bandwidth import EGRESS, INGRESS
from node.runtime.interface import (
    ContainerConfig,
    ContainerResources,
    ContainerSecurityContext,
    Device,
    Mount,
    PodIdentity,
    SandboxConfig,
)
from node.volumes import nested_mounts
from node.volumes.fs.mounts import propagates
from node.volumes.interface import VolumeError
from node.volumes.persistent import is_node_written, is_read_only


@dataclass(frozen=True, slots=True)
class RunContainerOptions:
    """What a container needs of the node."""

    env: Sequence[tuple[str, str]]
    volumes: Mapping[str, Path]
    # Files that every container gets, by container path.
    files: Mapping[str, Path]
    message_file: Path | None
    limits: ContainerResources
    security: ContainerSecurityContext
    # Gives the host path for a subPath: number of the mount, volume, subPath.
    pin: Callable[[int, Path, str], Path]
    # Whether the runtime supports recursive read-only mounts.
    recursive_read_only: bool = False
    hostname: str = ""


def identity_of(pod: Pod) -> PodIdentity:
    """The pod as the runtime's labels name it."""
    return PodIdentity(pod.namespace, pod.name, pod.uid)


def sandbox_config(
    pod: Pod, attempt: int, hostname: str, runtime_handler: str = "", first_host_id: int = 0
) -> SandboxConfig:
    """The pod's shared surroundings. `runtime_handler` is that of its RuntimeClass."""
    return SandboxConfig(
        pod=identity_of(pod),
        attempt=attempt,
        hostname="" if pod.spec.host_network else hostname,
        host_network=pod.spec.host_network,
        host_pid=pod.spec.host_pid,
        host_ipc=pod.spec.host_ipc,
        share_process_namespace=pod.spec.share_process_namespace,
        first_host_id=first_host_id,
        own_cgroup=pod_limits(pod.spec) is not None,
        sysctls={sysctls.normalize(s.name): s.value for s in pod.spec.security_context.sysctls},
        privileged=any(
            c.security_context is not None and c.security_context.privileged
            for c in (*pod.spec.init_containers, *pod.spec.containers)
        ),
        runtime_handler=runtime_handler,
        annotations={key: value for key, value in pod.metadata.annotations.items() if key in (INGRESS, EGRESS)},
    )


def container_config(
    pod: Pod, spec: ContainerSpec, image: str, attempt: int, backoff: float, options: RunContainerOptions
) -> ContainerConfig:
    """One attempt of a container. Blocks.

    Raises:
        ActionError: when a mount cannot be made.
    """
    variables, budget = dict(options.env), SizeBudget()
    return ContainerConfig(
        name=spec.name,
        image=image,
        attempt=attempt,
        command=tuple(expand(word, variables, budget) for word in spec.command),
        args=tuple(expand(word, variables, budget) for word in spec.args),
        working_dir=spec.working_dir,
        env=options.env,
        mounts=_mounts(pod, spec, variables, options),
        devices=_devices(pod, spec, options),
        limits=options.limits,
        pod_limits=pod_limits(pod.spec),
        security=options.security,
        tty=spec.tty,
        stdin=spec.stdin,
        stdin_once=spec.stdin_once,
        hostname=options.hostname,
        stop_signal=spec.lifecycle.stop_signal if spec.lifecycle is not None else "",
        labels={
            HASH_LABEL: spec_hash(spec),
            BACKOFF_LABEL: f"{backoff:g}",
            RESOURCES_LABEL: resources_label(spec.resources),
        },
    )


def _devices(pod: Pod, spec: ContainerSpec, options: RunContainerOptions) -> list[Device]:
    read_only = {volume.name for volume in pod.spec.volumes if is_read_only(volume)}
    for device in spec.volume_devices:
        if device.name not in options.volumes:
            raise ActionError("CreateContainerConfigError", f"there is no volume {device.name!r}")
    return [Device(options.volumes[d.name], d.device_path, d.name in read_only) for d in spec.volume_devices]


def _mounts(pod: Pod, spec: ContainerSpec, variables: Mapping[str, str], options: RunContainerOptions) -> list[Mount]:
    mounts, budget = [], SizeBudget()
    read_only = {volume.name for volume in pod.spec.volumes if is_read_only(volume)}
    for index, volume_mount in enumerate(spec.volume_mounts):
        path = options.volumes.get(volume_mount.name)
        if path is None:
            raise ActionError("CreateContainerConfigError", f"there is no volume {volume_mount.name!r}")
        part = (
            expand(volume_mount.sub_path_expr, variables, budget)
            if volume_mount.sub_path_expr
            else volume_mount.sub_path
        )
        if part:
            try:
                path = options.pin(index, path, part)
            except (VolumeError, OSError) as error:
                text = f'failed to prepare subPath for volumeMount "{volume_mount.name}"'
                text += f' of container "{spec.name}": {error}'
                raise ActionError("CreateContainerConfigError", text) from error
        mounts.append(
            Mount(
                path,
                absolute(volume_mount.mount_path),
                volume_mount.read_only or volume_mount.name in read_only,
                _propagation(volume_mount, path),
                recursive=_recursive(volume_mount, spec, options),
            )
        )
    # Of two at one path the later one shows, and Docker refuses both.
    by_path = {mount.container_path: mount for mount in mounts}
    # The pod's own mounts take precedence over the default ones. Under a kubelet /etc/hosts is always writable.
    for target, path in options.files.items():
        by_path.setdefault(target, Mount(path, target, options.security.read_only_root and target != "/etc/hosts"))
    if options.message_file is not None:
        target = absolute(spec.termination_message_path)
        by_path.setdefault(target, Mount(options.message_file, target))
    mounts = list(by_path.values())
    ours = {options.volumes.get(volume.name) for volume in pod.spec.volumes if is_node_written(volume)}
    try:
        for outer in (mount for mount in mounts if mount.host_path in ours):
            nested_mounts.make_mount_points(outer, mounts)
    except VolumeError as error:
        raise ActionError("CreateContainerConfigError", str(error)) from error
    return mounts


def absolute(path: str) -> str:
    """Kubernetes takes a relative path as one below the root; Docker refuses it."""
    return posixpath.normpath("/" + path.lstrip("/"))


def _propagation(volume_mount: VolumeMount, path: Path) -> str:
    if volume_mount.mount_propagation == "Bidirectional":
        return "rshared"
    # From a private mount nothing ever comes, and runtimes refuse it: hosts without systemd have such a root.
    return "rslave" if volume_mount.mount_propagation == "HostToContainer" and propagates(path.resolve()) else "private"


def _recursive(volume_mount: VolumeMount, spec: ContainerSpec, options: RunContainerOptions) -> bool:
    if volume_mount.recursive_read_only == "Enabled" and not options.recursive_read_only:
        text = f'volumeMount "{volume_mount.name}" of container "{spec.name}" cannot be read-only recursively: '
        raise ActionError("CreateContainerConfigError", f"{text}the runtime or the kernel of this node is too old")
    return (
        volume_mount.recursive_read_only in ("Enabled", "IfPossible")
        and options.recursive_read_only
        and volume_mount.read_only
    )
