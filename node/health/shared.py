"""Names the container that takes too much of something that pods share with the host. Changes nothing."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from pathlib import Path

from kybern import reasons
from kybern.api.types import Pod
from kybern.findings import Finding, Next, Ref
from kybern.formatting import argument, command_line, size
from node.agent.agent import Agent
from node.agent.containers.qos import effective_resources
from node.agent.state.model import EVICTED, is_live
from node.findings import on_node, warning
from node.network.linux.sysctl import exhausted_conntrack
from node.runtime.interface import Container, PodIdentity
from node.runtime.logs.reader import parts
from node.runtime.process_bounds import processes_of
from node.runtime.stats import shared
from node.runtime.stats.cgroups import PROC, read_file

_NEARLY_ALL = 0.9
# A smaller limit may be meant to fit exactly, so it counts only once it has refused a process.
_MIN_LOOSE_LIMIT = 500
# More than one rotated file within a minute.
_LOG_FLOOD_BYTES = 15 << 20
_LOG_FLOOD_SECONDS = 60.0
_BUSY_DISK_WAIT = 0.4
_MIN_WRITTEN_BYTES_PER_SECOND = 2 << 20
# Who has less of a table is not the one that has filled it.
_MIN_SHARE = 0.25
# A container that was ended runs again within seconds, and its owner should still learn of it.
_MEMORY_REPORT_TIME = timedelta(minutes=10)
_EVICTED_USE = re.compile(r"Container (\S+) was using (\d+)Ki, request is \S+ has larger consumption of memory")

# Running containers, each with the folder of its control group.
Groups = Sequence[tuple[Container, str]]


class SharedResourceCheck:
    """The health checks for processes, memory, logs, disk writes and the kernel's tables."""

    def __init__(self, agent: Agent, proc: Path = PROC) -> None:
        self._agent = agent
        self._node = agent.context
        self._proc = proc
        # Bytes by container id, and when they were read. Empty unless the disk was busy then.
        self._written: dict[str, int] = {}
        self._written_at = 0.0

    async def look(self) -> list[Finding]:
        """Return the warnings about all but disk writes."""
        now, pleg, running = self._node.clock.now(), self._node.pleg, self._running()
        pods = list(self._agent.pods.all())

        def read() -> list[Finding]:
            groups = self._groups(running)
            return [
                *at_process_limits(groups),
                *log_floods(running, now),
                *table_holders(groups, self._proc),
                *connection_holders(pods, self._proc),
            ]

        ended = [finding for pod in pods for finding in ended_for_memory(pod, pleg.seen(pod.uid).containers, now)]
        return ended + await self._node.blocking(read)

    async def writes(self) -> list[Finding]:
        """Return a warning about the container that writes most, while processes wait for the disk."""
        before, self._written = self._written, {}
        if shared.disk_wait(self._proc) < _BUSY_DISK_WAIT:
            return []
        running = self._running()
        self._written = await self._node.blocking(
            lambda: {c.id: shared.written_bytes(folder, self._proc) for c, folder in self._groups(running)}
        )
        since, self._written_at = self._written_at, self._node.clock.monotonic()
        return heaviest_writer(running, before, self._written, self._written_at - since)

    def _running(self) -> list[Container]:
        return [c for pod in self._node.pleg.pods().values() for c in pod.containers if is_live(c)]

    def _groups(self, containers: Iterable[Container]) -> Groups:
        folders = group.containers("pids") if (group := self._agent.pods_group) is not None else {}
        return [(container, folders[container.id]) for container in containers if container.id in folders]


def at_process_limits(groups: Groups) -> Iterator[Finding]:
    """A warning for each container that has nearly all the processes that it may have. Blocks."""
    for container, folder in groups:
        processes = processes_of(folder)
        if processes is None or processes.limit is None or processes.count < _NEARLY_ALL * processes.limit:
            continue
        if processes.limit >= _MIN_LOOSE_LIMIT or _was_refused(folder):
            cause = (
                f"Container {container.name} has all or nearly all of the {processes.limit:,} processes and threads "
                "that it may have. Ended processes count until their parent collects them."
            )
            text = "If it leaks them, give it an init process (`init: true` in a Compose file). See its log"
            yield warning(reasons.PROCESS_LIMIT_REACHED, cause, _see_log(text, container), _ref(container.pod))


def ended_for_memory(pod: Pod, containers: Iterable[Container], now: datetime) -> Iterator[Finding]:
    """A warning if the node has lately evicted the pod for memory, or killed a container without a limit. Pure."""

    def lately(time: datetime | None) -> bool:
        return time is not None and abs(now - time) < _MEMORY_REPORT_TIME

    cause = ""
    killed = {c.name for c in containers if c.reason == "OOMKilled" and lately(c.finished_at)}
    for spec in (*pod.spec.init_containers, *pod.spec.containers):
        if spec.name in killed and "memory" not in effective_resources(pod.spec, spec).limits:
            cause = f"Container {spec.name} has no memory limit, and was killed when its node ran out of memory."
    if pod.status.reason == EVICTED and (uses := _EVICTED_USE.findall(pod.status.message)):
        name, kibibytes = max(uses, key=lambda use: int(use[1]))
        if any(c.type == "DisruptionTarget" and lately(c.last_transition_time) for c in pod.status.conditions):
            used = size(int(kibibytes) << 10)
            cause = f"Container {name} used {used} when its node ran out of memory, so its pod was evicted."
    if cause:
        step = Next("Set memory requests and limits. See what the pods use", "kubectl top pods -A --containers")
        yield warning(reasons.NODE_MEMORY_EXHAUSTED, cause, step, _ref(pod))


def log_floods(containers: Iterable[Container], now: datetime) -> Iterator[Finding]:
    """A warning for each container whose log is rotated all the time. Blocks."""
    for container in containers:
        if container.log_path and _rotated_bytes(container.log_path, now.timestamp()) >= _LOG_FLOOD_BYTES:
            cause = (
                f"Container {container.name} writes more than 10 MiB of log a minute. That loads its node, and only "
                "its latest output is kept."
            )
            yield warning(reasons.LOG_FLOOD, cause, _see_log("See what it writes", container), _ref(container.pod))


def heaviest_writer(
    containers: Iterable[Container], before: Mapping[str, int], after: Mapping[str, int], seconds: float
) -> list[Finding]:
    """The warning for a busy disk, from the bytes that containers had written at two times. Pure."""
    written = [(after[c.id] - before[c.id], c) for c in containers if c.id in before and c.id in after]
    amount, container = max(written, key=lambda entry: entry[0], default=(0, None))
    if container is None or amount <= _MIN_WRITTEN_BYTES_PER_SECOND * seconds:
        return []
    cause = f"Container {container.name} writes most to its node's disk, which is so busy that programs wait for it."
    step = _see_log("If that is not meant to be, see what it does", container)
    return [warning(reasons.DISK_BUSY, cause, step, _ref(container.pod))]


def table_holders(groups: Groups, proc: Path) -> Iterator[Finding]:
    """A warning for each full table of the kernel, about the container that holds much of it, if one does. Blocks."""
    for table in shared.full_tables(proc):
        holdings = [(shared.held(table, folder, proc), container) for container, folder in groups]
        amount, container = max(holdings, key=lambda entry: entry[0], default=(0, None))
        limit = table.size(proc)
        step = on_node("allow more, unless a program leaks them", f"sudo sysctl {table.sysctl}={2 * limit}")
        cause = f"The node is running out of {table.entries}, of which it allows {limit:,}."
        if container is not None and amount >= _MIN_SHARE * limit:
            cause += f" Container {container.name} holds the most."
            yield warning(reasons.KERNEL_TABLE_FULL, cause, step, _ref(container.pod))
        else:
            yield warning(reasons.KERNEL_TABLE_FULL, cause, step)


def connection_holders(pods: Iterable[Pod], proc: Path) -> Iterator[Finding]:
    """A warning for each pod that has much of a nearly full table of tracked connections. Blocks."""
    if exhausted_conntrack(proc / "sys") is None:
        return
    shares = shared.connection_shares(proc)
    for pod in pods:
        if not pod.spec.host_network and not pod.finished and shares.get(pod.status.pod_ip, 0) >= _MIN_SHARE:
            cause = f"Pod {pod.name} has a quarter or more of its node's tracked connections, which are running out."
            command = command_line("kubectl", "logs", pod.name, "-n", pod.namespace, "--all-containers", "--tail=20")
            yield warning(reasons.CONNTRACK_FILLING, cause, Next("See what it does", command), _ref(pod))


def _was_refused(folder: str) -> bool:
    with contextlib.suppress(OSError):
        return read_file(f"{folder}/pids.events").split()[1] != "0"
    return False


def _rotated_bytes(path: Path, now: float) -> int:
    """The size of the files that were rotated lately."""
    with contextlib.suppress(OSError):
        # A rotation changes the folder, so a quiet log costs no listing.
        if abs(now - path.parent.stat().st_mtime) < _LOG_FLOOD_SECONDS:
            files = [part.lstat() for part in parts(path)[1:]]
            return sum(file.st_size for file in files if abs(now - file.st_mtime) < _LOG_FLOOD_SECONDS)
    return 0


def _see_log(text: str, container: Container) -> Next:
    pod = container.pod
    return Next(
        text,
        command_line("kubectl", "logs", pod.name, "-n", pod.namespace, "-c", argument(container.name), "--tail=20"),
    )


def _ref(pod: Pod | PodIdentity) -> Ref:
    return Ref("Pod", pod.name, pod.namespace)
