"""What the agent needs of a container runtime: an interface shaped like the CRI.

Backends: `node.runtime.docker.runtime` (docker-py), `node.runtime.cri.runtime` (containerd, CRI-O) and
`node.runtime.fake.runtime` (in memory, virtual clock).
The runtime is the memory: labels on sandboxes and containers carry the pod's identity, so that an agent that restarts
adopts what runs. Everything but `run_sandbox` and `create_container` is idempotent.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field, replace
from datetime import datetime
from enum import StrEnum
from pathlib import Path
from typing import Protocol, runtime_checkable

# The size of a pod's user namespace.
IDS_PER_POD = 65536
# An image is a tenant's, so what the agent reads of it is bounded.
MAX_IMAGE_CONFIG_BYTES = 1024 * 1024
MAX_IMAGE_FILE_BYTES = 1024 * 1024


class ContainerRuntimeError(Exception):
    """The runtime refused or failed. `reason` goes into the pod's status (`ErrImagePull`, ...).

    `gone` tells that the thing does not exist (any more); `unavailable` that the runtime itself does not answer.
    """

    def __init__(
        self, message: str, *, reason: str = "RuntimeError", gone: bool = False, unavailable: bool = False
    ) -> None:
        super().__init__(message)
        self.reason = reason
        self.gone = gone
        self.unavailable = unavailable


class DeadlineError(ContainerRuntimeError):
    """The call's time is over, or that of something that the runtime waited for."""


class ContainerState(StrEnum):
    """The CRI's states of a container."""

    CREATED = "created"
    RUNNING = "running"
    EXITED = "exited"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class PodIdentity:
    """Which pod something belongs to; kept in labels."""

    namespace: str
    name: str
    uid: str


@dataclass(frozen=True, slots=True)
class SandboxConfig:
    """A pod's shared surroundings: namespaces, host name, cgroup."""

    pod: PodIdentity
    attempt: int = 0
    hostname: str = ""
    host_network: bool = False
    host_pid: bool = False
    host_ipc: bool = False
    share_process_namespace: bool = False
    sysctls: Mapping[str, str] = field(default_factory=dict)
    # `hostUsers: false`: the host's id for root in the pod's user namespace; 0 for none. A backend that cannot make
    # one refuses the pod (CreatePodSandboxError).
    first_host_id: int = 0
    # Whether its containers share a control group, which `ContainerConfig.pod_limits` bounds.
    own_cgroup: bool = False
    # Whether a container of the pod is privileged: a CRI runtime refuses one in a sandbox that is not.
    privileged: bool = False
    # What runs the pod: the handler of its RuntimeClass; empty for the runtime's default.
    runtime_handler: str = ""
    # The pod's bandwidth annotations, which a CRI runtime passes on to its CNI plugins.
    annotations: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Sandbox:
    """A sandbox as the runtime shows it. `ready`: its process runs, so its namespaces exist."""

    id: str
    pod: PodIdentity
    attempt: int
    ready: bool
    created_at: datetime
    # `/proc/PID/ns/net`; None when it is not ready or uses the host's network.
    network_namespace: Path | None = None
    # Set if the runtime's CNI plugin has wired it; the agent then does not.
    address: str = ""


@dataclass(frozen=True, slots=True)
class Mount:
    """A path of the host in a container."""

    host_path: Path
    container_path: str
    read_only: bool = False
    # `private`, `rslave` or `rshared`.
    propagation: str = "private"
    # Whether what is mounted below is read-only as well; only asked for where `RuntimeVersion` says that it can be.
    recursive: bool = False


@dataclass(frozen=True, slots=True)
class Device:
    """A device of the host in a container."""

    host_path: Path
    container_path: str
    read_only: bool = False
    # Letters of `rwm`, where a device plugin names them.
    permissions: str = ""

    @property
    def cgroup_permissions(self) -> str:
        """What the container may do with it."""
        return self.permissions or ("rm" if self.read_only else "rwm")


@dataclass(frozen=True, slots=True)
class ContainerResources:
    """What the kernel enforces; zero is no limit."""

    cpu_shares: int = 0
    cpu_period_us: int = 0
    cpu_quota_us: int = 0
    memory_bytes: int = 0
    oom_score_adj: int = 0


@dataclass(frozen=True, slots=True)
class ProcessLimits:
    """Limits that Kubernetes does not have."""

    # The soft and the hard limit by name, such as `nofile`; -1 is unlimited.
    ulimits: Mapping[str, tuple[int, int]] = field(default_factory=dict)
    # Zero is no limit.
    max_pids: int = 0
    # The processors that the container may use, such as `0-2,5`. Empty is all.
    cpuset: str = ""


@dataclass(frozen=True, slots=True)
class ContainerSecurityContext:
    """The container's user and privileges."""

    # `user` or `user:group`, each an id or a name; empty for the image's user.
    user: str = ""
    supplemental_groups: tuple[int, ...] = ()
    privileged: bool = False
    read_only_root: bool = False
    allow_privilege_escalation: bool = True
    add_capabilities: tuple[str, ...] = ()
    drop_capabilities: tuple[str, ...] = ()
    # Empty for the runtime's default, `unconfined`, or the absolute path of a profile (JSON) on the node.
    seccomp: str = ""
    # The pod says nothing of a profile: CRI runtimes then have a rule of their own, which is none, as in Kubernetes.
    seccomp_unset: bool = False
    # Whether a very high limit on open files, which the container would inherit from its runtime, is lowered.
    caps_open_files: bool = False
    # Empty for the runtime's default, `unconfined`, or the name of a profile that the kernel has loaded.
    apparmor: str = ""
    # `user`, `role`, `type`, `level`, as far as they are set.
    selinux: Mapping[str, str] = field(default_factory=dict)
    # `procMount: Unmasked`: nothing of /proc and /sys is hidden.
    unmasked: bool = False


@dataclass(frozen=True, slots=True)
class ContainerConfig:
    """One attempt of one container of a pod."""

    name: str
    image: str
    attempt: int = 0
    # Replaces the image's entrypoint and command, as Kubernetes' `command` and `args` do; empty: the image's.
    command: tuple[str, ...] = ()
    args: tuple[str, ...] = ()
    working_dir: str = ""
    env: Sequence[tuple[str, str]] = ()
    mounts: Sequence[Mount] = ()
    devices: Sequence[Device] = ()
    limits: ContainerResources = ContainerResources()
    # For all containers of the pod together; set with each, so that none starts without them.
    pod_limits: ContainerResources | None = None
    security: ContainerSecurityContext = ContainerSecurityContext()
    tty: bool = False
    stdin: bool = False
    stdin_once: bool = False
    # Another container of the pod, by id, whose process namespace it joins; the pod's own sharing comes first.
    target: str = ""
    # Signal that ends it; empty for the image's or SIGTERM.
    stop_signal: str = ""
    # Further facts for labels (`kybern.io/hash`: hash of the container's spec, to notice changes).
    labels: Mapping[str, str] = field(default_factory=dict)
    # What to run, if the runtime does not know it by the name in `image`.
    image_id: str = ""
    # From device plugins: annotations for a CRI runtime, and CDI devices (`VENDOR/CLASS=NAME`).
    annotations: Mapping[str, str] = field(default_factory=dict)
    cdi_devices: Sequence[str] = ()
    # That of its sandbox. containerd sets HOSTNAME from what comes with each container.
    hostname: str = ""
    # Only for a runtime whose version says `reads_images`.
    process_limits: ProcessLimits | None = None
    # Likewise: an exec is over when its command exits, even if a child holds its pipes. On Docker it always is.
    closes_exec_pipes: bool = False

    def with_paths(self, mounts: Iterable[Mount], devices: Iterable[Device]) -> ContainerConfig:
        """A copy with more mounts and devices. Of two at one path the first stays: Docker refuses both."""
        all_mounts = {mount.container_path: mount for mount in self.mounts}
        all_devices = {device.container_path: device for device in self.devices}
        for mount in mounts:
            all_mounts.setdefault(mount.container_path, mount)
        for device in devices:
            all_devices.setdefault(device.container_path, device)
        return replace(self, mounts=list(all_mounts.values()), devices=list(all_devices.values()))


@dataclass(frozen=True, slots=True)
class Container:
    """A container as the runtime shows it."""

    id: str
    sandbox_id: str
    pod: PodIdentity
    name: str
    attempt: int
    state: ContainerState
    image: str
    # `sha256:...` of what runs.
    image_id: str
    created_at: datetime
    started_at: datetime | None = None
    finished_at: datetime | None = None
    exit_code: int | None = None
    # `OOMKilled`, `Error`, `Completed`, `ContainerCannotRun`; empty while it runs.
    reason: str = ""
    message: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    # Its log on the node (the newest part of it); None when it has none there.
    log_path: Path | None = None
    # By `docker pause`; CRI does not tell.
    paused: bool = False


@dataclass(frozen=True, slots=True)
class Image:
    """An image on this node. `user` is its default user (`uid` or `name`, with `:group` or not; empty for root)."""

    id: str
    tags: tuple[str, ...]
    # The names by which a registry knows it.
    digests: tuple[str, ...]
    size_bytes: int
    user: str = ""
    # The digest that the tag by which it was found had at its last pull, if that is known. `digests` keeps older ones.
    tag_digest: str = field(default="", compare=False)


@dataclass(frozen=True, slots=True)
class RuntimeEvent:
    """A container or sandbox of the pod has changed."""

    pod: PodIdentity
    # Which one, if the runtime says so, and its new state. A ready sandbox is RUNNING, and None means removed.
    id: str = ""
    state: ContainerState | None = None


@dataclass(frozen=True, slots=True)
class RuntimeVersion:
    """For Node.status.nodeInfo: `docker://20.10.24`; and the cgroup version that the runtime uses (1 or 2)."""

    name: str
    version: str
    cgroup_version: int = 1
    # What not every version can do.
    recursive_read_only: bool = False
    # The control group above those of new containers, as a path or a slice; empty without one, and before `prepare`.
    cgroup_parent: str = ""
    # Whether `ImageReader`, `DockerLike` and `ProcessLimits` work. They need more than the CRI, so CRI-O lacks them.
    reads_images: bool = True


@dataclass(frozen=True, slots=True)
class ExecResult:
    """What a command that ran to its end left."""

    exit_code: int
    output: bytes


@dataclass(frozen=True, slots=True)
class ProcessOptions:
    """How a command differs from its container's main process. What is empty stays as it is there."""

    # The ids of its user and its group.
    user: tuple[int, int] | None = None
    env: Mapping[str, str] = field(default_factory=dict)
    working_dir: str = ""


@dataclass(frozen=True, slots=True)
class LogOptions:
    """Which part of a container's log."""

    follow: bool = False
    timestamps: bool = False
    tail_lines: int | None = None
    since: datetime | None = None
    limit_bytes: int | None = None
    # `stdout` or `stderr`; empty for both.
    stream: str = ""


@dataclass(frozen=True, slots=True)
class Output:
    """Bytes that a process wrote; `stderr` tells on which stream."""

    data: bytes
    stderr: bool = False


@dataclass(frozen=True, slots=True)
class UsageDetails:
    """What dashboards show beyond that, where the kernel tells it."""

    # With what could be reclaimed; anonymous memory; cached files.
    memory_bytes: int = 0
    rss_bytes: int = 0
    cache_bytes: int = 0
    # Scheduling periods with a quota, those in which it was used up, and for how long that held the container back.
    periods: int = 0
    throttled_periods: int = 0
    throttled_nanoseconds: int = 0


@dataclass(frozen=True, slots=True)
class ContainerUsage:
    """What a running container uses."""

    container_id: str
    pod: PodIdentity
    name: str
    cpu_nanoseconds: int
    memory_working_set_bytes: int
    started_at: datetime | None = None
    image: str = ""
    details: UsageDetails | None = None
    # Of the pod's interface: bytes and packets received, bytes and packets sent.
    traffic: tuple[int, int, int, int] | None = None
    # The main process on the host; 0 where the kernel's files do not show the container.
    pid: int = 0


class ProcessStream(Protocol):
    """A process with its streams connected (exec, attach)."""

    def output(self) -> AsyncIterator[Output]:
        """What it writes, until it has ended or detached."""
        ...

    async def write(self, data: bytes) -> None:
        """Bytes for its standard input. They arrive whatever it does with its outputs, unless it has stopped reading.

        Raises:
            ContainerRuntimeError: when they are lost although the process runs.
        """
        ...

    async def close_stdin(self) -> None:
        """End of its standard input."""
        ...

    async def resize(self, width: int, height: int) -> None:
        """The terminal's size, in characters."""
        ...

    async def exit_code(self) -> int:
        """Wait for the end; 128 + signal when a signal ended it."""
        ...

    async def close(self) -> None:
        """Close the connection; an exec'd process gets no more input."""
        ...


@runtime_checkable
class ImageExporter(Protocol):
    """Implemented by runtimes that support image volumes."""

    async def export_image(self, reference: str, directory: Path) -> None:
        """Write the files of an image on this node into a directory. Raises ContainerRuntimeError."""
        ...


class ImageFiles(Protocol):
    """The files of one image. No link leads out of the image. Methods raise ContainerRuntimeError or OSError."""

    async def text(self, path: str) -> str:
        """The whole lines within the first `MAX_IMAGE_FILE_BYTES` of a regular file; empty if there is no such file."""
        ...

    async def folder(self, path: str) -> Path | None:
        """A directory of the node with a folder's files, owners and modes; None if there is no such folder."""
        ...


@runtime_checkable
class ImageReader(Protocol):
    """Implemented by runtimes that can look into an image. Methods raise ContainerRuntimeError."""

    async def image_config(self, image_id: str) -> bytes:
        """An image's OCI configuration as JSON. A result of more than `MAX_IMAGE_CONFIG_BYTES` may be cut short."""
        ...

    def image_files(self, image_id: str, scratch: Path) -> AbstractAsyncContextManager[ImageFiles]:
        """Open an image's files. `scratch` is an empty directory, which the caller removes afterwards."""
        ...


@runtime_checkable
class DockerLike(Protocol):
    """What restarts and hooks as in Docker need beyond the CRI. Methods raise ContainerRuntimeError."""

    async def upper_folder(self, container_id: str) -> Path | None:
        """The upper folder of a container's overlay mount. None if the container is gone, or has no such mount."""
        ...

    async def exec_as(self, container_id: str, command: Sequence[str], options: ProcessOptions) -> ExecResult:
        """Run a command to its end. If the caller cancels that, the command lasts until its container ends."""
        ...


@runtime_checkable
class ImageReceiver(Protocol):
    """Implemented by runtimes that can take images from the agent: pushed ones, and those from mirrors."""

    async def receive_image(self, source: str, name: str) -> Image:
        """Pull `source` from loopback, and keep it as `name`, which has its tag. Raises ContainerRuntimeError."""
        ...


class Runtime(Protocol):
    """Every method raises ContainerRuntimeError."""

    async def version(self) -> RuntimeVersion:
        """Also the health check: raises `unavailable` when the runtime does not answer."""
        ...

    async def prepare(self) -> None:
        """Make sure of what sandboxes need (the pause image, built from a static binary when it cannot be pulled)."""
        ...

    async def sandboxes(self, uid: str = "") -> Sequence[Sandbox]:
        """All sandboxes that this agent made, ready or not; with `uid`, those of that pod."""
        ...

    async def containers(self, uid: str = "") -> Sequence[Container]:
        """All containers of pods that this agent made, in any state; with `uid`, those of that pod."""
        ...

    def events(self) -> AsyncIterator[RuntimeEvent]:
        """Starts and ends of containers and sandboxes.

        Ends with ContainerRuntimeError when the runtime is lost; then subscribe again and look at everything.
        """
        ...

    async def run_sandbox(self, config: SandboxConfig) -> Sandbox:
        """Create and start a sandbox. Its network namespace is empty, unless a CNI plugin wires it."""
        ...

    async def is_sandbox_unfit(self, sandbox_id: str) -> bool:
        """Whether it has an OCI runtime that new sandboxes no longer get, because that runtime has failed its trial."""
        ...

    async def stop_sandbox(self, sandbox_id: str) -> None:
        """End its process (and so its namespaces). Containers in it must have been stopped before."""
        ...

    async def remove_sandbox(self, sandbox_id: str) -> None:
        """Remove it and all its containers."""
        ...

    async def create_container(self, sandbox: Sandbox, config: ContainerConfig) -> str:
        """Make a container in a sandbox's namespaces; returns its id."""
        ...

    async def start_container(self, container_id: str) -> None:
        """Start it."""
        ...

    async def stop_container(self, container_id: str, grace_seconds: float) -> None:
        """Send its stop signal, and SIGKILL when it has not ended after the grace period; returns once it has ended."""
        ...

    async def remove_container(self, container_id: str) -> None:
        """Remove it with its log, running or not."""
        ...

    async def update_container(self, container_id: str, limits: ContainerResources) -> None:
        """Give a running container other limits; processor and memory only, zero again for none."""
        ...

    async def image(self, reference: str) -> Image | None:
        """The image, if it is on this node."""
        ...

    async def image_directory(self) -> Path:
        """A directory on the file system that holds images and the containers' own layers."""
        ...

    async def layer_bytes(self) -> Mapping[str, int]:
        """How much each container has written outside of its mounts, by id. Slow: it may walk through the files."""
        ...

    async def images(self) -> Sequence[Image]:
        """All images on this node."""
        ...

    async def pull_image(self, reference: str, auth: Mapping[str, str] | None = None) -> Image:
        """Get an image from its registry (`auth`: username, password)."""
        ...

    async def remove_image(self, image_id: str) -> None:
        """Remove an image that no container uses."""
        ...

    async def exec_sync(
        self, container_id: str, command: Sequence[str], timeout: float, *, is_hook: bool = False
    ) -> ExecResult:
        """Run a command to its end. With `is_hook`, a script takes no further step when it is killed.

        Raises:
            ContainerRuntimeError: with the reason `Timeout` when that takes too long. The command is killed then, with
                what it has started, even if the caller has been cancelled.
        """
        ...

    async def exec(self, container_id: str, command: Sequence[str], *, tty: bool, stdin: bool) -> ProcessStream:
        """Start a command with its streams connected."""
        ...

    async def attach(self, container_id: str, *, tty: bool, stdin: bool) -> ProcessStream:
        """Connect to the main process's streams."""
        ...

    def logs(self, container_id: str, options: LogOptions) -> AsyncIterator[bytes]:
        """The container's log; with `follow` until it has ended."""
        ...

    async def usage(self) -> Sequence[ContainerUsage]:
        """What all running containers use."""
        ...

    async def close(self) -> None:
        """Close connections; containers keep running."""
        ...
