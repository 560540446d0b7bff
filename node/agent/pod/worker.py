"""One pod's worker: observes, decides, acts, and repeats.

Level-triggered: events only wake it. Decisions are serial, and their actions run concurrently, each under a key that
prevents duplicates. A key is released only after the runtime has been read again, so no decision uses stale state.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from contextlib import nullcontext
from dataclasses import replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import msgspec

from kybern.api.types import Pod
from kybern.api.types.pods import PodStatus, ResourceRequirements
from kybern.clock import seconds_until
from node.agent.admission import forbidden_sysctl
from node.agent.containers.files import MAX_POD_MESSAGES
from node.agent.context import NodeContext
from node.agent.like_docker.restart_requests import RestartRequests
from node.agent.pod.executor import ActionExecutor
from node.agent.pod.state_machine import decide
from node.agent.prober.worker import ProbeManager
from node.agent.state import failures, resize
from node.agent.state.model import (
    SANDBOX,
    TEAR_DOWN,
    VOLUMES,
    Action,
    ActionFailure,
    Eviction,
    PodActions,
    PodFacts,
    ReleaseSandbox,
    RemoveContainer,
    RemoveSandbox,
    ResizeContainer,
    SetUpVolumes,
    StartContainer,
    StopContainer,
    StopSandbox,
    container_key,
    failure_key,
    spec_of,
)
from node.agent.state.restarts import with_exit_reasons, with_requests, with_stop_reasons
from node.agent.staticpods.file_source import is_static
from node.agent.status.events import newly_resized, newly_waiting, reported_resize
from node.agent.status.pod import KUBELET_CONDITIONS
from node.agent.status.recovery import reported_eviction
from node.agent.views import replaced
from node.runtime.interface import ContainerRuntimeError, ContainerState
from node.volumes.interface import VolumeError

log = logging.getLogger(__name__)

# Seconds between refreshes of the ConfigMaps, Secrets and tokens in volumes.
REFRESH_INTERVAL = 45.0
# A shorter grace period than the one that is running takes its place.
_MIN_GRACE_REDUCTION = 0.5
_Ending = StopContainer | StopSandbox | ReleaseSandbox | RemoveSandbox | RemoveContainer


class PodWorker:
    """Runs one pod, known by its uid, until nothing of it is left on the node (`ended`)."""

    def __init__(
        self, node: NodeContext, pod: Pod, *, gone: bool = False, on_released: Callable[[], None] = lambda: None
    ) -> None:
        self._on_released = on_released
        self._node = node
        self._pod = pod
        self._gone = gone
        self._last_status: dict[str, Any] | None = None
        self._woken = asyncio.Event()
        self._woken.set()
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._cancelled: set[str] = set()
        self._deadlines: dict[str, float] = {}
        self._failures: dict[str, ActionFailure] = {}
        self._messages: dict[str, str] = {}
        # By container id, what was given to it while it ran.
        self._resized: dict[str, ResourceRequirements] = {}
        # By container name, the resources that it keeps while the node refuses a resize.
        self._held: Mapping[str, ResourceRequirements] = {}
        # When its end was decided, and the grace period of then.
        self._ending: tuple[datetime, float] | None = None
        self._eviction = reported_eviction(pod)
        self._closing: float | None = None
        # The pod's start time on the monotonic clock.
        self._started_at: float | None = None
        self._refresh_at = 0.0
        # Whether the last decision was made during a refresh. Otherwise its end changes nothing.
        self._refresh_was_seen = False
        self._refreshed_for: tuple[Any, ...] = ()
        self._executor = ActionExecutor(node, lambda: resize.with_resources(self._pod, self._held))
        self._requests = RestartRequests(node, self._executor.report)
        self._probes = ProbeManager(node.prober, node.pauses, node.clock, self.wake, self._probe_failed)
        # Whether the pod has finished and nothing is left to stop or remove.
        self.cleaned_up = False
        # Whether the pod was deleted, and what is left of it is in no other pod's way.
        self.released = False
        # Set once nothing of the pod is left here.
        self.ended = asyncio.Event()

    @property
    def pod(self) -> Pod:
        """The newest view of the object."""
        return self._pod

    @property
    def volumes(self) -> Mapping[str, Path]:
        """The host paths of the volumes that are set up, by name."""
        return self._executor.volumes or {}

    @property
    def failures(self) -> Mapping[str, ActionFailure]:
        """The actions whose last try has failed, by key."""
        return self._failures

    @property
    def probe_results(self) -> Mapping[tuple[str, str, str], int]:
        """Counts of this pod's probe results (see `ProbeManager.results`)."""
        return self._probes.results

    def update(self, pod: Pod) -> None:
        """The object has changed, or a restore has brought an earlier version back."""
        if self._pod.finished and not pod.finished and self._last_status is None and not self._facts().containers:
            # Nothing else remembers how it has ended, and it must not run again.
            conditions = tuple(c for c in self._pod.status.conditions if c.type in KUBELET_CONDITIONS)
            status = msgspec.json.decode(msgspec.json.encode(replaced(self._pod.status, conditions=conditions)))
            self._last_status = {"conditions": [], **status}
        self._pod = pod
        self.wake()

    def repeat_release(self) -> None:
        """A restore has undone what the API was told. A pod that is released has no further decision to say it."""
        if self.released:
            if self._last_status is not None:
                self._node.statuses.set(self._pod, self._last_status)
            self._node.statuses.finish(self._pod)

    def object_gone(self) -> None:
        """The object no longer exists: whatever runs must end."""
        self._gone = True
        self._node.statuses.forget(self._pod.uid)
        self.wake()

    def evict(self, eviction: Eviction) -> None:
        """The pod has to go for the node's sake."""
        if self._eviction is None and not self._pod.finished:
            self._eviction = eviction
            self._executor.report(eviction.reason, eviction.message, warning=True)
            self.wake()

    def close(self, seconds: float) -> None:
        """The host goes down: stop what runs."""
        self._closing = seconds
        self.wake()

    def wake(self) -> None:
        """Trigger a new decision."""
        self._woken.set()

    async def run(self) -> None:
        """Work until the pod has ended here."""
        if not self._gone:
            await self._admit()
        try:
            await self._executor.recall()
        except (OSError, VolumeError) as error:
            log.warning("pod %s: cannot read why its containers were stopped: %s", self._pod.key, error)
        try:
            async with asyncio.TaskGroup() as group:
                while not self.ended.is_set():
                    wait = await self._step(group)
                    await self._sleep(wait)
        finally:
            await self._probes.close()

    async def _admit(self) -> None:
        rejection = await self._node.admission.admit(self._pod)
        if rejection is not None and not self._gone:
            # From here on the pod machine sees a pod that has failed, and starts nothing.
            self._last_status = rejection.status(self._node.clock.now())
            self._node.statuses.set(self._pod, self._last_status)
            self._executor.report(rejection.reason, rejection.message, warning=True)
        elif not (self._pod.finished or self._gone or is_static(self._pod)) and (
            why := forbidden_sysctl(self._pod, self._node.config.allowed_unsafe_sysctls)
        ):
            text = f"This pod keeps running, but the node will reject its replacement: {why}"
            self._executor.report("SysctlNotAllowed", text, warning=True)

    async def _sleep(self, seconds: float | None) -> None:
        if self.ended.is_set():
            return
        try:
            async with asyncio.timeout(seconds):
                await self._woken.wait()
        except TimeoutError:
            pass
        # Waiting for an event that is set does not yield.
        await asyncio.sleep(0)

    async def _step(self, group: asyncio.TaskGroup) -> float | None:
        self._woken.clear()
        await self._read_messages()
        await self._requests.read(self._pod)
        facts = self._facts()
        if self._probes.sync(facts):
            facts = self._facts()
        decision = decide(facts)
        self._held = resize.held_back(facts)
        if not (self._gone or self.released):
            self._report(facts, decision.status)
        if decision.ending:
            if self._ending is None or self._ending[1] != decision.grace_seconds:
                self._ending = (facts.now, decision.grace_seconds)
            self._cancel_starts()
        self.cleaned_up = facts.pod.finished and not (decision.actions or facts.busy or facts.failures)
        for action in decision.actions:
            self._begin(group, action)
        self._refresh_was_seen = VOLUMES in self._tasks
        if not decision.ending and self._refresh_due():
            self._refresh_at = self._node.clock.monotonic() + REFRESH_INTERVAL
            self._refreshed_for = _downward_api_fields(self._pod)
            self._tasks[VOLUMES] = group.create_task(self._refresh(), name=f"{self._pod.key}-refresh")
        if decision.released and not self.released:
            self._release()
        if decision.ended:
            self.ended.set()
            return None
        return self._wait(decision)

    def _report(self, facts: PodFacts, status: dict[str, Any] | None) -> None:
        if status is not None:
            where = f"{self._pod.name}_{self._pod.namespace}({self._pod.uid})"
            for name, text in newly_waiting(self._last_status, status, where):
                self._executor.report("BackOff", text, warning=True, container=name)
            for reason, text, warning in newly_resized(self._last_status or reported_resize(self._pod), status):
                self._executor.report(reason, text, warning=warning)
            if status.get("reason") == "DeadlineExceeded" != facts.pod.status.reason:
                self._executor.report("DeadlineExceeded", status["message"])
            self._last_status = status
            # The runtime's event about a first start may come before its answer.
            passing = any(c.attempt == 0 and container_key(c.name) in facts.busy for c in facts.containers)
            self._node.statuses.set(self._pod, status, passing=passing)
        elif self._last_status is not None and not self._pod.finished:
            # The final status, which the API does not have yet, or has lost in a restore.
            self._node.statuses.set(self._pod, self._last_status)

    def _wait(self, decision: PodActions) -> float | None:
        waits = []
        if decision.wake_at is not None:
            # A little later than that moment: a timer that fires early must not find nothing to do.
            waits.append(max(0.0, seconds_until(decision.wake_at, self._node.clock)) + 0.001)
        if not decision.ending and self._executor.volumes:
            waits.append(max(0.1, self._refresh_at - self._node.clock.monotonic()))
        return min(waits, default=None)

    def _release(self) -> None:
        self.released = True
        if not self._gone:
            self._node.statuses.finish(self._pod)
        self._on_released()

    # --- observing

    def _facts(self) -> PodFacts:
        runtime_pod = self._node.pleg.seen(self._pod.uid)
        pod = self._view()
        containers = with_stop_reasons(runtime_pod.containers, self._executor.stopped)
        facts = PodFacts(
            pod=pod,
            now=self._node.clock.now(),
            sandboxes=runtime_pod.sandboxes,
            containers=with_exit_reasons(with_requests(containers, self._requests.accepted), self._executor.kill_times),
            host_ip=self._node.host.address,
            runtime_name=self._node.runtime_version.name,
            recursive_read_only=self._node.runtime_version.recursive_read_only,
            only_inspects=not runtime_pod.sandboxes and self._executor.only_inspects(),
            is_outdated=bool(self._node.pleg.problem),
            gone=self._gone,
            volumes_ready=self._executor.volumes is not None,
            busy=frozenset(self._tasks),
            post_start_pending=frozenset(self._executor.post_start_pending),
            probes=self._probes.states(),
            failures=dict(self._failures),
            messages=self._messages,
            resized=self._resized,
            torn_down=self._executor.torn_down,
            released_sandboxes=frozenset(self._executor.released_sandboxes),
            unfit_sandboxes=frozenset(self._executor.unfit_sandboxes),
            eviction=self._eviction,
            closing=self._closing,
            ending_since=self._ending[0] if self._ending is not None else None,
            ending_grace=self._ending[1] if self._ending is not None else 0.0,
            active_since=self._active_since(pod),
        )
        if resize.is_requested(facts):
            facts = replace(facts, room=self._node.room(pod))
        sandbox = facts.sandbox
        if sandbox is None:
            return facts
        address = self._node.host.address if pod.spec.host_network else self._node.pleg.address(sandbox.id)
        return replace(facts, address=address, addresses=self._node.host.addresses(address))

    def _active_since(self, pod: Pod) -> datetime | None:
        if pod.status.start_time is None or pod.spec.active_deadline_seconds is None:
            return None
        clock = self._node.clock
        if self._started_at is None:
            self._started_at = clock.monotonic() + min(0.0, seconds_until(pod.status.start_time, clock))
        return clock.now() - timedelta(seconds=clock.monotonic() - self._started_at)

    def _view(self) -> Pod:
        """The pod with what this agent said last as its status: the API may not have it yet.

        Other controllers' conditions, and a terminal phase that someone else set, come from the API.
        """
        if self._last_status is None or self._pod.finished:
            return self._pod
        status = msgspec.convert(self._last_status, PodStatus)
        foreign = tuple(c for c in self._pod.status.conditions if c.type not in KUBELET_CONDITIONS)
        status = replaced(status, conditions=(*status.conditions, *foreign))
        return replaced(self._pod, status=status)

    async def _read_messages(self) -> None:
        containers = self._node.pleg.seen(self._pod.uid).containers
        self._messages = {c.id: self._messages[c.id] for c in containers if c.id in self._messages}
        for container in containers:
            if container.state is ContainerState.EXITED and container.id not in self._messages:
                spec = spec_of(self._pod, container.name)
                message = await self._executor.termination_message(container, spec)
                count = len(self._pod.spec.containers) + len(self._pod.spec.init_containers)
                self._messages[container.id] = message[: MAX_POD_MESSAGES // max(1, count)]

    def _probe_failed(self, container: str, reason: str, message: str) -> None:
        self._executor.report(reason, message, warning=True, container=container)

    # --- acting

    def _begin(self, group: asyncio.TaskGroup, action: Action) -> None:
        if action.key in self._tasks:
            if isinstance(action, StopContainer):
                self._shorten(action)
            return
        if isinstance(action, StopContainer):
            self._node.pauses.interrupt(self._pod.uid)
            self._deadlines[action.key] = self._node.clock.monotonic() + action.grace_seconds
        self._tasks[action.key] = group.create_task(self._execute(action), name=f"{self._pod.key}-{action.key}")

    def _shorten(self, action: StopContainer) -> None:
        deadline = self._node.clock.monotonic() + action.grace_seconds
        if deadline < self._deadlines.get(action.key, deadline) - _MIN_GRACE_REDUCTION:
            self._deadlines[action.key] = deadline
            self._cancel(action.key)

    def _cancel_starts(self) -> None:
        for key in self._executor.interruptible & self._tasks.keys():
            self._cancel(key)

    def _cancel(self, key: str) -> None:
        if key not in self._cancelled:
            self._cancelled.add(key)
            self._tasks[key].cancel()

    async def _execute(self, action: Action) -> None:
        key = action.key
        changes_runtime = action.stop if isinstance(action, ReleaseSandbox) else key != VOLUMES
        is_deferred = isinstance(action, RemoveSandbox) and action.deferred
        try:
            try:
                async with self._node.cleanups.turn() if is_deferred else self._node.cleanups.held():
                    with self._node.pleg.acting_on(self._pod.uid) if changes_runtime else nullcontext():
                        await self._executor.do(action)
            except asyncio.CancelledError:
                task = asyncio.current_task()
                if key not in self._cancelled or task is None:
                    raise
                task.uncancel()
            except ContainerRuntimeError as failure:
                if not failure.unavailable:
                    self._failed(action, failure)
            except Exception as error:
                self._failed(action, error)
            else:
                self._succeeded(action)
                if not changes_runtime:
                    return
            await self._node.pleg.fresh(self._pod.uid)
        finally:
            self._tasks.pop(key, None)
            self._cancelled.discard(key)
            self.wake()

    def _succeeded(self, action: Action) -> None:
        self._failures.pop(failure_key(action), None)
        if isinstance(action, ResizeContainer):
            self._resized[action.container.id] = action.spec.resources
        if isinstance(action, SetUpVolumes):
            self._refreshed_for = _downward_api_fields(self._pod)
            self._refresh_at = self._node.clock.monotonic() + REFRESH_INTERVAL

    def _failed(self, action: Action, error: Exception) -> None:
        key = failure_key(action)
        failure = failures.next_failure(key, error, self._failures.get(key), self._node.clock.now())
        self._failures[key] = failure
        if failure.reason == "InternalError":
            log.error("pod %s: %s failed", self._pod.key, key, exc_info=error)
        else:
            log.info("pod %s: %s failed: %s: %s", self._pod.key, key, failure.reason, error)
        if key == SANDBOX:
            self._executor.report("FailedCreatePodSandBox", f"Failed to create pod sandbox: {error}", warning=True)
        elif key == VOLUMES:
            self._executor.report_mount_failure(error)
        elif isinstance(action, StartContainer) and failure.reason in ("InvalidImageName", "ErrImageNeverPull"):
            self._executor.report("Failed", f"Error: {failure.reason}", warning=True, container=action.spec.name)
        elif key == TEAR_DOWN:
            self._executor.report("FailedUnMount", str(error), warning=True)
        elif isinstance(action, _Ending) and failure.count > 1:
            # A single failure is often a container that exits by itself at that moment.
            self._executor.report("FailedKillPod", f"Cannot stop or remove a container: {error}", warning=True)

    # --- volumes

    def _refresh_due(self) -> bool:
        """Whether the refresh interval has passed, or the pod's labels, annotations or resources have changed."""
        if self._executor.volumes is None or VOLUMES in self._tasks:
            return False
        return self._node.clock.monotonic() >= self._refresh_at or self._refreshed_for != _downward_api_fields(
            self._pod
        )

    async def _refresh(self) -> None:
        try:
            await self._executor.refresh_volumes()
            await self._executor.restore_etc()
        except Exception:
            log.exception("pod %s: cannot refresh its files", self._pod.key)
        finally:
            self._tasks.pop(VOLUMES, None)
            if self._refresh_was_seen:
                self.wake()


def _downward_api_fields(pod: Pod) -> tuple[Any, ...]:
    """What of a pod can change and be seen in a downwardAPI volume."""
    resources = [c.resources for c in pod.spec.containers]
    return (sorted(pod.metadata.labels.items()), sorted(pod.metadata.annotations.items()), resources)
