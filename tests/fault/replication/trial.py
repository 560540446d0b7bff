"""Rounds of overlapping faults under a workload on a replicated volume, and the checks after each."""

from __future__ import annotations

import asyncio
import contextlib
import random
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from typing import Any

from cli.data.volumes.promotion import promoted
from kybern.api.errors import StatusError
from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES
from kybern.api.kinds.storage import STORAGE_CLASSES
from kybern.api.records import replication
from kybern.api.records.replication import Replication, Standing
from kybern.api.types import decode
from kybern.client.interface import Client
from kybern.findings import Ref
from lab.cluster import faults
from lab.cluster.state import Lab
from lab.host import packet_filter
from lab.host.packet_filter import Flow
from node.volumes.replicated.drbd import Status, parse_status
from node.volumes.replicated.protocol import Disk
from tests.fault.backups.trial import say
from tests.fault.replication.history import History, Workload, rivals
from tests.fault.replication.machines import VOLUMES
from tests.fault.replication.nodes import DrivenNode

# The kinds of faults, and their weights. Each hits the primary or the peer, except the last two.
MIX: Mapping[str, float] = {
    "power": 3, "link": 5, "disconnect": 5, "isolation": 2, "masters": 4, "disk": 2, "stall": 3, "full": 2, "agent": 4,
    "both": 1, "quorum": 3,
}  # fmt: skip
_TIMEOUT = 600.0
_ATTEMPT_TIMEOUT = 30.0


def stateful_set(storage_class: str, size: str) -> dict[str, Any]:
    claim: dict[str, Any] = {"accessModes": ["ReadWriteOnce"], "storageClassName": storage_class}
    claim["resources"] = {"requests": {"storage": size}}
    container = {"name": "db", "image": "db", "volumeMounts": [{"name": "data", "mountPath": "/data"}]}
    spec = {
        "selector": {"matchLabels": {"app": "db"}},
        "template": {"metadata": {"labels": {"app": "db"}}, "spec": {"containers": [container]}},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
    }
    return {"metadata": {"name": "db"}, "spec": spec}


class Trial:
    """A violation raises AssertionError."""

    def __init__(
        self,
        lab: Lab,
        admin: Client,
        nodes: Mapping[str, DrivenNode],
        workload: Workload,
        mix: Mapping[str, float],
        seed: int,
    ) -> None:
        self._lab, self._admin, self._nodes, self._rng = lab, admin, nodes, random.Random(seed)
        self._mix = mix
        self.history = History(workload)
        self.counts: Counter[str] = Counter()
        # Seconds from the primary's power cut until the other node had the volume mounted.
        self.failovers: list[float] = []
        self._clients: dict[str, list[asyncio.Task[None]]] = {}
        # By kind and node, how many faults hold: they overlap.
        self._holding: Counter[tuple[str, str]] = Counter()
        self._port = replication.FIRST_PORT
        self._flows: list[tuple[str, Flow]] = []
        self._booting: dict[str, asyncio.Task[None]] = {}

    async def run(self, count: int, kinds: Sequence[str], min_copies: int, *, overlap: int, remounts: bool) -> None:
        try:
            for name in self._nodes:
                self._boot(name)
            await asyncio.gather(*self._booting.values())
            parameters = {"failover": "true", "minCopies": str(min_copies)}
            kind = {"metadata": {"name": "tried"}, "provisioner": replication.PROVISIONER, "parameters": parameters}
            await self._admin.create(STORAGE_CLASSES, {**kind, "volumeBindingMode": "WaitForFirstConsumer"})
            await self._admin.create(STATEFUL_SETS, stateful_set("tried", self.history.workload.size), "default")
            record = await self._check()
            self._port += record.minor
            while self.counts["faults"] < count:
                size = min(count - self.counts["faults"], self._rng.randint(2, overlap))
                await (self._scripted(record, kinds) if kinds else self._round(record, size))
                self.counts["rounds"] += 1
                before, record = record, await self._check()
                self.counts["changes of the primary"] += record.term - before.term
            flushes = sum(node.machine.drbd_flushes() for node in self._nodes.values())
            assert not flushes, f"{flushes} flushes have reached DRBD"
            if remounts:
                record = await self._mount_with_barriers(record)
            await self._compare_copies(record)
        finally:
            tasks = [*self._booting.values(), *(task for tasks in self._clients.values() for task in tasks)]
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _round(self, record: Replication, size: int) -> None:
        rng = self._rng
        kinds = rng.choices(list(self._mix), list(self._mix.values()), k=size)
        if resynchronizes := rng.random() < 0.2 and record.policy.min_copies == 1:
            await self._resynchronize(record)
            self.counts["faults in a resynchronization"] += 1
        heals = []
        for kind in kinds:
            # A machine that is off can have no further fault.
            roles = [role for role in ("primary", "primary", "peer") if self._is_up(getattr(record, role))]
            if not roles:
                break
            role = rng.choice(roles)
            heals.append(await self._inject(kind, role, getattr(record, role)))
            await asyncio.sleep(rng.choice((0, rng.uniform(0, 1), rng.uniform(0, 8))))
        # A node is lost after 8 s.
        await asyncio.sleep(rng.choice((rng.uniform(0, 8), rng.uniform(10, 18))))
        for heal in rng.sample(heals, len(heals)):
            await heal()
            await asyncio.sleep(rng.choice((0, rng.uniform(0, 10))) * (len(heals) > 1))
        if resynchronizes:
            await asyncio.gather(*self._booting.values())
            await self._set_rate(record, record.policy.rebuild_rate)

    async def _scripted(self, record: Replication, kinds: Sequence[str]) -> None:
        """Faults of the primary, which last until the peer has taken over."""
        began, heals = time.monotonic(), []
        for number, kind in enumerate(kinds[self.counts["rounds"] % len(kinds)].split("+")):
            # Time for a commit to be under way.
            await asyncio.sleep(min(number, 1))
            heals.append(await self._inject(kind, "primary", record.primary))
        machine = self._nodes[record.peer].machine
        await self._until(lambda: machine.read(f"/sys/fs/ext4/drbd{record.minor}/errors_count"), "the peer mounts it")
        self.failovers.append(round(time.monotonic() - began, 1))
        await self._committing(record.peer)
        for heal in heals:
            await heal()

    async def _mount_with_barriers(self, record: Replication) -> Replication:
        """Give the volume the options of an older agent. The next agent must change them while the workload runs."""
        node, server = self._nodes[record.primary], self.history.commits[-1].server

        async def is_remounted() -> bool:
            options = await node.machine.read(f"/proc/fs/ext4/drbd{record.minor}/options")
            return "nobarrier" in options and "init_itable=" not in options

        # Otherwise a connection that a busy host breaks before the agent's remount would hang the device.
        await node.machine.write(f"/sys/block/drbd{record.minor}/queue/write_cache", "write through")
        await node.machine.run("mount", "-o", "remount,barrier,init_itable", f"{record.folder}/mount")
        await node.kill_agent()
        await node.start_agent()
        await self._until(is_remounted, "the agent remounts the volume")
        record = await self._check()
        assert self.history.commits[-1].server == server, "the remount has restarted the workload"
        return record

    async def _resynchronize(self, record: Replication) -> None:
        """Return while the peer is catching up."""
        machine, flow = self._nodes[record.primary].machine, (record.primary, Flow(True, (record.peer,)))
        self._filter([flow])

        async def is_alone() -> bool:
            return (latest := await self.record()) is not None and latest.standing is Standing.STALE

        async def is_syncing() -> bool:
            return (await self._status(record.primary)).activity == "SyncSource"

        await self._until(is_alone, "the primary goes on alone")
        await machine.must(f"dd if=/dev/zero of={record.mount_point}/ballast bs=1M count=8 conv=fsync,notrunc")
        await self._set_rate(record, 1 << 20)
        self._filter([])
        await self._until(is_syncing, "the peer catches up")

    async def _set_rate(self, record: Replication, rate: int) -> None:
        for node in self._nodes.values():
            await node.machine.run(
                "drbdsetup", "disk-options", str(record.minor), f"--c-max-rate={rate >> 10}", check=False
            )

    # --- faults

    async def _inject(self, kind: str, role: str, name: str) -> Callable[[], Awaitable[None]]:
        """Begin a fault; the result ends it."""
        self.counts.update(["faults", kind])
        whom = "" if kind in ("both", "quorum") else f" of the {role}, {name}"
        say(f"fault {self.counts['faults']}: {kind}{whom}")
        stack = contextlib.AsyncExitStack()
        parts = {"both": [("power", node) for node in self._nodes], "quorum": [("quorum", "")]}
        parts["isolation"] = [("cable", name), ("masters", name)]
        for part, node in parts.get(kind, [(kind, name)]):
            await stack.enter_async_context(getattr(self, f"_{part}")(node))
        return stack.aclose

    @contextlib.contextmanager
    def _hold(self, kind: str, name: str):
        self._holding[kind, name] += 1
        yield
        self._holding[kind, name] -= 1

    async def _cut_power(self, name: str) -> None:
        node, tasks = self._nodes[name], [self._booting.pop(name, None), *self._clients.pop(name, ())]
        node.machine.power_off()
        await node.kill_agent()
        for task in filter(None, tasks):
            task.cancel()
        await asyncio.gather(*filter(None, tasks), return_exceptions=True)

    def _boot(self, name: str) -> None:
        node = self._nodes[name]

        async def boot() -> None:
            await node.machine.power_on()
            await node.machine.must(f"rm -f {VOLUMES}/filler")
            commit, clients = self.history.commit_on, range(self.history.workload.clients)
            self._clients[name] = [asyncio.create_task(commit(name, node.machine.address, c)) for c in clients]
            if not self._holding["agent", name]:
                await node.start_agent()

        if not self._holding["power", name]:
            self._booting[name] = asyncio.create_task(boot())

    def _is_up(self, name: str) -> bool:
        return name in self._booting and self._booting[name].done()

    @contextlib.asynccontextmanager
    async def _power(self, name: str) -> AsyncIterator[None]:
        with self._hold("power", name):
            await self._cut_power(name)
            yield
        self._boot(name)

    @contextlib.asynccontextmanager
    async def _disk(self, name: str) -> AsyncIterator[None]:
        """It works again after a reboot, with what it held when it failed: the worst that a disk can do."""
        if self._is_up(name):
            await self._nodes[name].machine.fail_disk()
        yield
        await self._cut_power(name)
        self._boot(name)

    @contextlib.asynccontextmanager
    async def _stall(self, name: str) -> AsyncIterator[None]:
        """The disk finishes no request for a while."""
        machine = self._nodes[name].machine
        await machine.hang_disk()
        yield
        if self._is_up(name):
            await machine.hang_disk(hangs=False)

    @contextlib.asynccontextmanager
    async def _disconnect(self, name: str) -> AsyncIterator[None]:
        """The primary freezes at once, with requests under way. After a silent cut, they have long reached its disk."""
        machines = sorted((node.machine for node in self._nodes.values()), key=lambda machine: machine.name != name)
        ends = " ".join(f"{machine.address}:{self._port}" for machine in machines)
        # In the background, because the disk may be stalled.
        await machines[0].must(f"drbdsetup disconnect {ends} --force >/dev/null 2>&1 &")
        yield

    @contextlib.asynccontextmanager
    async def _full(self, name: str) -> AsyncIterator[None]:
        """ext4 keeps the blocks that it has found before it gives up. Nothing waits here for a stalled disk."""
        machine = self._nodes[name].machine
        if self._is_up(name):
            await machine.shell(f"/usr/bin/fallocate -l 8G {VOLUMES}/filler >/dev/null 2>&1 &")
        yield
        if self._is_up(name):
            await machine.shell(f"(killall fallocate; rm -f {VOLUMES}/filler) >/dev/null 2>&1 &")

    @contextlib.asynccontextmanager
    async def _agent(self, name: str) -> AsyncIterator[None]:
        with self._hold("agent", name):
            await self._nodes[name].kill_agent()
            yield
        if not self._holding["agent", name] and self._is_up(name):
            await self._nodes[name].start_agent()

    @contextlib.asynccontextmanager
    async def _masters(self, name: str) -> AsyncIterator[None]:
        both = {"requests", "answers"}
        self._nodes[name].cut_from_masters(
            both if self._holding["cable", name] else self._rng.choice((both, {"answers"}))
        )
        yield
        self._nodes[name].cut_from_masters(set())

    @contextlib.asynccontextmanager
    async def _link(self, name: str, directions: Sequence[bool] = ()) -> AsyncIterator[None]:
        others = tuple(node for node in self._nodes if node != name)
        flows = [(name, Flow(outbound, others)) for outbound in directions or [self._rng.random() < 0.5]]
        self._filter([*self._flows, *flows])
        yield
        self._filter([flow for flow in self._flows if flow not in flows])

    @contextlib.asynccontextmanager
    async def _cable(self, name: str) -> AsyncIterator[None]:
        with self._hold("cable", name):
            async with self._link(name, (True, False)):
                yield

    def _filter(self, flows: list[tuple[str, Flow]]) -> None:
        self._flows = flows
        for name in self._nodes:
            packet_filter.clear(self._lab.names, name)
        for name, flow in flows:
            packet_filter.drop(self._lab.names, name, flow)

    @contextlib.asynccontextmanager
    async def _quorum(self, _: str) -> AsyncIterator[None]:
        masters = self._lab.file.masters
        majority = self._rng.sample(masters, len(masters) // 2 + 1)
        for master in majority:
            faults.cut(self._lab, master)
        yield
        for master in majority:
            faults.heal(self._lab, master)

    # --- checks

    async def record(self) -> Replication | None:
        volumes = (decode(item, StorageObject) for item in (await self._admin.list(PERSISTENT_VOLUMES)).items)
        return next(map(replication.of_volume, volumes), None)

    async def _status(self, name: str) -> Status:
        return next(iter(parse_status(await self._nodes[name].machine.read("/proc/drbd")).values()), Status())

    async def _until(
        self, condition: Callable[[], Awaitable[Any]], what: str, attempt: float = _ATTEMPT_TIMEOUT
    ) -> Any:
        deadline = time.monotonic() + _TIMEOUT
        while time.monotonic() < deadline:
            for node in self._nodes.values():
                node.check()
            with contextlib.suppress(StatusError, OSError):
                async with asyncio.timeout(attempt):
                    if result := await condition():
                        return result
            await asyncio.sleep(0.5)
        raise AssertionError(f"waited in vain until {what}")

    async def _committing(self, name: str) -> None:
        since = time.monotonic()

        async def commits() -> bool:
            return self.history.all_commit(name, since)

        await self._until(commits, f"the workload commits on {name}")

    async def _follow_advice(self, record: Replication) -> None:
        """Promote the copy that the finding names. A failed disk and a restart of both copies may leave that open."""
        say(f"the record is disputed, and {record.disputed} is promoted")
        volume = decode((await self._admin.list(PERSISTENT_VOLUMES)).items[0], StorageObject)
        if replication.of_volume(volume) == record:
            chosen = promoted(record, Ref("PersistentVolume", volume.name), record.disputed, self._nodes)
            await self._admin.patch(PERSISTENT_VOLUMES, volume.name, replication.patch_for(volume, chosen))
            self.counts["promotions"] += 1

    async def _check(self) -> Replication:
        """Once the volume is whole and takes commits again."""
        await asyncio.gather(*self._booting.values())
        since = time.monotonic()

        async def settled() -> Replication | None:
            assert not (both := rivals(self.history.commits)), f"two servers have acknowledged commits: {both}"
            record, last = await self.record(), self.history.commits[-1:]
            if record and record.disputed and record.failed:
                await self._follow_advice(record)
            if not (record and record.whole and not record.move and not record.faults and last):
                return None
            if last[0].sent < max(since, time.monotonic() - 10) or last[0].server[0] != record.primary:
                return None
            if not self.history.all_commit(record.primary, since):
                return None
            if (await self._status(record.primary)).copy.peer_disk is not Disk.UP_TO_DATE:
                return None
            return record

        async def listed() -> tuple[Replication, list[int]] | None:
            async with asyncio.timeout(_ATTEMPT_TIMEOUT):
                record = await settled()
            if record is None:
                return None
            # The list gets all the time: on a starved machine, each abandoned request would slow the next one down.
            return record, await self.history.lost(self._nodes[record.primary].machine.address)

        record, lost = await self._until(listed, "the volume is whole and every client commits", _TIMEOUT)
        assert isinstance(record, Replication)
        assert not lost, f"{len(lost)} acknowledged commits are lost, such as {lost[:5]}"
        say(f"whole on {record.primary} after {time.monotonic() - since:.0f} s, {len(self.history.commits)} commits")
        return record

    async def _compare_copies(self, record: Replication) -> None:
        await self._nodes[record.primary].kill_agent()
        primary, point = self._nodes[record.primary].machine, f"{record.folder}/mount"
        await self._nodes[record.peer].kill_agent()
        await primary.must(f"/usr/sbin/fsfreeze --freeze {point}")
        digest = f"/usr/bin/dd if={record.folder}/data bs=4M iflag=direct status=none | /usr/bin/md5sum"
        digests = await asyncio.gather(*(node.machine.must(digest) for node in self._nodes.values()))
        assert len(set(digests)) == 1, "the copies differ"
