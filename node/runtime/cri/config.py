"""Builds CRI requests. Pure."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from pathlib import Path

import msgspec

from kybern.pb.cri import runtime_pb2 as pb
from node.runtime.confinement import MASKED_PATHS, READ_ONLY_PATHS, capabilities
from node.runtime.docker.config import (
    HOST_IPC,
    HOST_NETWORK,
    HOST_PID,
    IMAGE,
    KIND,
    KIND_CONTAINER,
    KIND_SANDBOX,
    POD_PID,
    SHARES,
    USERS,
    kind_label,
    shared_value,
    shares,
)
from node.runtime.interface import (
    IDS_PER_POD,
    ContainerConfig,
    ContainerResources,
    ContainerSecurityContext,
    Mount,
    PodIdentity,
    Sandbox,
    SandboxConfig,
)
from node.runtime.logs.paths import log_path, pod_logs
from node.runtime.references import normalize

# What crictl and log collectors go by.
POD_NAME = "io.kubernetes.pod.name"
POD_NAMESPACE = "io.kubernetes.pod.namespace"
POD_UID = "io.kubernetes.pod.uid"
CONTAINER = "io.kubernetes.container.name"
# Records stdinOnce, which the runtime does not report.
STDIN_ONCE = "kybern.io/stdin-once"
# The pod's own stop signal; runtimes from before 2025 know only that of the image.
STOP_SIGNAL = "kybern.io/stop-signal"
# Holds the `ProcessLimits` until the start, which another agent may carry out.
PROCESS_LIMITS = "kybern.io/process-limits"
CLOSES_EXEC_PIPES = "kybern.io/closes-exec-pipes"
OWN_LABELS = frozenset(
    {
        KIND,
        CLOSES_EXEC_PIPES,
        STDIN_ONCE,
        PROCESS_LIMITS,
        STOP_SIGNAL,
        SHARES,
        IMAGE,
        POD_NAME,
        POD_NAMESPACE,
        POD_UID,
        CONTAINER,
    }
)

_PROPAGATION = {
    "private": pb.PROPAGATION_PRIVATE,
    "rslave": pb.PROPAGATION_HOST_TO_CONTAINER,
    "rshared": pb.PROPAGATION_BIDIRECTIONAL,
}
_UNCONFINED = "unconfined"


def sandbox_config(config: SandboxConfig, cgroup_parent: str, logs: Path) -> pb.PodSandboxConfig:
    """A sandbox as RunPodSandbox wants it."""
    shared = shares(config)
    message = _sandbox(config.pod, config.attempt, shared, cgroup_parent, logs)
    message.linux.security_context.privileged = config.privileged
    # The host's own name is used with its network.
    message.hostname = "" if config.host_network else config.hostname
    message.annotations.update(config.annotations)
    message.linux.sysctls.update(config.sysctls)
    return message


def existing_sandbox_config(
    sandbox: Sandbox, shared: frozenset[str], config: ContainerConfig, cgroup_parent: str, logs: Path
) -> pb.PodSandboxConfig:
    """What a sandbox was made with, as far as a container needs it: containerd reads this, not its own record."""
    message = _sandbox(sandbox.pod, sandbox.attempt, shared, cgroup_parent, logs)
    message.hostname = "" if HOST_NETWORK in shared else config.hostname
    message.linux.security_context.privileged = config.security.privileged
    return message


def _sandbox(
    pod: PodIdentity, attempt: int, shared: frozenset[str], cgroup_parent: str, logs: Path
) -> pb.PodSandboxConfig:
    # A filter slows the start. It is needed only where containers see the pause process, and could act through it.
    security = pb.LinuxSandboxSecurityContext(
        namespace_options=namespaces(shared),
        readonly_rootfs=True,
        seccomp=_profile("" if POD_PID in shared else _UNCONFINED),
    )
    return pb.PodSandboxConfig(
        metadata=pb.PodSandboxMetadata(name=pod.name, uid=pod.uid, namespace=pod.namespace, attempt=attempt),
        log_directory=str(pod_logs(logs, pod)),
        labels={**pod_labels(pod), KIND: kind_label(pod, KIND_SANDBOX), SHARES: ",".join(sorted(shared))},
        linux=pb.LinuxPodSandboxConfig(cgroup_parent=cgroup_parent, security_context=security),
    )


def namespaces(shared: frozenset[str], target: str = "") -> pb.NamespaceOption:
    """Whose namespaces containers use in a sandbox that shares `shared`; `target` as in `ContainerConfig`."""
    joins = bool(target) and not {HOST_PID, POD_PID} & shared
    ids = _id_mappings(shared)
    return pb.NamespaceOption(
        network=pb.NODE if HOST_NETWORK in shared else pb.POD,
        ipc=pb.NODE if HOST_IPC in shared else pb.POD,
        pid=pb.NODE if HOST_PID in shared else pb.POD if POD_PID in shared else pb.TARGET if joins else pb.CONTAINER,
        target_id=target if joins else "",
        userns_options=pb.UserNamespace(mode=pb.POD, uids=ids, gids=ids) if ids else None,
    )


def _id_mappings(shared: frozenset[str]) -> list[pb.IDMapping]:
    first = shared_value(shared, USERS)
    return [pb.IDMapping(host_id=int(first), container_id=0, length=IDS_PER_POD)] if first else []


def pod_labels(pod: PodIdentity) -> dict[str, str]:
    """The labels that sandboxes and containers have in common."""
    return {POD_NAME: pod.name, POD_NAMESPACE: pod.namespace, POD_UID: pod.uid}


def container_config(
    sandbox: Sandbox, shared: frozenset[str], config: ContainerConfig, masked: Sequence[str] = MASKED_PATHS
) -> pb.ContainerConfig:
    """A container as CreateContainer wants it.

    Raises:
        ContainerRuntimeError: with reason `InvalidImageName`.
    """
    labels = {
        **{key: value for key, value in config.labels.items() if key not in OWN_LABELS},
        **pod_labels(sandbox.pod),
        KIND: kind_label(sandbox.pod, KIND_CONTAINER),
        CONTAINER: config.name,
        IMAGE: config.image,
    }
    if config.stdin and config.stdin_once:
        labels[STDIN_ONCE] = "true"
    if config.stop_signal:
        labels[STOP_SIGNAL] = config.stop_signal
    if config.closes_exec_pipes:
        labels[CLOSES_EXEC_PIPES] = "true"
    if config.process_limits is not None:
        labels[PROCESS_LIMITS] = msgspec.json.encode(config.process_limits).decode()
    return pb.ContainerConfig(
        metadata=pb.ContainerMetadata(name=config.name, attempt=config.attempt),
        image=pb.ImageSpec(image=normalize(config.image_id or config.image), user_specified_image=config.image),
        command=config.command,
        args=config.args,
        working_dir=config.working_dir,
        envs=[pb.KeyValue(key=name, value=value.encode()) for name, value in config.env],
        mounts=[_mount(mount, _id_mappings(shared)) for mount in config.mounts],
        devices=[
            pb.Device(
                host_path=str(device.host_path),
                container_path=device.container_path,
                permissions=device.cgroup_permissions,
            )
            for device in config.devices
        ],
        CDI_devices=[pb.CDIDevice(name=name) for name in config.cdi_devices],
        labels=labels,
        annotations=config.annotations,
        log_path=log_path(config.name, config.attempt),
        stdin=config.stdin,
        stdin_once=config.stdin and config.stdin_once,
        tty=config.tty,
        linux=pb.LinuxContainerConfig(
            resources=resources(config.limits),
            security_context=security_context(config.security, namespaces(shared, config.target), masked),
        ),
    )


def resources(limits: ContainerResources) -> pb.LinuxContainerResources:
    """Limits of a new container."""
    return pb.LinuxContainerResources(
        cpu_shares=limits.cpu_shares,
        cpu_period=limits.cpu_period_us if limits.cpu_quota_us else 0,
        cpu_quota=limits.cpu_quota_us,
        memory_limit_in_bytes=limits.memory_bytes,
        oom_score_adj=limits.oom_score_adj,
    )


def update_resources(limits: ContainerResources) -> pb.LinuxContainerResources:
    """Limits for a container that runs. What is zero there stays as it was, so `no limit` is -1."""
    return pb.LinuxContainerResources(
        cpu_shares=limits.cpu_shares,
        cpu_period=limits.cpu_period_us or 100_000,
        cpu_quota=limits.cpu_quota_us or -1,
        memory_limit_in_bytes=limits.memory_bytes or -1,
    )


def security_context(
    security: ContainerSecurityContext, namespaces: pb.NamespaceOption, masked: Sequence[str] = MASKED_PATHS
) -> pb.LinuxContainerSecurityContext:
    """A container's user and privileges."""
    user, _, group = security.user.partition(":")
    added, dropped = capabilities(security)
    context = pb.LinuxContainerSecurityContext(
        capabilities=pb.Capability(add_capabilities=added, drop_capabilities=dropped),
        privileged=security.privileged,
        namespace_options=namespaces,
        readonly_rootfs=security.read_only_root,
        supplemental_groups=security.supplemental_groups,
        no_new_privs=not security.allow_privilege_escalation and not security.privileged,
    )
    if group and not group.isdecimal():
        # The CRI has no field for a group's name, and runtimes read this one as they read an image's USER.
        context.run_as_username = security.user
    elif user.isdecimal():
        context.run_as_user.value = int(user)
    elif user:
        context.run_as_username = user
    if group.isdecimal():
        context.run_as_group.value = int(group)
    if not security.privileged:
        _confine(context, security)
    if security.selinux:
        context.selinux_options.CopyFrom(pb.SELinuxOption(**security.selinux))
    if not security.unmasked and not security.privileged:
        context.masked_paths.extend(masked)
        context.readonly_paths.extend(READ_ONLY_PATHS)
    return context


def _confine(context: pb.LinuxContainerSecurityContext, security: ContainerSecurityContext) -> None:
    if not security.seccomp_unset:
        context.seccomp.CopyFrom(_profile(security.seccomp))
    # Set only when the pod names a profile: without AppArmor, runtimes refuse even their own default.
    if security.apparmor:
        context.apparmor.CopyFrom(_profile(security.apparmor))
        # containerd 1.6 and runtimes of its age read only this field.
        unconfined = security.apparmor == _UNCONFINED
        context.apparmor_profile = _UNCONFINED if unconfined else f"localhost/{security.apparmor}"


def _profile(name: str) -> pb.SecurityProfile:
    if name == _UNCONFINED:
        return pb.SecurityProfile(profile_type=pb.SecurityProfile.Unconfined)
    if name:
        return pb.SecurityProfile(profile_type=pb.SecurityProfile.Localhost, localhost_ref=name)
    return pb.SecurityProfile(profile_type=pb.SecurityProfile.RuntimeDefault)


def _mount(mount: Mount, ids: list[pb.IDMapping]) -> pb.Mount:
    return pb.Mount(
        host_path=str(mount.host_path),
        container_path=mount.container_path,
        readonly=mount.read_only,
        propagation=_PROPAGATION[mount.propagation],
        recursive_read_only=mount.read_only and mount.recursive,
        selinux_relabel=False,
        uidMappings=ids,
        gidMappings=ids,
    )


def whole_seconds(seconds: float) -> int:
    """The CRI counts in whole seconds; no grace period is cut short."""
    return max(0, math.ceil(seconds))


def labels_filter(kind: str, uid: str = "") -> Mapping[str, str]:
    """Chooses sandboxes or containers of ours, with `uid` those of one pod: a kubelet may use the same runtime."""
    return {KIND: kind, POD_UID: uid} if uid else {KIND: kind}
