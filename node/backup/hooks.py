"""Runs commands in containers before and after a backup.

A pre-hook may lock a database, so its post-hook must run whatever happens to the backup, the master or the agent. The
pending post-hook is therefore first written to a file on the node, named after the pod. The file stays until the
post-hook has run or the pod is gone.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Coroutine, Sequence
from pathlib import Path
from typing import Any, TypeVar
from weakref import WeakValueDictionary

import msgspec

from kybern import atomic_file, linux, reasons
from kybern.api.syntax.file_names import FileName, below
from kybern.backoff import Backoff
from kybern.backups.errors import BackupError
from kybern.findings import Finding, Next, Ref
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.problems import problems
from kybern.tasks import spawn
from node.backup import processes
from node.runtime.interface import ContainerRuntimeError, ContainerState, PodIdentity, Runtime
from node.volumes.interface import Blocking, run_in_thread

log = logging.getLogger(__name__)

T = TypeVar("T")

_MAX_OUTPUT_LENGTH = 300
# Seconds that a runtime may take to start a command, and to notice that a container has ended.
_EXEC_DELAY = 10.0
_EXIT_DELAY = 1.0
_POLL_INTERVAL = 0.5
_MAX_RETRY_INTERVAL = 10.0
# This timeout is well within the time that systemd gives the agent to stop.
_CLOSE_TIMEOUT = 10.0
_FAILED = reasons.POST_HOOK_FAILED
_FAILED_TTL = 3600.0
_ERRORS = (BackupError, ContainerRuntimeError, OSError)


class _PendingHook(msgspec.Struct, frozen=True):
    """The stored record of a post-hook that still has to run.

    `container_id` and `began` say in which container the pre-hook was started, and when, by CLOCK_BOOTTIME.
    """

    pod: PodIdentity
    container: str
    command: list[str]
    timeout: float
    container_id: str
    began: float


class _NotRunningError(BackupError):
    """A hook's container is not running, or has exited while the hook ran."""


def name_of(container: str, pod: str) -> str:
    """Return the phrase that names a container and its pod in messages."""
    return f"container {container} of pod {pod}"


async def running_id(runtime: Runtime, pod_uid: str, container: str) -> str:
    """Return the runtime's id of a pod's running container, or an empty string. Raises ContainerRuntimeError."""
    attempts = await runtime.containers(pod_uid)
    return next((c.id for c in attempts if c.name == container and c.state is ContainerState.RUNNING), "")


class Hooks:
    """Runs the backup hooks of this node's pods, and retries post-hooks that could not run.

    A backup locks each pod from its pre-hook to its post-hook, so the hooks of two backups never interleave.
    """

    def __init__(self, folder: Path, runtime: Runtime, blocking: Blocking = run_in_thread) -> None:
        self._folder = folder
        self._runtime = runtime
        self._blocking = blocking
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._sessions: set[asyncio.Task[Any]] = set()
        self._retries: dict[str, asyncio.Task[None]] = {}

    async def recover(self) -> None:
        """Start running, in the background, the post-hooks that a previous run of the agent has left pending."""
        for file in await self._blocking(lambda: list(self._folder.glob("*.json"))):
            self._retry(file.stem)

    async def close(self) -> None:
        """Wait briefly for running hooks, then cancel them. The agent runs pending post-hooks at its next start."""
        if self._sessions:
            await asyncio.wait(self._sessions, timeout=_CLOSE_TIMEOUT)
        tasks = [*self._sessions, *self._retries.values()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    @contextlib.asynccontextmanager
    async def around(self, hooks: Sequence[pb.BackupHook], warnings: list[str]) -> AsyncIterator[None]:
        """Run the pre-hooks before the block and the post-hooks after it. Adds to `warnings` what could not run.

        Raises:
            BackupError, ContainerRuntimeError, OSError: the first failure.
        """
        ready, over = asyncio.Event(), asyncio.Event()

        async def run() -> None:
            """Run the pre-hooks, wait until the backup is over, and run the post-hooks."""
            async with contextlib.AsyncExitStack() as stack:
                for hook in sorted(hooks, key=lambda hook: hook.container.pod_uid):
                    if (hook.pre or hook.post) and not over.is_set():
                        await stack.enter_async_context(self.around_one(hook, warnings))
                ready.set()
                await over.wait()

        # The hooks run in a separate task that outlives a cancelled backup, so that no post-hook overtakes its
        # pre-hook.
        session = self._spawn(run())
        session.add_done_callback(lambda _: ready.set())
        try:
            await ready.wait()
            if session.done():
                session.result()
            yield
        except Exception:
            over.set()
            await asyncio.wait([session])
            raise
        finally:
            over.set()
        await asyncio.wait([session])
        session.result()

    def _spawn(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Start a task for a backup's hooks, and keep track of it so that `close` can wait for it."""
        task = spawn(work, name="backup hooks", expected=_ERRORS)
        self._sessions.add(task)
        task.add_done_callback(self._sessions.discard)
        return task

    @contextlib.asynccontextmanager
    async def around_one(self, hook: pb.BackupHook, warnings: list[str]) -> AsyncIterator[None]:
        """Lock one pod, record its post-hook on disk, and run its hooks before and after the block."""
        ref = hook.container
        pod, name = PodIdentity(ref.namespace, ref.pod, ref.pod_uid), name_of(ref.container, ref.pod)
        async with self._locks.setdefault(pod.uid, asyncio.Lock()):
            await self._run_recorded(pod.uid)
            if not (container_id := await running_id(self._runtime, pod.uid, ref.container)):
                warnings.append(f"the hooks in {name} did not run, because it is not running")
                yield
                return
            began = linux.seconds_since_boot()
            owed = _PendingHook(pod, ref.container, list(hook.post), hook.timeout, container_id, began)
            if owed.command:
                await self._blocking(lambda: atomic_file.write(self._file(pod.uid), msgspec.json.encode(owed)))
            try:
                with contextlib.suppress(_NotRunningError):
                    await self._run("pre-hook", hook.pre, owed, container_id)
                yield
                restarted = await running_id(self._runtime, pod.uid, ref.container) != container_id
            except Exception as error:
                with contextlib.suppress(*_ERRORS):
                    await self._run_pending(owed, pre_may_run=isinstance(error, ContainerRuntimeError))
                raise
            if restarted:
                warnings.append(f"{name} ended during the backup, and with it what its pre-hook did")
            try:
                await self._run_pending(owed, pre_may_run=False)
            except BackupError as error:
                if not restarted and not isinstance(error, _NotRunningError):
                    raise
                warnings.append(str(error))

    async def _run(self, kind: str, command: Sequence[str], owed: _PendingHook, container_id: str) -> None:
        """Execute a hook's command in a container, and raise BackupError if the command fails.

        ContainerRuntimeError means that the runtime is unavailable, so it is unknown whether the command ran.
        """
        if not command:
            return
        hook = f"the {kind} in {name_of(owed.container, owed.pod.name)}"
        overdue: set[int] = set()
        watching = spawn(self._watch_timeout(container_id, owed.timeout, overdue), name="backup hook's timeout")
        try:
            result = await self._runtime.exec_sync(container_id, list(command), owed.timeout, is_hook=True)
        except ContainerRuntimeError as error:
            if error.unavailable:
                raise
            text = f"{hook} failed: {error}"
        else:
            if result.exit_code == 0:
                return
            output = " ".join(result.output.decode(errors="replace").split())[-_MAX_OUTPUT_LENGTH:]
            text = f"{hook} failed with exit code {result.exit_code}: {output}".removesuffix(": ")
        finally:
            watching.cancel()
        await asyncio.sleep(_EXIT_DELAY)
        if overdue:
            # The runtime kills only the timed-out command itself. Its children are killed here, or one could take a
            # lock after the post-hook has released it.
            await self._blocking(lambda: processes.kill_orphans(container_id, overdue))
        if await running_id(self._runtime, owed.pod.uid, owed.container) != container_id:
            raise _NotRunningError(f"{hook} ended with its container")
        raise BackupError(text)

    async def _watch_timeout(self, container_id: str, timeout: float, pids: set[int]) -> None:
        """Collect in `pids` the possible PIDs of a hook that times out, and keep killing their orphaned children.

        No runtime reports a command's PID, so the candidates are the commands that started with the hook and still run.
        """
        began = linux.seconds_since_boot()
        await asyncio.sleep(timeout - _POLL_INTERVAL)
        pids.update(await self._blocking(lambda: processes.execs(container_id, began, began + _EXEC_DELAY)))
        await asyncio.sleep(_POLL_INTERVAL)
        # The children are killed repeatedly, because containerd does not answer while a child has the command's output
        # open.
        while pids:
            await asyncio.sleep(_POLL_INTERVAL)
            await self._blocking(lambda: processes.kill_orphans(container_id, pids))

    def _file(self, pod_uid: str) -> Path:
        """Return the path of the file that records a pod's pending post-hook."""
        return below(self._folder, FileName(f"{pod_uid}.json"))

    async def _run_pending(self, owed: _PendingHook, *, pre_may_run: bool) -> None:
        """Run a pending post-hook. Report a finding if it fails, or schedule a retry if it cannot run yet."""
        if not owed.command:
            return
        about = Ref("Pod", owed.pod.name, owed.pod.namespace)
        try:
            if pre_may_run:
                await self._await_pre_hook(owed)
            await self._run_post_hook(owed)
        except (_NotRunningError, ContainerRuntimeError):
            self._retry(owed.pod.uid)
            raise
        except BackupError:
            # The finding omits the hook's output, because anybody who may read Nodes can see the finding.
            cause = f"The backup's post-hook in container {owed.container} failed, so its data may still be locked."
            step = Next("Run the hook by hand", f"kubectl -n {about.namespace} describe pod {about.name}")
            problems().report(Finding(_FAILED, cause, step, about), ttl=_FAILED_TTL)
            await self._forget(owed.pod.uid)
            raise
        problems().resolve(_FAILED, about)
        await self._forget(owed.pod.uid)

    async def _run_post_hook(self, owed: _PendingHook) -> None:
        """Run a post-hook in its container. Raise _NotRunningError if the pod exists but the container does not run."""
        if container_id := await running_id(self._runtime, owed.pod.uid, owed.container):
            await self._run("post-hook", owed.command, owed, container_id)
        elif await self._runtime.sandboxes(owed.pod.uid):
            # The post-hook stays pending, because the pre-hook's effect may be stored in the volume, and outlast the
            # container.
            name = name_of(owed.container, owed.pod.name)
            raise _NotRunningError(f"the post-hook in {name} runs once that has started again")

    async def _forget(self, pod_uid: str) -> None:
        """Delete the record of a pod's pending post-hook."""
        await self._blocking(lambda: self._file(pod_uid).unlink(missing_ok=True))

    async def _await_pre_hook(self, owed: _PendingHook) -> None:
        """Wait until a pre-hook that may still be running has ended or timed out.

        A command keeps running when the agent that started it dies, and may not have taken its lock yet.
        """
        while linux.seconds_since_boot() < owed.began + owed.timeout and await self._blocking(  # noqa: ASYNC110
            lambda: bool(processes.execs(owed.container_id, owed.began, owed.began + _EXEC_DELAY))
        ):
            await asyncio.sleep(_POLL_INTERVAL)

    async def _run_recorded(self, pod_uid: str) -> bool:
        """Try to run a pod's recorded post-hook, if there is one. Return False if the post-hook is still pending."""
        try:
            owed = msgspec.json.decode(await self._blocking(self._file(pod_uid).read_bytes), type=_PendingHook)
            await self._run_pending(owed, pre_may_run=True)
        except FileNotFoundError:
            pass
        except _NotRunningError:
            return False
        except (BackupError, msgspec.DecodeError) as error:
            log.warning("giving up the pending post-hook of pod %s: %s", pod_uid, type(error).__name__)
            await self._forget(pod_uid)
        return True

    def _retry(self, pod_uid: str) -> None:
        """Start a background task that retries a pod's pending post-hook, unless such a task exists."""

        async def retry() -> None:
            """Retry a pod's pending post-hook with backoff, until it is no longer pending."""
            backoff = Backoff(base=_POLL_INTERVAL, cap=_MAX_RETRY_INTERVAL)
            while True:
                async with self._locks.setdefault(pod_uid, asyncio.Lock()):
                    with contextlib.suppress(ContainerRuntimeError, OSError):
                        if await self._run_recorded(pod_uid):
                            del self._retries[pod_uid]
                            return
                await asyncio.sleep(backoff.next())

        if pod_uid not in self._retries:
            self._retries[pod_uid] = spawn(retry(), name="post-hook")
