"""One pod's worker: looks, decides, lets work be done, looks again.

Level-triggered: events only wake it. Decisions are serial, and their actions run concurrently, each under a key that
prevents duplicates. A key is released only after the runtime has been read again, so no decision uses stale state.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from typing import Any

import msgspec

from kybern.api.types import Pod
from kybern.api.types.pods import PodStatus, ResourceRequirements
from kybern.clock import seconds_until
from node.agent import failures, resizing
from node.agent.context import NodeContext
from node.agent.machine import decide
from node.agent.model import (
    SANDBOX,
    TEAR_DOWN,
    VOLUMES,
    Action,
    Decision,
    Eviction,
    Failure,
    PodFacts,
    ResizeContainer,
    SetUpVolumes,
    StopContainer,
    container_key,
    failure_key,
    spec_of,
)
from node.agent.operator import PodOperator
from node.agent.probes import PodProbes
from node.agent.restarts import with_stops
from node.agent.status import OWN
from node.agent.views import replaced
from node.agent.waiting import newly_resized, newly_waiting
from node.runtime.interface import ContainerState, RuntimeFailure
from node.volumes.interface import VolumeError

log = logging.getLogger(__name__)

# Seconds between refreshes of the ConfigMaps, Secrets and tokens in volumes.
REFRESH_INTERVAL = 45.0
# A shorter grace period than the one that is running takes its place.
_SHORTER = 0.5


class PodWorker:
    """Runs one pod, known by its uid, until nothing of it is left on the node (`ended`)."""

    def __init__(self, node: NodeContext, pod: Pod, *, gone: bool = False) -> None:
        self._node = node
        self._pod = pod
        self._gone = gone
        self._said: dict[str, Any] | None = None
        self._woken = asyncio.Event()
        self._woken.set()
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._given_up: set[str] = set()
        self._deadlines: dict[str, float] = {}
        self._failures: dict[str, Failure] = {}
        self._messages: dict[str, str] = {}
        # By container id, what was given to it while it ran.
        self._resized: dict[str, ResourceRequirements] = {}
        # When its end was decided, and the grace period of then.
        self._ending: tuple[datetime, float] | None = None
        self._eviction: Eviction | None = None
        self._closing: float | None = None
        self._refresh_at = 0.0
        self._refreshed_for: tuple[Any, ...] = ()
        self._operator = PodOperator(node, lambda: self._pod)
        self._probes = PodProbes(node.prober, node.clock, self.wake, self._probe_failed)
        # Set once nothing of the pod is left here.
        self.ended = asyncio.Event()

    @property
    def pod(self) -> Pod:
        """The newest view of the object."""
        return self._pod

    @property
    def volumes(self) -> Mapping[str, Path]:
        """The host paths of the volumes that are set up, by name."""
        return self._operator.volumes or {}

    @property
    def probe_results(self) -> Mapping[tuple[str, str, str], int]:
        """Counts of this pod's probe results (see `PodProbes.results`)."""
        return self._probes.results

    def update(self, pod: Pod) -> None:
        """The object has changed."""
        if pod.revision >= self._pod.revision:
            self._pod = pod
            self.wake()

    def object_gone(self) -> None:
        """The object no longer exists: whatever runs must end."""
        self._gone = True
        self._node.statuses.forget(self._pod.uid)
        self.wake()

    def evict(self, eviction: Eviction) -> None:
        """The pod has to go for the node's sake."""
        if self._eviction is None and not self._pod.finished:
            self._eviction = eviction
            self._operator.report(eviction.reason, eviction.message, warning=True)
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
            await self._operator.recall()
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
            self._said = rejection.status(self._node.clock.now())
            self._node.statuses.set(self._pod, self._said)
            self._operator.report(rejection.reason, rejection.message, warning=True)

    async def _sleep(self, seconds: float | None) -> None:
        if self.ended.is_set():
            return
        try:
            async with asyncio.timeout(seconds):
                await self._woken.wait()
        except TimeoutError:
            pass

    async def _step(self, group: asyncio.TaskGroup) -> float | None:
        self._woken.clear()
        await self._read_messages()
        facts = self._facts()
        if self._probes.sync(facts):
            facts = self._facts()
        decision = decide(facts)
        if decision.status is not None and not self._gone:
            where = f"{self._pod.name}_{self._pod.namespace}({self._pod.uid})"
            for name, text in newly_waiting(self._said, decision.status, where):
                self._operator.report("BackOff", text, warning=True, container=name)
            for reason, text, warning in newly_resized(self._said or {}, decision.status):
                self._operator.report(reason, text, warning=warning)
            self._said = decision.status
            # The runtime's event about a first start may come before its answer.
            passing = any(c.attempt == 0 and container_key(c.name) in facts.busy for c in facts.containers)
            self._node.statuses.set(self._pod, decision.status, passing=passing)
        if decision.ending:
            if self._ending is None or self._ending[1] != decision.grace_seconds:
                self._ending = (facts.now, decision.grace_seconds)
            self._give_up_starts()
        for action in decision.actions:
            self._begin(group, action)
        if not decision.ending and self._refresh_due():
            self._tasks[VOLUMES] = group.create_task(self._refresh(), name=f"{self._pod.key}-refresh")
        if decision.ended:
            self._end()
            return None
        return self._wait(decision)

    def _wait(self, decision: Decision) -> float | None:
        waits = []
        if decision.wake_at is not None:
            # A little later than that moment: a timer that fires early must not find nothing to do.
            waits.append(max(0.0, seconds_until(decision.wake_at, self._node.clock)) + 0.001)
        if not decision.ending and self._operator.volumes:
            waits.append(max(0.1, self._refresh_at - self._node.clock.monotonic()))
        return min(waits, default=None)

    def _end(self) -> None:
        if not self._gone:
            self._node.statuses.finish(self._pod)
        self.ended.set()

    # --- observing

    def _facts(self) -> PodFacts:
        seen = self._node.observer.seen(self._pod.uid)
        pod = self._view()
        facts = PodFacts(
            pod=pod,
            now=self._node.clock.now(),
            sandboxes=seen.sandboxes,
            containers=with_stops(seen.containers, self._operator.stopped),
            host_ip=self._node.host.address,
            runtime_name=self._node.runtime_version.name,
            gone=self._gone,
            volumes_ready=self._operator.volumes is not None,
            busy=frozenset(self._tasks),
            probes=self._probes.states(),
            failures=dict(self._failures),
            messages=self._messages,
            resized=self._resized,
            torn_down=self._operator.torn_down,
            eviction=self._eviction,
            closing=self._closing,
            ending_since=self._ending[0] if self._ending is not None else None,
            ending_grace=self._ending[1] if self._ending is not None else 0.0,
        )
        if resizing.asks(facts):
            facts = replace(facts, room=self._node.room(pod))
        sandbox = facts.sandbox
        if sandbox is None:
            return facts
        address = self._node.host.address if pod.spec.host_network else self._node.observer.address(sandbox.id)
        return replace(facts, address=address, addresses=self._node.host.addresses(address))

    def _view(self) -> Pod:
        """The pod with what this agent said last as its status: the API may not have it yet.

        Other controllers' conditions, and a terminal phase that someone else set, come from the API.
        """
        if self._said is None or self._pod.finished:
            return self._pod
        status = msgspec.convert(self._said, PodStatus)
        foreign = tuple(c for c in self._pod.status.conditions if c.type not in OWN)
        status = replaced(status, conditions=(*status.conditions, *foreign))
        return replaced(self._pod, status=status)

    async def _read_messages(self) -> None:
        containers = self._node.observer.seen(self._pod.uid).containers
        self._messages = {c.id: self._messages[c.id] for c in containers if c.id in self._messages}
        for container in containers:
            if container.state is ContainerState.EXITED and container.id not in self._messages:
                spec = spec_of(self._pod, container.name)
                self._messages[container.id] = await self._operator.termination_message(container, spec)

    def _probe_failed(self, container: str, reason: str, message: str) -> None:
        self._operator.report(reason, message, warning=True, container=container)

    # --- acting

    def _begin(self, group: asyncio.TaskGroup, action: Action) -> None:
        if action.key in self._tasks:
            if isinstance(action, StopContainer):
                self._shorten(action)
            return
        if isinstance(action, StopContainer):
            self._deadlines[action.key] = self._node.clock.monotonic() + action.grace_seconds
        self._tasks[action.key] = group.create_task(self._execute(action), name=f"{self._pod.key}-{action.key}")

    def _shorten(self, action: StopContainer) -> None:
        deadline = self._node.clock.monotonic() + action.grace_seconds
        if deadline < self._deadlines.get(action.key, deadline) - _SHORTER:
            self._deadlines[action.key] = deadline
            self._give_up(action.key)

    def _give_up_starts(self) -> None:
        for key in self._operator.interruptible & self._tasks.keys():
            self._give_up(key)

    def _give_up(self, key: str) -> None:
        if key not in self._given_up:
            self._given_up.add(key)
            self._tasks[key].cancel()

    async def _execute(self, action: Action) -> None:
        key = action.key
        try:
            try:
                await self._operator.do(action)
            except asyncio.CancelledError:
                task = asyncio.current_task()
                if key not in self._given_up or task is None:
                    raise
                task.uncancel()
            except RuntimeFailure as failure:
                if not failure.unavailable:
                    self._failed(action, failure)
            except Exception as error:
                self._failed(action, error)
            else:
                self._succeeded(action)
                if key == VOLUMES:
                    # Nothing has changed in the runtime.
                    return
            await self._node.observer.fresh(self._pod.uid)
        finally:
            self._tasks.pop(key, None)
            self._given_up.discard(key)
            self.wake()

    def _succeeded(self, action: Action) -> None:
        self._failures.pop(failure_key(action), None)
        if isinstance(action, ResizeContainer):
            self._resized[action.container.id] = action.spec.resources
        if isinstance(action, SetUpVolumes):
            self._refreshed_for = _fields(self._pod)
            self._refresh_at = self._node.clock.monotonic() + REFRESH_INTERVAL

    def _failed(self, action: Action, error: Exception) -> None:
        key = failure_key(action)
        failure = failures.after(key, error, self._failures.get(key), self._node.clock.now())
        self._failures[key] = failure
        if failure.reason == "InternalError":
            log.error("pod %s: %s failed", self._pod.key, key, exc_info=error)
        else:
            log.info("pod %s: %s failed: %s: %s", self._pod.key, key, failure.reason, error)
        if key == SANDBOX:
            self._operator.report("FailedCreatePodSandBox", f"Failed to create pod sandbox: {error}", warning=True)
        elif key == VOLUMES:
            self._operator.report("FailedMount", str(error), warning=True)
        elif key == TEAR_DOWN:
            self._operator.report("FailedUnMount", str(error), warning=True)

    # --- volumes

    def _refresh_due(self) -> bool:
        """Whether the refresh interval has passed, or the pod's labels or annotations have changed."""
        if self._operator.volumes is None or VOLUMES in self._tasks:
            return False
        return self._node.clock.monotonic() >= self._refresh_at or self._refreshed_for != _fields(self._pod)

    async def _refresh(self) -> None:
        self._refreshed_for = _fields(self._pod)
        self._refresh_at = self._node.clock.monotonic() + REFRESH_INTERVAL
        try:
            await self._node.volumes.refresh(self._pod)
        except Exception:
            log.exception("pod %s: cannot refresh its volumes", self._pod.key)
        finally:
            self._tasks.pop(VOLUMES, None)
            self.wake()


def _fields(pod: Pod) -> tuple[Any, ...]:
    """What of a pod can change and be seen in a downwardAPI volume."""
    return (sorted(pod.metadata.labels.items()), sorted(pod.metadata.annotations.items()))
