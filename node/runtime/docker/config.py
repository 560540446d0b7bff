"""Builds requests for the Docker Engine API. Pure."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from kybern.api.helpers.sysctls import DOMAINNAME
from kybern.host import crun
from node.runtime import cdi, trial
from node.runtime.confinement import MASKED_PATHS, READ_ONLY_PATHS, capabilities
from node.runtime.interface import (
    ContainerConfig,
    ContainerResources,
    ContainerSecurityContext,
    Mount,
    PodIdentity,
    Sandbox,
    SandboxConfig,
)
from node.runtime.pause import PAUSE_COMMAND, PAUSE_IMAGE

LABEL = "kybern.io/"
KIND = LABEL + "kind"
POD_UID = LABEL + "pod-uid"
POD_NAME = LABEL + "pod-name"
POD_NAMESPACE = LABEL + "pod-namespace"
CONTAINER = LABEL + "container"
ATTEMPT = LABEL + "attempt"
SANDBOX = LABEL + "sandbox"
IMAGE = LABEL + "image"
SHARES = LABEL + "shares"
KIND_SANDBOX = "sandbox"
KIND_CONTAINER = "container"
KIND_TRIAL = "trial"
OWN_LABELS = frozenset({KIND, POD_UID, POD_NAME, POD_NAMESPACE, CONTAINER, ATTEMPT, SANDBOX, IMAGE, SHARES})

# What a sandbox shares beyond network and IPC; kept in its SHARES label, since its containers must do the same.
HOST_NETWORK = "host-network"
HOST_PID = "host-pid"
HOST_IPC = "host-ipc"
POD_PID = "pod-pid"
POD_CGROUP = "pod-cgroup"
# Entries with a value, as `NAME=VALUE`.
USERS = "users"
HANDLER = "handler"
SHIM = "shim"

# containerd gives one shim to all containers that have the same value here.
_SHIM_GROUP = "io.containerd.runc.v2.group"

# A sandbox goes last when memory is short: its end is the end of every container in it.
SANDBOX_OOM_SCORE = -998

# Bounds a container's log on the node: what is older is dropped.
LOG_CONFIG = {"Type": "json-file", "Config": {"max-size": "10m", "max-file": "3"}}
_NO_LOG = {"Type": "none", "Config": {}}

# The engine refuses a smaller limit, which Kubernetes allows.
MIN_MEMORY = 6 * 2**20

UNCONFINED = "unconfined"

# As under a kubelet, whatever `default-shm-size` in the engine's configuration says.
_SHM_BYTES = 64 * 2**20


def kind_label(pod: PodIdentity, kind: str) -> str:
    """The KIND label of a pod's sandbox or container. The agent lists nothing that belongs to a trial."""
    return KIND_TRIAL if pod == trial.POD else kind


def shares(config: SandboxConfig) -> frozenset[str]:
    """What the SHARES label of a sandbox holds."""
    flags = {
        HOST_NETWORK: config.host_network,
        HOST_PID: config.host_pid,
        HOST_IPC: config.host_ipc,
        POD_PID: config.share_process_namespace and not config.host_pid,
        POD_CGROUP: config.own_cgroup,
        f"{USERS}={config.first_host_id}": bool(config.first_host_id),
        f"{HANDLER}={config.runtime_handler}": config.runtime_handler not in ("", "docker"),
    }
    return frozenset(name for name, enabled in flags.items() if enabled)


def shared_value(shared: frozenset[str], name: str) -> str:
    """The value of an entry of `shares`; empty when there is none."""
    return next((entry.partition("=")[2] for entry in shared if entry.startswith(f"{name}=")), "")


def sandbox_name(config: SandboxConfig) -> str:
    """The engine's name for a sandbox: one per pod and attempt, so that it cannot be made twice."""
    return f"kyb_POD_{_pod(config.pod)}_{config.attempt}"


def container_name(sandbox: Sandbox, config: ContainerConfig) -> str:
    """The engine's name for a container: one per pod, container and attempt of both."""
    return f"kyb_{config.name}_{_pod(sandbox.pod)}_{sandbox.attempt}_{config.attempt}"


def _pod(pod: PodIdentity) -> str:
    return f"{pod.name}_{pod.namespace}_{pod.uid}"


def pod_labels(pod: PodIdentity, attempt: int) -> dict[str, str]:
    """The labels that sandboxes and containers have in common."""
    return {POD_UID: pod.uid, POD_NAME: pod.name, POD_NAMESPACE: pod.namespace, ATTEMPT: str(attempt)}


def sandbox_body(
    config: SandboxConfig, cgroup_parent: str, lowest_oom_score: int, *, annotations: bool = False
) -> dict[str, Any]:
    """The body of POST /containers/create for a sandbox. `annotations`: whether the engine passes those on.

    Two choices make it cheap. `NetworkDisabled` gives it an empty network
    namespace made by runc itself; network mode `none` would have the engine run a copy of its own binary as a hook.
    And no seccomp filter is compiled for a program of ours that makes four system calls, unless the pod's
    containers see its process: they could make their own calls through it.
    """
    shared = shares(config)
    # Another runtime's shim may give the annotation another meaning.
    if annotations and shared_value(shared, HANDLER) in ("", crun.HANDLER):
        shared |= {f"{SHIM}={config.pod.uid}.{config.attempt}"}
    host: dict[str, Any] = {
        "NetworkMode": "host" if HOST_NETWORK in shared else "none",
        "IpcMode": "host" if HOST_IPC in shared else "shareable",
        "PidMode": "host" if HOST_PID in shared else "",
        "UTSMode": "host" if HOST_NETWORK in shared else "",
        "CgroupParent": cgroup_parent,
        "ReadonlyRootfs": True,
        "Init": False,
        "ShmSize": _SHM_BYTES,
        "CapDrop": ["ALL"],
        "SecurityOpt": ["no-new-privileges", *([] if POD_PID in shared else ["seccomp=unconfined"])],
        "OomScoreAdj": max(SANDBOX_OOM_SCORE, lowest_oom_score),
        "LogConfig": _NO_LOG,
        "RestartPolicy": {"Name": "no"},
        **_runtime_options(shared),
    }
    if config.sysctls:
        host["Sysctls"] = dict(config.sysctls)
    kind = kind_label(config.pod, KIND_SANDBOX)
    labels = pod_labels(config.pod, config.attempt) | {KIND: kind, SHARES: ",".join(sorted(shared))}
    return {
        "Image": PAUSE_IMAGE,
        "Entrypoint": [PAUSE_COMMAND],
        # The host's own name is used with its network: the engine refuses both together.
        "Hostname": "" if HOST_NETWORK in shared else config.hostname,
        # Each container has its own UTS namespace, and takes both names from here.
        "Domainname": config.sysctls.get(DOMAINNAME, ""),
        "NetworkDisabled": HOST_NETWORK not in shared,
        "Labels": labels,
        "HostConfig": host,
    }


def _runtime_options(shared: frozenset[str]) -> dict[str, Any]:
    """What runs a sandbox and its containers.

    Containers share a shim only with their sandbox. A shim exits with its last container, and would fail the start of
    one that joins at that moment.
    """
    handler, shim = shared_value(shared, HANDLER), shared_value(shared, SHIM)
    return {**({"Runtime": handler} if handler else {}), **({"Annotations": {_SHIM_GROUP: shim}} if shim else {})}


def trial_body(cgroup_parent: str, oom_score: int) -> dict[str, Any]:
    """A sandbox of no pod, which shows whether the engine can start one with that oom_score_adj."""
    body = sandbox_body(SandboxConfig(PodIdentity("", "", "")), cgroup_parent, oom_score)
    body["Labels"] = {KIND: KIND_TRIAL}
    return body


@dataclass(frozen=True, slots=True)
class Engine:
    """What a container's body depends on beyond the container."""

    cgroup_parent: str = ""
    lowest_oom_score: int = -1000
    # Whether it supports recursive read-only mounts.
    recursive_read_only: bool = False
    masked_paths: Sequence[str] = MASKED_PATHS


def container_body(
    sandbox: Sandbox, shared: frozenset[str], config: ContainerConfig, engine: Engine, seccomp: str = ""
) -> dict[str, Any]:
    """The body of POST /containers/create for a container in a sandbox that shares `shared`.

    `seccomp` is the profile itself where `config.security.seccomp` names a file.
    """
    labels = {
        **{key: value for key, value in config.labels.items() if key not in OWN_LABELS},
        **pod_labels(sandbox.pod, config.attempt),
        KIND: kind_label(sandbox.pod, KIND_CONTAINER),
        CONTAINER: config.name,
        SANDBOX: sandbox.id,
        IMAGE: config.image,
    }
    body: dict[str, Any] = {
        "Image": config.image_id or config.image,
        "Env": [f"{name}={value}" for name, value in config.env],
        "WorkingDir": config.working_dir,
        "User": config.security.user,
        "Labels": labels,
        "Tty": config.tty,
        "OpenStdin": config.stdin,
        "StdinOnce": config.stdin and config.stdin_once,
        # Health is the agent's business; the image's own check would run beside its probes.
        "Healthcheck": {"Test": ["NONE"]},
        "HostConfig": _host_config(sandbox, shared, config, engine, seccomp),
    }
    if config.command:
        body["Entrypoint"] = list(config.command)
    if config.args:
        body["Cmd"] = list(config.args)
    if config.stop_signal:
        body["StopSignal"] = config.stop_signal
    return body


def _host_config(
    sandbox: Sandbox, shared: frozenset[str], config: ContainerConfig, engine: Engine, seccomp: str
) -> dict[str, Any]:
    limits, security = config.limits, config.security
    joined = f"container:{sandbox.id}"
    target = f"container:{config.target}" if config.target else ""
    pid_mode = "host" if HOST_PID in shared else joined if POD_PID in shared else target
    added, dropped = capabilities(security)
    host: dict[str, Any] = {
        "NetworkMode": "host" if HOST_NETWORK in shared else joined,
        "IpcMode": "host" if HOST_IPC in shared else joined,
        "PidMode": pid_mode,
        "UTSMode": "host" if HOST_NETWORK in shared else "",
        "CgroupParent": engine.cgroup_parent,
        "Mounts": [_mount(mount, engine.recursive_read_only) for mount in config.mounts],
        "Privileged": security.privileged,
        "ReadonlyRootfs": security.read_only_root,
        "CapAdd": added,
        "CapDrop": dropped,
        # The container's own program is process 1, whatever `init` in the engine's configuration says.
        "Init": False,
        "GroupAdd": [str(group) for group in security.supplemental_groups],
        "SecurityOpt": _security_options(security, seccomp),
        "OomScoreAdj": max(limits.oom_score_adj, engine.lowest_oom_score),
        "LogConfig": LOG_CONFIG,
        "RestartPolicy": {"Name": "no"},
        **_runtime_options(shared),
    }
    if config.devices:
        host["Devices"] = [
            {
                "PathOnHost": str(device.host_path),
                "PathInContainer": device.container_path,
                "CgroupPermissions": device.cgroup_permissions,
            }
            for device in config.devices
        ]
    if (process := config.process_limits) is not None:
        host["Ulimits"] = [{"Name": name, "Soft": soft, "Hard": hard} for name, (soft, hard) in process.ulimits.items()]
        host["PidsLimit"] = process.max_pids
        host |= {"CpusetCpus": process.cpuset} if process.cpuset else {}
    if cdi_devices := cdi.requested(config):
        host["DeviceRequests"] = [{"Driver": "cdi", "DeviceIDs": cdi_devices}]
    if security.privileged:
        # As on containerd. The engine would give it a namespace of its own on cgroup v2.
        host["CgroupnsMode"] = "host"
    elif security.unmasked:
        host |= {"MaskedPaths": [], "ReadonlyPaths": []}
    else:
        host |= {"MaskedPaths": list(engine.masked_paths), "ReadonlyPaths": list(READ_ONLY_PATHS)}
    amounts = {
        "CpuShares": limits.cpu_shares,
        "CpuPeriod": limits.cpu_period_us if limits.cpu_quota_us else 0,
        "CpuQuota": limits.cpu_quota_us,
        "Memory": _memory(limits),
        # The same as Memory: no swap on top of it.
        "MemorySwap": _memory(limits),
    }
    return host | {name: amount for name, amount in amounts.items() if amount}


def _mount(mount: Mount, recursive: bool) -> dict[str, Any]:
    # The default is rprivate, except for paths that contain the engine's root, which require rslave.
    options: dict[str, Any] = {} if mount.propagation == "private" else {"Propagation": mount.propagation}
    if mount.read_only and recursive:
        # Newer engines default to recursive read-only mounts; Kubernetes makes that opt-in.
        options["ReadOnlyForceRecursive" if mount.recursive else "ReadOnlyNonRecursive"] = True
    bind = {
        "Type": "bind",
        "Source": str(mount.host_path),
        "Target": mount.container_path,
        "ReadOnly": mount.read_only,
        # The engine's own default, rprivate, is what `private` means to people.
    }
    return bind | {"BindOptions": options} if options else bind


def _security_options(security: ContainerSecurityContext, seccomp: str) -> list[str]:
    options = []
    if not security.allow_privilege_escalation and not security.privileged:
        options.append("no-new-privileges")
    # A privileged container has no filter in Kubernetes; newer engines would apply the one that it names.
    if security.seccomp and not security.privileged:
        options.append(f"seccomp={security.seccomp if security.seccomp == UNCONFINED else seccomp}")
    if security.apparmor:
        options.append(f"apparmor={security.apparmor}")
    return options + [f"label={name}:{value}" for name, value in security.selinux.items()]


def stop_seconds(grace_seconds: float) -> int:
    """The engine counts a grace period in whole seconds; none is cut short."""
    return max(0, math.ceil(grace_seconds))


def label_filter(kind: str, **more: str) -> Mapping[str, list[str]]:
    """The engine's filter for one kind of our containers; `more` names further labels without their prefix."""
    return {"label": [f"{KIND}={kind}", *(f"{LABEL}{name}={value}" for name, value in more.items())]}


def update_arguments(limits: ContainerResources) -> dict[str, Any]:
    """The arguments of docker-py's `update_container`. What is zero there stays as it was.

    So no CPU limit is -1. Docker refuses that value for memory, but a resize never takes a limit away.
    """
    return {
        "cpu_shares": limits.cpu_shares,
        "cpu_period": limits.cpu_period_us or 100_000,
        "cpu_quota": limits.cpu_quota_us or -1,
        "mem_limit": _memory(limits),
        "memswap_limit": _memory(limits),
    }


def _memory(limits: ContainerResources) -> int:
    return max(limits.memory_bytes, MIN_MEMORY) if limits.memory_bytes else 0
