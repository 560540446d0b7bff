"""Makes a volume's files consistent for a backup: runs commands in containers, and pauses containers."""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from kybern.api.errors import StatusError
from kybern.pb.v1 import node_agent_pb2 as pb
from node.backup.restic import BackupError
from node.runtime.interface import ContainerRuntimeError, ContainerState, Runtime
from node.runtime.stats import cgroups
from node.serving import container_lookup

_MAX_OUTPUT_LENGTH = 300
_FREEZE_INTERVAL = 0.02
# In /proc/PID/maps: a writable shared mapping that is not shared memory. Its device does not tell whose file it is.
_SHARED_FILE = re.compile(r"^\S+ .w.s \S+ \S+ \d+ +/(?!dev/|SYSV|memfd:|\[aio\])", re.M)
# A process of its own, which thaws the container when its input ends or the time is up, even if the agent has died.
_FREEZE = 'trap "" INT TERM HUP; echo "$2" >"$1" || exit; timeout "$4" cat; code=$?; echo "$3" >"$1"; exit $code'


def _name(hook: pb.BackupHook) -> str:
    return f"container {hook.container.container} of pod {hook.container.pod}"


async def _container_id(runtime: Runtime, hook: pb.BackupHook) -> str:
    ref = hook.container
    with contextlib.suppress(StatusError):
        latest = container_lookup.attempts(
            await runtime.containers(), ref.namespace, ref.pod, ref.pod_uid, ref.container
        )[0]
        if latest.state is ContainerState.RUNNING:
            return latest.id
    raise BackupError(f"{_name(hook)} has a backup hook and is not running")


async def _run(runtime: Runtime, hook: pb.BackupHook, kind: str, command: Sequence[str]) -> None:
    if not command:
        return
    try:
        result = await runtime.exec_sync(await _container_id(runtime, hook), list(command), hook.timeout)
    except ContainerRuntimeError as error:
        raise BackupError(f"the {kind} in {_name(hook)} failed: {error}") from error
    if result.exit_code != 0:
        output = " ".join(result.output.decode(errors="replace").split())[-_MAX_OUTPUT_LENGTH:]
        text = f"the {kind} in {_name(hook)} failed with exit code {result.exit_code}: {output}"
        raise BackupError(text.removesuffix(": "))


@contextlib.asynccontextmanager
async def hooked(runtime: Runtime, hooks: Sequence[pb.BackupHook]) -> AsyncIterator[None]:
    """Run the pre-hooks before the block. The post-hook of each that was begun runs at the end, whatever happens.

    Raises:
        BackupError: the first failure.
    """
    begun: list[pb.BackupHook] = []
    failures: list[BackupError] = []
    try:
        for hook in hooks:
            begun.append(hook)
            await _run(runtime, hook, "pre-hook", hook.pre)
        yield
    finally:
        for hook in reversed(begun):
            try:
                await _run(runtime, hook, "post-hook", hook.post)
            except BackupError as error:
                failures.append(error)
    if failures:
        raise failures[0]


@dataclass(frozen=True, slots=True)
class Freezer:
    """The freezer of a cgroup: what is written to `control`, and what `state` says once all processes stand still."""

    control: Path
    freeze: str
    thaw: str
    state: Path
    frozen: str


def freezer_of(membership: str, container_id: str, root: Path = cgroups.CGROUPS) -> Freezer | None:
    """The freezer of a container, from /proc/PID/cgroup of one of its processes. Pure."""
    groups = cgroups.groups(membership)
    # The process may be in a cgroup below the container's.
    hierarchy = "freezer" if container_id in groups.get("freezer", "") else ""
    match = re.match(rf"/(.*?{re.escape(container_id)}[^/]*)", groups.get(hierarchy, ""))
    if match is None:
        return None
    if hierarchy:
        file = root / "freezer" / match[1] / "freezer.state"
        return Freezer(file, "FROZEN", "THAWED", file, "FROZEN")
    return Freezer(root / match[1] / "cgroup.freeze", "1", "0", root / match[1] / "cgroup.events", "frozen 1")


def _processes(container_id: str) -> dict[Path, Freezer]:
    processes = {}
    for process in cgroups.PROC.glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if (freezer := freezer_of((process / "cgroup").read_text(), container_id)) is not None:
                processes[process] = freezer
    return processes


def _maps_files(container_id: str) -> bool:
    for process in _processes(container_id):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if _SHARED_FILE.search((process / "maps").read_text(errors="replace")):
                return True
    return False


@contextlib.asynccontextmanager
async def paused(runtime: Runtime, hook: pb.BackupHook) -> AsyncIterator[bool]:
    """Freeze a container for the block. Yields whether it writes to files through mmap, which file times miss.

    Raises:
        BackupError: when it cannot be frozen, or the block outlasts the hook's timeout.
    """
    container_id = await _container_id(runtime, hook)
    freezer = next(iter((await asyncio.to_thread(_processes, container_id)).values()), None)
    if freezer is None:
        raise BackupError(f"{_name(hook)} cannot be paused: its cgroup was not found")
    arguments = (str(freezer.control), freezer.freeze, freezer.thaw, f"{hook.timeout:g}")
    keeper = await asyncio.create_subprocess_exec("sh", "-c", _FREEZE, "sh", *arguments, stdin=asyncio.subprocess.PIPE)
    try:
        while freezer.frozen not in freezer.state.read_text():
            if keeper.returncode is not None:
                raise BackupError(f"{_name(hook)} cannot be paused through {freezer.control}")
            await asyncio.sleep(_FREEZE_INTERVAL)
        yield await asyncio.to_thread(_maps_files, container_id)
    finally:
        if keeper.stdin is not None:
            keeper.stdin.close()
        code = await keeper.wait()
    if code != 0:
        raise BackupError(f"{_name(hook)} may be paused for {hook.timeout:g} s, and reading its changes took longer")
