"""The pod state machine: derives actions and status from the desired and the observed state.

It is pure and runs again after every change, so it returns only the next steps. It may repeat an action that is in
progress; `PodFacts.busy` lists those.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from kybern.api.records.compose import restart_requests
from kybern.api.types import Container as ContainerSpec
from node.agent.state.finishing import confirmed_at, stays_ended
from node.agent.state.model import (
    EVICTED,
    SANDBOX,
    STOPPED_FOR_CHANGE,
    STOPPED_FOR_FAILURE,
    STOPPED_LABEL,
    STOPPED_ON_REQUEST,
    VOLUMES,
    Action,
    AttachNetwork,
    InspectImage,
    PodActions,
    PodFacts,
    ReleaseSandbox,
    RemoveContainer,
    RemoveSandbox,
    ResumeContainer,
    RunPostStartHook,
    RunSandbox,
    SetUpVolumes,
    StartContainer,
    StopContainer,
    StopSandbox,
    TearDown,
    commanded_attempt,
    container_key,
    excused_attempts,
    failure_key,
    is_live,
    is_sidecar,
    spec_of,
)
from node.agent.state.progress import effective_attempt, init_done, started, terminal_phase
from node.agent.state.resize import allocated, next_step, resize_of
from node.agent.state.restarts import (
    backs_off,
    current_round,
    has_changed,
    next_backoff,
    restart_at,
    should_restart,
    succeeded,
    with_restart_of_all,
)
from node.agent.status.container import PULL_ERROR_DISPLAY_SECONDS
from node.agent.status.pod import Termination, build_status
from node.agent.status.recovery import recover_containers
from node.agent.views import replaced
from node.runtime.interface import Container, ContainerState, Sandbox

# Short, because the pod's object is gone and its replacement may already be running.
ORPHAN_GRACE = 2.0
# What those get that end last, when the others have used up the pod's grace period.
MIN_GRACE = 2.0
_RESIZE_RETRY_INTERVAL = 10.0
# The annotations of a pod to which a plugin such as Multus gives further interfaces.
_FURTHER_NETWORKS = "k8s.v1.cni.cncf.io/"


def decide(facts: PodFacts) -> PodActions:
    """The pod's next actions, its status, and when to decide again."""
    facts = with_restart_of_all(recover_containers(facts))
    termination = termination_of(facts)
    if termination is not None:
        actions = tuple(_terminate(facts, termination))
        released = termination.removes and _is_released(facts)
        ended = released and not actions and not facts.busy
        status = None if facts.gone or _reported_status_is_final(facts) else build_status(facts, termination)
        return PodActions(
            _not_in_backoff(facts, actions),
            status,
            _next_retry(facts),
            ending=True,
            grace_seconds=termination.grace_seconds,
            released=released,
            ended=ended,
        )
    if facts.closing is not None:
        grace = min(facts.closing, float(facts.pod.spec.termination_grace_period_seconds))
        live = [c for c in facts.containers if is_live(c)]
        stops = (
            tuple(replace(stop, again=STOPPED_FOR_FAILURE) for stop in _stop(facts, live, Termination(grace)))
            if live
            else ()
        )
        return PodActions(
            _not_in_backoff(facts, stops),
            build_status(facts, None),
            _next_retry(facts),
            ending=True,
            grace_seconds=grace,
        )
    return PodActions(_not_in_backoff(facts, _run(facts)), build_status(facts, None), _next_sync(facts))


def termination_of(facts: PodFacts) -> Termination | None:
    """Why all containers of the pod must end; None when they must not."""
    pod = facts.pod
    grace = float(pod.spec.termination_grace_period_seconds)
    if facts.gone:
        return Termination(ORPHAN_GRACE, removes=True)
    if pod.deleting:
        deletion_grace = pod.metadata.deletion_grace_period_seconds
        return Termination(float(grace if deletion_grace is None else deletion_grace), removes=True)
    if pod.finished:
        return Termination(grace, phase=pod.status.phase, reason=pod.status.reason, message=pod.status.message)
    if facts.eviction is not None:
        why = facts.eviction
        return Termination(why.grace_seconds, phase="Failed", reason=why.reason, message=why.message)
    deadline = deadline_of(facts)
    if deadline is not None and facts.now >= deadline:
        text = "Pod was active on the node longer than the specified deadline"
        return Termination(grace, phase="Failed", reason="DeadlineExceeded", message=text)
    phase = terminal_phase(facts)
    return Termination(grace, phase=phase) if phase else None


def deadline_of(facts: PodFacts) -> datetime | None:
    """When the pod's time is over."""
    seconds, since = facts.pod.spec.active_deadline_seconds, facts.pod.status.start_time
    if seconds is None or since is None:
        return None
    return min(since, facts.active_since or since) + timedelta(seconds=seconds)


# --- ending


def _terminate(facts: PodFacts, termination: Termination) -> Iterator[Action]:
    live = [c for c in facts.containers if is_live(c)]
    if live:
        yield from _stop(facts, live, termination)
        return
    if _busy_beyond_cleanup(facts) - {VOLUMES}:
        # A start may be in progress; the next decision sees its result.
        return
    if facts.pod.finished and facts.pod.status.reason == EVICTED and not facts.released_sandboxes:
        # The layers and logs of an evicted pod hold the disk space that it was evicted for.
        yield from (RemoveSandbox(s) for s in facts.sandboxes)
        yield from map(RemoveContainer, _without_sandbox(facts))
    elif termination.removes:
        for sandbox in facts.sandboxes:
            if sandbox.id in facts.released_sandboxes:
                yield RemoveSandbox(sandbox, deferred=True)
            else:
                yield ReleaseSandbox(sandbox, stop=not _holds_only_address(facts, sandbox))
        yield from map(RemoveContainer, _without_sandbox(facts))
    else:
        # The containers stay, for their logs.
        yield from (StopSandbox(s) for s in facts.sandboxes if s.ready)
    if not facts.torn_down:
        yield TearDown()


def _stop(facts: PodFacts, live: list[Container], termination: Termination) -> Iterator[StopContainer]:
    """Sidecars outlive the rest, and end in the reverse of the order in which they started."""
    sidecars = [c.name for c in facts.pod.spec.init_containers if is_sidecar(c)]
    chosen = [c for c in live if c.name not in sidecars]
    if not chosen:
        if any(container_key(spec.name) in facts.busy for spec in facts.pod.spec.containers):
            # One that is being started may run already.
            return
        last = max(sidecars.index(c.name) for c in live)
        chosen = [c for c in live if c.name == sidecars[last]]
    grace = _remaining_grace(facts, termination.grace_seconds)
    for container in chosen:
        yield StopContainer(
            container, spec_of(facts.pod, container.name), grace, f"Stopping container {container.name}"
        )


def _remaining_grace(facts: PodFacts, grace: float) -> float:
    """The grace period is that of the whole pod, not of each of its stages."""
    if facts.ending_since is None or facts.ending_grace != grace:
        return grace
    return max(min(grace, MIN_GRACE), grace - max(0.0, (facts.now - facts.ending_since).total_seconds()))


def _without_sandbox(facts: PodFacts) -> list[Container]:
    sandbox_ids = {s.id for s in facts.sandboxes}
    return [c for c in facts.containers if c.sandbox_id not in sandbox_ids]


def _busy_beyond_cleanup(facts: PodFacts) -> frozenset[str]:
    """The keys of the actions in progress, except the removals of released sandboxes."""
    return facts.busy - {RemoveSandbox(s).key for s in facts.sandboxes if s.id in facts.released_sandboxes}


def _is_released(facts: PodFacts) -> bool:
    """Whether all that is left of the pod are released sandboxes, with containers in which nothing runs."""
    return (
        facts.torn_down
        and all(s.id in facts.released_sandboxes for s in facts.sandboxes)
        and not (any(map(is_live, facts.containers)) or _without_sandbox(facts) or _busy_beyond_cleanup(facts))
    )


def _holds_only_address(facts: PodFacts, sandbox: Sandbox) -> bool:
    """Whether a sandbox is no more than a process that waits, once the agent has taken its address.

    Stopping it costs as much as stopping a container, so such a one is left to the cleanup.
    """
    spec = facts.pod.spec
    containers = (*spec.init_containers, *spec.containers)
    return not (
        # The pod's spec may be unknown.
        facts.gone
        # The runtime's own network plugin gives addresses back at the stop, also those of a sandbox that has died.
        or sandbox.address
        or not sandbox.ready
        or any(key.startswith(_FURTHER_NETWORKS) for key in facts.pod.metadata.annotations)
        # It may be a virtual machine that has the volumes open, or hold processes or user ids of the pod.
        or spec.runtime_class_name
        or spec.share_process_namespace
        or spec.host_users is False
        # Devices are in use for as long as the sandbox runs.
        or any("/" in name for container in containers for name in container.resources.limits)
        # A created container has its mounts on some runtimes, and a start whose answer was lost may yet happen.
        or any(c.state is not ContainerState.EXITED for c in facts.containers)
    )


def _reported_status_is_final(facts: PodFacts) -> bool:
    """Whether the reported status of a finished pod says more than the runtime still knows."""
    status = facts.pod.status
    if not facts.containers and facts.pod.finished:
        return True
    statuses = (*status.init_container_statuses, *status.container_statuses)
    return facts.pod.finished and bool(statuses) and not any(s.state.running or s.state.waiting for s in statuses)


# --- running


def _run(facts: PodFacts) -> Iterator[Action]:
    if not facts.volumes_ready and _may_try(facts, VOLUMES):
        yield SetUpVolumes()
    sandbox = facts.sandbox
    if sandbox is None:
        yield from _new_sandbox(facts)
        return
    # Containers of an earlier sandbox keep unreachable namespaces alive.
    yield from _stop_strays(facts, sandbox)
    yield from _prune(facts, sandbox)
    # A sandbox has its address before its network policies are in force, so the whole step must have succeeded.
    wired = bool(facts.address) and SANDBOX not in facts.busy and SANDBOX not in facts.failures
    if not facts.pod.spec.host_network and not wired:
        if SANDBOX not in facts.busy and _may_try(facts, SANDBOX):
            yield AttachNetwork(sandbox)
        return
    # Before all others, because they help to find out why those do not start.
    for debugger in facts.pod.spec.ephemeral_containers:
        yield from _sync_container(facts, sandbox, debugger, init=False)
    if (cause := facts.restarted_by) is not None:
        old = [c for c in facts.containers if is_live(c) and facts.superseded(c)]
        text = f"Container {cause.name} exited with {cause.exit_code}, all containers will be restarted"
        yield from (StopContainer(c, None, 0.0, text, STOPPED_FOR_CHANGE) for c in old)
        if old or backs_off(cause, facts.now):
            return
    if not init_done(facts):
        yield from _init(facts, sandbox)
        return
    for spec in facts.pod.spec.init_containers:
        if is_sidecar(spec):
            yield from _sync_container(facts, sandbox, spec, init=True)
    for spec in facts.pod.spec.containers:
        yield from _sync_container(facts, sandbox, spec, init=False)


def _new_sandbox(facts: PodFacts) -> Iterator[Action]:
    live = [c for c in facts.containers if is_live(c)]
    if live:
        yield from _stop_strays(facts, None)
    elif unfit := [s for s in facts.sandboxes if s.ready and s.id in facts.unfit_sandboxes]:
        yield from map(StopSandbox, unfit)
    elif facts.only_inspects:
        yield from map(InspectImage, facts.pod.spec.containers)
    elif SANDBOX not in facts.busy and _may_try(facts, SANDBOX):
        yield RunSandbox(max((s.attempt + 1 for s in facts.sandboxes), default=0))


def _stop_strays(facts: PodFacts, sandbox: Sandbox | None) -> Iterator[Action]:
    for container in facts.containers:
        if is_live(container) and (sandbox is None or container.sandbox_id != sandbox.id):
            spec = spec_of(facts.pod, container.name)
            grace = float(facts.pod.spec.termination_grace_period_seconds)
            text = "Pod sandbox changed, it will be killed and re-created."
            yield StopContainer(container, spec, grace, text, STOPPED_FOR_FAILURE)


def _prune(facts: PodFacts, sandbox: Sandbox) -> Iterator[Action]:
    """Of each container the newest attempt is kept, and the last one before it that ended, for its log."""
    newest: dict[str, int] = {}
    kept: dict[str, int] = {}
    for container in sorted(facts.containers, key=lambda c: c.attempt, reverse=True):
        if container.name not in newest:
            newest[container.name] = container.attempt
        elif container.state is ContainerState.EXITED:
            if container.name in kept:
                yield RemoveContainer(container)
            kept.setdefault(container.name, container.attempt)
    used = {c.sandbox_id for c in facts.containers}
    yield from (RemoveSandbox(s) for s in facts.sandboxes if s.id != sandbox.id and s.id not in used)


def _init(facts: PodFacts, sandbox: Sandbox) -> Iterator[Action]:
    """One after the other; a sidecar counts as done once it has started."""
    for spec in facts.pod.spec.init_containers:
        container = facts.current(spec.name)
        ended = container is not None and container.state is ContainerState.EXITED
        if ended and container is not None and succeeded(container) and not is_sidecar(spec):
            continue
        yield from _sync_container(facts, sandbox, spec, init=True)
        if not (is_sidecar(spec) and started(facts, container)):
            return


def _sync_container(facts: PodFacts, sandbox: Sandbox, spec: ContainerSpec, *, init: bool) -> Iterator[Action]:
    """Bring one container nearer to running."""
    container = facts.current(spec.name) if init else effective_attempt(facts, spec)
    key = container_key(spec.name)
    if container is not None and is_live(container):
        if (stop := _restart_action(facts, spec, container)) is not None:
            yield stop
        elif container.id in facts.post_start_pending:
            if key not in facts.busy:
                yield RunPostStartHook(container, spec)
        elif (step := next_step(facts, spec, container)) is not None:
            yield step
        return
    if key in facts.busy or not _may_try(facts, key):
        return
    if container is None:
        if facts.volumes_ready:
            yield _start(facts, sandbox, spec)
    elif container.state is ContainerState.CREATED:
        # The agent died between creating and starting it. If it failed to start, recreate it.
        recreate = key in facts.failures or has_changed(spec, container)
        yield RemoveContainer(container) if recreate else ResumeContainer(container, spec)
    elif (
        should_restart(spec, container, facts.pod.spec.restart_policy, init=init)
        and not stays_ended(facts, container)
        and not backs_off(container, facts.now)
        and facts.volumes_ready
    ):
        yield _start(facts, sandbox, spec)


def _restart_action(facts: PodFacts, spec: ContainerSpec, container: Container) -> StopContainer | None:
    grace = float(facts.pod.spec.termination_grace_period_seconds)
    if container.state is ContainerState.UNKNOWN:
        text = f"Container {spec.name} is in an unknown state, will be restarted"
        return StopContainer(container, spec, grace, text, STOPPED_FOR_FAILURE)
    if has_changed(spec, container):
        text = f"Container {spec.name} definition changed, will be restarted"
        return StopContainer(container, spec, grace, text, STOPPED_FOR_CHANGE)
    probe = facts.probes.get(spec.name)
    if probe is not None and probe.failed:
        if probe.grace_seconds is not None:
            grace = float(probe.grace_seconds)
        text = f"Container {spec.name} failed {probe.failed}, will be restarted"
        return StopContainer(container, spec, grace, text, STOPPED_FOR_FAILURE)
    if why := container.labels.get(STOPPED_LABEL):
        # Its hook has failed, its restart is asked for, or an earlier agent began to stop it.
        if why == STOPPED_ON_REQUEST and (shorter := restart_requests.of_pod(facts.pod).grace_seconds) is not None:
            grace = min(grace, float(shorter))
        hook_failed = container.id in facts.post_start_pending and why == STOPPED_FOR_FAILURE
        text = "FailedPostStartHook" if hook_failed else f"Container {spec.name} will be restarted"
        return StopContainer(container, spec, grace, text, why)
    return None


def _start(facts: PodFacts, sandbox: Sandbox, spec: ContainerSpec) -> StartContainer:
    latest = facts.latest(spec.name)
    spec = replaced(spec, resources=allocated(facts, spec))
    if latest is not None:
        is_requested = latest.labels.get(STOPPED_LABEL) == STOPPED_ON_REQUEST
        # A new sandbox and a user's request reset the back-off, because neither is the container's fault.
        wait = next_backoff(latest) if latest.sandbox_id == sandbox.id and not is_requested else 0.0
        commanded = latest.attempt + 1 if is_requested else commanded_attempt(latest)
        excused = commanded if is_requested else excused_attempts(latest)
        excused += 1 if latest.sandbox_id != sandbox.id and not is_requested else 0
        return StartContainer(sandbox, spec, latest.attempt + 1, wait, current_round(facts), commanded, excused)
    return StartContainer(sandbox, spec, 0, 0.0, current_round(facts))


def _not_in_backoff(facts: PodFacts, actions: Iterable[Action]) -> tuple[Action, ...]:
    """The actions that are not in back-off."""
    return tuple(action for action in actions if _may_try(facts, failure_key(action)))


def _may_try(facts: PodFacts, key: str) -> bool:
    failure = facts.failures.get(key)
    return failure is None or failure.is_due(facts.now)


# --- timers


def _next_retry(facts: PodFacts) -> datetime | None:
    return min((f.retry_at for f in facts.failures.values() if f.retry_at > facts.now), default=None)


@dataclass(frozen=True, slots=True)
class _WakeTimes:
    now: datetime
    all: list[datetime]

    def add(self, moment: datetime | None) -> None:
        if moment is not None and moment > self.now:
            self.all.append(moment)


def _next_sync(facts: PodFacts) -> datetime | None:
    wake_times = _WakeTimes(facts.now, [])
    wake_times.add(_next_retry(facts))
    wake_times.add(deadline_of(facts))
    wake_times.add(confirmed_at(facts))
    if facts.restarted_by is not None:
        wake_times.add(restart_at(facts.restarted_by))
    if resize_of(facts).deferred:
        # Poll, because no event says that other pods have freed resources.
        wake_times.add(facts.now + timedelta(seconds=_RESIZE_RETRY_INTERVAL))
    for failure in facts.failures.values():
        # From then on it is shown as waiting for its back-off.
        wake_times.add(failure.at + timedelta(seconds=PULL_ERROR_DISPLAY_SECONDS))
    for spec in (*facts.pod.spec.init_containers, *facts.pod.spec.containers):
        container = facts.current(spec.name)
        if container is not None and container.state is ContainerState.EXITED:
            wake_times.add(restart_at(container))
    return min(wake_times.all, default=None)
