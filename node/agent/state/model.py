"""The inputs and outputs of the pod state machine."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, TypeAlias

from kybern.api.types import Container as ContainerSpec
from kybern.api.types import Pod
from kybern.api.types.pods import ResourceRequirements
from node.runtime.interface import Container, ContainerState, Sandbox

# Labels of containers beyond the pod's identity.
HASH_LABEL = "kybern.io/hash"
# Seconds that the next attempt waits for after this one has ended: the back-off survives restarts of the agent.
BACKOFF_LABEL = "kybern.io/backoff"
# How often all containers of the pod had been restarted together (`RestartAllContainers`) when this one was made.
ROUND_LABEL = "kybern.io/round"
# The last attempt that a command has started: 0, or one that `kybern compose restart` has asked for.
COMMANDED_LABEL = "kybern.io/commanded"
# How many attempts before this one do not count towards a limit of restarts: a command or a reboot has ended them.
EXCUSED_LABEL = "kybern.io/excused"
# Added to what is seen of a container that the agent itself has stopped so that it starts again: why it did.
STOPPED_LABEL = "kybern.io/stopped"
# The pod wants another one: it starts whatever the restart policy says.
STOPPED_FOR_CHANGE = "changed"
# Likewise, because `kybern compose restart` has asked for it.
STOPPED_ON_REQUEST = "requested"
# Something was wrong with it or around it: it did not succeed, whatever its exit code.
STOPPED_FOR_FAILURE = "trouble"

# What a container was made with of processor and memory (`node.agent.state.resize`).
RESOURCES_LABEL = "kybern.io/resources"

# REPOSITORY@DIGEST of the image that a container was made from; empty if that came from no registry.
IMAGE_REF_LABEL = "kybern.io/image-ref"

# Ten years. The API takes grace periods that overflow Python's and the runtimes' time arithmetic.
MAX_GRACE_SECONDS = 10 * 365 * 86400

# The priority of the classes system-cluster-critical and system-node-critical begins here.
SYSTEM_CRITICAL_PRIORITY = 2_000_000_000


@dataclass(frozen=True, slots=True)
class ActionFailure:
    """A failed action and when to retry it. `reason` goes into the pod's status."""

    reason: str
    message: str
    at: datetime
    retry_at: datetime
    count: int = 1

    def is_due(self, now: datetime) -> bool:
        """Whether to try again. A failure in the future means that the clock was set back."""
        return not self.at <= now < self.retry_at


@dataclass(frozen=True, slots=True)
class ProbeState:
    """What the probes of one running container say. Without a probe of a kind its answer is yes."""

    started: bool = True
    ready: bool = True
    # Why it must be restarted: which probe failed, and how; empty while it is alive.
    failed: str = ""
    # Grace period of the probe that failed, where it has one of its own.
    grace_seconds: int | None = None


@dataclass(frozen=True, slots=True)
class Eviction:
    """Why the node evicts a pod, and the grace period that it gets."""

    reason: str
    message: str
    grace_seconds: float
    # False when the pod has exceeded a limit of its own. Jobs that ignore disruptions would retry it for ever.
    disruption: bool = True


@dataclass(frozen=True, slots=True)
class NodeAllocation:
    """The node's allocatable resources and what the other pods use, in millicores and bytes."""

    whole: Mapping[str, int]
    used: Mapping[str, int]
    # What the eviction thresholds take from the allocatable resources.
    eviction_margin: Mapping[str, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class PodFacts:
    """Everything that a decision about a pod depends on."""

    pod: Pod
    now: datetime
    sandboxes: tuple[Sandbox, ...] = ()
    containers: tuple[Container, ...] = ()
    # Exited containers that only the pod's status still records (`node.agent.status.recovery`).
    forgotten: tuple[Container, ...] = ()
    # The container whose end last restarted all containers (the rule `RestartAllContainers`).
    restarted_by: Container | None = None
    # The pod's address; empty while its network is not attached.
    address: str = ""
    # All addresses of a dual-stack pod, the primary one first.
    addresses: tuple[str, ...] = ()
    host_ip: str = ""
    runtime_name: str = "docker"
    # Whether the runtime has recursive read-only mounts.
    recursive_read_only: bool = False
    # Whether the pod only asks for the facts about its images, and so needs no sandbox.
    only_inspects: bool = False
    # Whether the last read of the runtime has failed, so that sandboxes and containers may have ended since.
    is_outdated: bool = False
    # Whether the object no longer exists in the API.
    gone: bool = False
    volumes_ready: bool = False
    # Keys of the actions in progress.
    busy: frozenset[str] = frozenset()
    # Ids of the containers whose postStart hook has not succeeded yet.
    post_start_pending: frozenset[str] = frozenset()
    probes: Mapping[str, ProbeState] = field(default_factory=dict)
    # Failures by the key of the action.
    failures: Mapping[str, ActionFailure] = field(default_factory=dict)
    # Termination messages by container id.
    messages: Mapping[str, str] = field(default_factory=dict)
    # By container id, what was given to it after its start; before that the pod's status tells it.
    resized: Mapping[str, ResourceRequirements] = field(default_factory=dict)
    # What the node has, and what its other pods take of that. Only a resize needs it, so it is None otherwise.
    room: NodeAllocation | None = None
    # Whether nothing of the pod is left on the node but containers in the runtime.
    torn_down: bool = False
    # Ids of the sandboxes that hold nothing any more that another pod could need.
    released_sandboxes: frozenset[str] = frozenset()
    # Ids of the sandboxes that must be replaced although they run.
    unfit_sandboxes: frozenset[str] = frozenset()
    # Set when the pod has to go for the node's sake.
    eviction: Eviction | None = None
    # During host shutdown, the seconds that containers get to stop. They restart after the reboot.
    closing: float | None = None
    # Since when the pod ends with this grace period; None while it does not.
    ending_since: datetime | None = None
    ending_grace: float = 0.0
    # When the pod started, going by the monotonic clock, which nobody sets back.
    active_since: datetime | None = None
    # What has been derived from these facts. Without it a decision is cubic in the number of containers.
    cache: dict[str, Any] = field(default_factory=dict, init=False, repr=False, compare=False)

    @property
    def last_sandbox(self) -> Sandbox | None:
        """The sandbox that the pod runs or ran in."""
        return max(self.sandboxes, key=lambda s: s.attempt, default=None)

    @property
    def sandbox(self) -> Sandbox | None:
        """The sandbox that the pod runs in; None when it must have a new one."""
        last = self.last_sandbox
        return last if last is not None and last.ready and last.id not in self.unfit_sandboxes else None

    def current(self, name: str) -> Container | None:
        """The newest attempt of a container in the last sandbox."""
        sandbox = self.last_sandbox
        if sandbox is None:
            return None
        return newest(c for c in self.attempts(name) if c.sandbox_id == sandbox.id and not self.superseded(c))

    def superseded(self, container: Container) -> bool:
        """Whether an attempt is from before the last restart of all containers."""
        by = self.restarted_by
        if by is None or any(c.name == container.name for c in self.pod.spec.ephemeral_containers):
            return False
        if (own := round_of(container)) is not None and (last := round_of(by)) is not None:
            return own <= last
        # Stored (0.2.0): its containers are ordered by time, like those known only from the status.
        # A clock that is set back confuses this.
        return container.created_at <= (by.finished_at or by.created_at)

    def latest(self, name: str) -> Container | None:
        """The newest attempt of a container in any sandbox."""
        return newest(self.attempts(name))

    def attempts(self, name: str) -> Sequence[Container]:
        """All attempts of a container, also a forgotten one."""
        if "attempts" not in self.cache:
            self.cache["attempts"] = index = defaultdict(list)
            for container in (*self.containers, *self.forgotten):
                index[container.name].append(container)
        attempts: Sequence[Container] = self.cache["attempts"][name]
        return attempts


@dataclass(frozen=True, slots=True)
class RunSandbox:
    """Make the pod's sandbox and attach its network."""

    attempt: int

    @property
    def key(self) -> str:
        """Actions with the same key never run concurrently."""
        return SANDBOX


@dataclass(frozen=True, slots=True)
class AttachNetwork:
    """Give an existing sandbox its network."""

    sandbox: Sandbox

    @property
    def key(self) -> str:
        """Actions with the same key never run concurrently."""
        return SANDBOX


@dataclass(frozen=True, slots=True)
class SetUpVolumes:
    """Make the pod's volumes."""

    @property
    def key(self) -> str:
        """Actions with the same key never run concurrently."""
        return VOLUMES


@dataclass(frozen=True, slots=True)
class StartContainer:
    """Pull the image, make one attempt of a container and start it. `backoff`: what BACKOFF_LABEL says."""

    sandbox: Sandbox
    spec: ContainerSpec
    attempt: int
    backoff: float
    # For ROUND_LABEL.
    round: int = 0
    # For COMMANDED_LABEL.
    commanded: int = 0
    # For EXCUSED_LABEL.
    excused: int = 0

    @property
    def key(self) -> str:
        """Actions with the same key never run concurrently."""
        return container_key(self.spec.name)


@dataclass(frozen=True, slots=True)
class InspectImage:
    """Pull the image of a container that asks for `inspectOnly`, and report the facts about it."""

    spec: ContainerSpec

    @property
    def key(self) -> str:
        """Actions with the same key never run concurrently."""
        return container_key(self.spec.name)


@dataclass(frozen=True, slots=True)
class ResumeContainer:
    """Start a container that was made and not started."""

    container: Container
    spec: ContainerSpec

    @property
    def key(self) -> str:
        """Actions with the same key never run concurrently."""
        return container_key(self.container.name)


@dataclass(frozen=True, slots=True)
class RunPostStartHook:
    """Run the postStart hook of a running container again: the agent that began it did not see its end."""

    container: Container
    spec: ContainerSpec

    @property
    def key(self) -> str:
        """Actions with the same key never run concurrently."""
        return container_key(self.container.name)


@dataclass(frozen=True, slots=True)
class StopContainer:
    """Run the preStop hook and stop a container, all within the grace period. `message` is for the event."""

    container: Container
    spec: ContainerSpec | None
    grace_seconds: float
    message: str
    # The value for STOPPED_LABEL if it will be restarted; empty otherwise.
    again: str = ""

    @property
    def key(self) -> str:
        """Actions with the same key never run concurrently."""
        return f"stop/{self.container.id}"


@dataclass(frozen=True, slots=True)
class ResizeContainer:
    """Apply new CPU and memory limits to a running container."""

    container: Container
    spec: ContainerSpec

    @property
    def key(self) -> str:
        """Actions with the same key never run concurrently."""
        return f"resize/{self.container.id}"


@dataclass(frozen=True, slots=True)
class StopSandbox:
    """Detach the network and end a sandbox."""

    sandbox: Sandbox

    @property
    def key(self) -> str:
        """Actions with the same key never run concurrently."""
        return f"sandbox/{self.sandbox.id}"


@dataclass(frozen=True, slots=True)
class ReleaseSandbox:
    """Take from a deleted pod's sandbox what other pods may need: its address, and with `stop` all that it holds."""

    sandbox: Sandbox
    stop: bool

    @property
    def key(self) -> str:
        """Actions with the same key never run concurrently."""
        return f"sandbox/{self.sandbox.id}"


@dataclass(frozen=True, slots=True)
class RemoveSandbox:
    """Remove a sandbox with its containers."""

    sandbox: Sandbox
    # Whether it has been released, so that nobody waits for its removal.
    deferred: bool = False

    @property
    def key(self) -> str:
        """Actions with the same key never run concurrently."""
        return f"sandbox/{self.sandbox.id}"


@dataclass(frozen=True, slots=True)
class RemoveContainer:
    """Remove a container."""

    container: Container

    @property
    def key(self) -> str:
        """Actions with the same key never run concurrently."""
        return f"remove/{self.container.id}"


@dataclass(frozen=True, slots=True)
class TearDown:
    """Remove what the pod has on the node outside the runtime: volumes, files."""

    @property
    def key(self) -> str:
        """Actions with the same key never run concurrently."""
        return VOLUMES


Action: TypeAlias = (
    RunSandbox
    | AttachNetwork
    | SetUpVolumes
    | StartContainer
    | InspectImage
    | ResumeContainer
    | RunPostStartHook
    | StopContainer
    | ResizeContainer
    | StopSandbox
    | ReleaseSandbox
    | RemoveSandbox
    | RemoveContainer
    | TearDown
)

# The reasons in the status of a pod that the node has ended.
EVICTED = "Evicted"
SHUT_DOWN = "Terminated"

SANDBOX = "sandbox"
VOLUMES = "volumes"
# Teardown has its own back-off, so that failed mounts do not delay termination.
TEAR_DOWN = "volumes/down"


@dataclass(frozen=True, slots=True)
class PodActions:
    """What to do now. The actions may run concurrently; repeating one that is in progress has no effect."""

    actions: tuple[Action, ...]
    # Pod.status as it should be now, or None when there is nothing better to say than what was said.
    status: dict[str, Any] | None
    # When to decide again though nothing has changed.
    wake_at: datetime | None = None
    # Whether the pod is terminating, so that starts may be cancelled.
    ending: bool = False
    # And in how many seconds, from when that was decided.
    grace_seconds: float = 0.0
    # Whether its containers have ended and its address and volumes are free, so that its object may go.
    released: bool = False
    # Whether nothing of the pod is left on the node.
    ended: bool = False


def failure_key(action: Action) -> str:
    """Under which key the failures of an action are remembered."""
    return TEAR_DOWN if isinstance(action, TearDown) else action.key


def container_key(name: str) -> str:
    """The key under which a container is started."""
    return f"container/{name}"


def round_of(container: Container) -> int | None:
    """What its ROUND_LABEL says."""
    text = container.labels.get(ROUND_LABEL, "")
    return int(text) if text.isdecimal() else None


def commanded_attempt(container: Container) -> int:
    """What its COMMANDED_LABEL says."""
    return _count(container, COMMANDED_LABEL)


def excused_attempts(container: Container) -> int:
    """What its EXCUSED_LABEL says."""
    return _count(container, EXCUSED_LABEL)


def _count(container: Container, label: str) -> int:
    text = container.labels.get(label, "")
    return int(text) if text.isdecimal() and len(text) < 10 else 0


def is_wanted_again(container: Container) -> bool:
    """Whether its next attempt starts at once, whatever the restart policy says."""
    return container.labels.get(STOPPED_LABEL) in (STOPPED_FOR_CHANGE, STOPPED_ON_REQUEST)


def newest(containers: Any) -> Container | None:
    """The one with the highest attempt, and of those the youngest."""
    return max(containers, key=lambda c: (c.attempt, c.created_at), default=None)


def is_live(container: Container) -> bool:
    """Whether processes of it may run."""
    return container.state in (ContainerState.RUNNING, ContainerState.UNKNOWN)


def is_sidecar(spec: ContainerSpec) -> bool:
    """Whether an init container keeps running alongside the others."""
    return spec.restart_policy == "Always"


def spec_of(pod: Pod, name: str) -> ContainerSpec | None:
    """The container of that name."""
    every = (*pod.spec.init_containers, *pod.spec.containers, *pod.spec.ephemeral_containers)
    return next((c for c in every if c.name == name), None)
