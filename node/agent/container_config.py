"""Translates a pod's container spec into the runtime's configuration."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from kybern.api.types import Container as ContainerSpec
from kybern.api.types import Pod
from kybern.api.types.pods import VolumeMount
from node.agent.environment import expand
from node.agent.failures import ActionError
from node.agent.model import BACKOFF_LABEL, HASH_LABEL, RESOURCES_LABEL
from node.agent.qos import pod_limits
from node.agent.resizing import written
from node.agent.restarts import spec_hash
from node.network.bandwidth import EGRESS, INGRESS
from node.runtime.interface import ContainerConfig, Device, Limits, Mount, PodIdentity, SandboxConfig, Security
from node.volumes import nested
from node.volumes.interface import VolumeError
from node.volumes.mounts import propagates
from node.volumes.persistent import is_laid_out, is_read_only


@dataclass(frozen=True, slots=True)
class Prepared:
    """What a container needs of the node."""

    env: Sequence[tuple[str, str]]
    volumes: Mapping[str, Path]
    # Files that every container gets, by container path.
    files: Mapping[str, Path]
    message_file: Path | None
    limits: Limits
    security: Security
    # Gives the host path for a subPath: number of the mount, volume, subPath.
    pin: Callable[[int, Path, str], Path]
    # Whether the runtime supports recursive read-only mounts.
    recursive_read_only: bool = False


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
        sysctls={s.name: s.value for s in pod.spec.security_context.sysctls},
        privileged=any(
            c.security_context is not None and c.security_context.privileged
            for c in (*pod.spec.init_containers, *pod.spec.containers)
        ),
        runtime_handler=runtime_handler,
        annotations={key: value for key, value in pod.metadata.annotations.items() if key in (INGRESS, EGRESS)},
    )


def container_config(
    pod: Pod, spec: ContainerSpec, image: str, attempt: int, backoff: float, made: Prepared
) -> ContainerConfig:
    """One attempt of a container. Blocks.

    Raises:
        ActionError: when a mount cannot be made.
    """
    variables = dict(made.env)
    return ContainerConfig(
        name=spec.name,
        image=image,
        attempt=attempt,
        command=tuple(expand(word, variables) for word in spec.command),
        args=tuple(expand(word, variables) for word in spec.args),
        working_dir=spec.working_dir,
        env=made.env,
        mounts=_mounts(pod, spec, variables, made),
        devices=_devices(pod, spec, made),
        limits=made.limits,
        pod_limits=pod_limits(pod.spec),
        security=made.security,
        tty=spec.tty,
        stdin=spec.stdin,
        stdin_once=spec.stdin_once,
        stop_signal=spec.lifecycle.stop_signal if spec.lifecycle is not None else "",
        labels={
            HASH_LABEL: spec_hash(spec),
            BACKOFF_LABEL: f"{backoff:g}",
            RESOURCES_LABEL: written(spec.resources),
        },
    )


def _devices(pod: Pod, spec: ContainerSpec, made: Prepared) -> list[Device]:
    read_only = {volume.name for volume in pod.spec.volumes if is_read_only(volume)}
    for wanted in spec.volume_devices:
        if wanted.name not in made.volumes:
            raise ActionError("CreateContainerConfigError", f"there is no volume {wanted.name!r}")
    return [Device(made.volumes[d.name], d.device_path, d.name in read_only) for d in spec.volume_devices]


def _mounts(pod: Pod, spec: ContainerSpec, variables: Mapping[str, str], made: Prepared) -> list[Mount]:
    mounts = []
    read_only = {volume.name for volume in pod.spec.volumes if is_read_only(volume)}
    for index, wanted in enumerate(spec.volume_mounts):
        path = made.volumes.get(wanted.name)
        if path is None:
            raise ActionError("CreateContainerConfigError", f"there is no volume {wanted.name!r}")
        part = expand(wanted.sub_path_expr, variables) if wanted.sub_path_expr else wanted.sub_path
        if part:
            try:
                path = made.pin(index, path, part)
            except (VolumeError, OSError) as error:
                text = f'failed to prepare subPath for volumeMount "{wanted.name}" of container "{spec.name}": {error}'
                raise ActionError("CreateContainerConfigError", text) from error
        mounts.append(
            Mount(
                path,
                # Kubernetes takes a relative path as one below the root; Docker refuses it.
                "/" + wanted.mount_path.lstrip("/"),
                wanted.read_only or wanted.name in read_only,
                _propagation(wanted, path),
                recursive=_recursive(wanted, spec, made),
            )
        )
    taken = {mount.container_path for mount in mounts}
    # The pod's own mounts take precedence over the default ones.
    mounts += [Mount(path, target) for target, path in made.files.items() if target not in taken]
    if made.message_file is not None and spec.termination_message_path not in taken:
        mounts.append(Mount(made.message_file, spec.termination_message_path))
    ours = {made.volumes.get(volume.name) for volume in pod.spec.volumes if is_laid_out(volume)}
    try:
        for outer in (mount for mount in mounts if mount.host_path in ours):
            nested.make_mount_points(outer, mounts)
    except VolumeError as error:
        raise ActionError("CreateContainerConfigError", str(error)) from error
    return mounts


def _propagation(wanted: VolumeMount, path: Path) -> str:
    if wanted.mount_propagation == "Bidirectional":
        return "rshared"
    # From a private mount nothing ever comes, and runtimes refuse it: hosts without systemd have such a root.
    return "rslave" if wanted.mount_propagation == "HostToContainer" and propagates(path.resolve()) else "private"


def _recursive(wanted: VolumeMount, spec: ContainerSpec, made: Prepared) -> bool:
    if wanted.recursive_read_only == "Enabled" and not made.recursive_read_only:
        text = f'volumeMount "{wanted.name}" of container "{spec.name}" cannot be read-only recursively: '
        raise ActionError("CreateContainerConfigError", f"{text}the runtime or the kernel of this node is too old")
    return wanted.recursive_read_only in ("Enabled", "IfPossible") and made.recursive_read_only and wanted.read_only
