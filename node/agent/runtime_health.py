"""Whether the container runtime can run pods: it answers, lists what it has, and starts sandboxes."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable

from kybern import reasons
from kybern.clock import until_tick
from kybern.findings import Finding
from kybern.formatting import sentence
from kybern.problems import FindingSet
from node.agent.pleg import PLEG
from node.findings import on_node
from node.runtime.interface import (
    ContainerRuntimeError,
    DeadlineError,
    PodIdentity,
    Runtime,
    RuntimeVersion,
    SandboxConfig,
)

_INTERVAL = 5.0
_RETRY_INTERVAL = 1.0
_TIMEOUT = 10.0
# Seconds without a successful read of the containers until that is a finding, and until the node is not ready. The
# second is the kubelet's: moving the pods of an engine that is merely busy would spread the load.
_READ_WARNING = 45.0
MAX_READ_DELAY = 180.0
# Seconds between two trials while they work, and while they fail.
_TRIAL_INTERVAL = 60.0
_TRIAL_RETRY_INTERVAL = 10.0
_TRIALS_UNTIL_NOT_READY = 2
# A starved runtime misses some deadlines. A runtime that refuses the connection makes the node not ready at once.
_TIMEOUTS_UNTIL_NOT_READY = 4
# A restart of the runtime is no finding.
_REPORT_AFTER = 20.0
# The sandbox that the agent starts for a trial. No pod has this uid.
TRIAL = PodIdentity("kube-system", "kybern-trial", "kybern-trial")

_SEE_RUNTIME = on_node("see what the runtime says", "sudo journalctl -u docker -u containerd -u crio -n 50")


class RuntimeHealth:
    """`run` prepares the runtime and watches it. `sandboxes_fail` says whether that of some pod keeps failing."""

    def __init__(self, runtime: Runtime, pleg: PLEG, sandboxes_fail: Callable[[], bool]) -> None:
        self._runtime = runtime
        self._pleg = pleg
        self._sandboxes_fail = sandboxes_fail
        # Why the node cannot run pods; empty when it can.
        self.problem = self._no_answer = "it has not answered yet"
        self._no_sandbox = ""
        # How many questions in a row the runtime has not answered in time.
        self._timeouts = 0
        self._findings = FindingSet(_REPORT_AFTER)
        # Set once the runtime has answered for the first time.
        self.ready = asyncio.Event()
        self.on_version: Callable[[RuntimeVersion], None] = lambda version: None
        self.on_change: Callable[[], None] = lambda: None

    async def run(self) -> None:
        """Watch until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            trials: asyncio.Task[None] | None = None
            while True:
                self._no_answer = await self._ask()
                # An earlier agent may have died during a trial.
                due = not self._no_answer and (self._sandboxes_fail() or TRIAL.uid in self._pleg.pods())
                if due and (trials is None or trials.done()):
                    trials = tasks.create_task(self._try_sandboxes(), name="trial sandbox")
                self._judge()
                await asyncio.sleep(_RETRY_INTERVAL if self._no_answer else until_tick(_INTERVAL))

    async def _ask(self) -> str:
        try:
            async with asyncio.timeout(_TIMEOUT):
                version = await self._runtime.version()
            if not self.ready.is_set():
                await self._runtime.prepare()
                # What it can do is known only now.
                version = await self._runtime.version()
        except (DeadlineError, TimeoutError) as failure:
            self._timeouts += 1
            return str(failure) or f"it does not answer within {_TIMEOUT:.0f} s"
        except ContainerRuntimeError as failure:
            self._timeouts = 0
            return str(failure)
        self._timeouts = 0
        self.on_version(version)
        self.ready.set()
        return ""

    async def _try_sandboxes(self) -> None:
        """A pod's sandbox may fail for what the pod asks for. Only a plain one that fails too blames the node."""
        failures = 0
        while refusal := await self._trial():
            failures += 1
            # Only once: the text has new ids each time, and each change is a write.
            if failures == _TRIALS_UNTIL_NOT_READY:
                self._no_sandbox = f"it cannot start a sandbox: {refusal}"
            await asyncio.sleep(_TRIAL_RETRY_INTERVAL)
        self._no_sandbox = ""
        await asyncio.sleep(_TRIAL_INTERVAL)

    async def _trial(self) -> str:
        await self._remove_trials()
        try:
            await self._runtime.run_sandbox(SandboxConfig(TRIAL, host_network=True))
        except ContainerRuntimeError as failure:
            return "" if failure.unavailable else sentence(str(failure))
        finally:
            await self._remove_trials()
        return ""

    async def _remove_trials(self) -> None:
        with contextlib.suppress(ContainerRuntimeError):
            for sandbox in await self._runtime.sandboxes(TRIAL.uid):
                await self._runtime.remove_sandbox(sandbox.id)

    def _judge(self) -> None:
        delay = self._pleg.delay()
        unread = f"it does not list its containers: {self._pleg.problem or 'no answer'}"
        findings = []
        if down := self._no_answer or (unread if delay > _READ_WARNING else ""):
            cause = f"The node cannot start or stop pods, because its container runtime fails: {sentence(down)}."
            findings.append(Finding(reasons.RUNTIME_DOWN, cause, _SEE_RUNTIME))
        elif self._no_sandbox:
            cause = f"The node cannot start pods, although its container runtime answers: {self._no_sandbox}."
            findings.append(Finding(reasons.SANDBOXES_FAIL, cause, _SEE_RUNTIME))
        self._findings.replace(findings)
        problem = self._no_answer or (unread if delay > MAX_READ_DELAY else self._no_sandbox)
        may_be_slow = 0 < self._timeouts < _TIMEOUTS_UNTIL_NOT_READY
        if problem != self.problem and not may_be_slow:
            self.problem = problem
            self.on_change()
