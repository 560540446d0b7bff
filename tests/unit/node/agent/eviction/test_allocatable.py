"""The limit on all pods together, on a tree of files like that of cgroup v2."""

from __future__ import annotations

import errno
import os
from pathlib import Path, PurePosixPath

import pytest

from kybern import command
from kybern.problems import problems
from node.agent.eviction.allocatable import AllocatableEnforcer, cpu_weight
from node.agent.nodestatus import machine_info
from node.agent.nodestatus.machine_info import Capacity
from node.runtime import drop_ins
from node.runtime.parent_cgroup import ParentGroup, path_of
from node.volumes.interface import run_inline
from tests.unit.node.agent.bench import Bench, scenario

MIB = 1 << 20


class Host:
    """4,000 MiB, of which the eviction threshold is 100."""

    def __init__(self, root: Path, controllers: str = "cpu memory", agent: str = "/system.slice/agent") -> None:
        self.root = root
        (root / "self").mkdir()
        (root / "self/cgroup").write_text(f"0::{agent}\n")
        (root / "cgroup.controllers").write_text(controllers)
        (root / "kybern").mkdir()
        (root / "kybern/memory.max").write_text("max")
        self.use(0)

    def use(self, mebibytes: int) -> None:
        (self.root / "kybern/memory.stat").write_text(f"anon {mebibytes * MIB}\nfile {3000 * MIB}\nshmem 0\n")

    @property
    def limit(self) -> int | None:
        text = (self.root / "kybern/memory.max").read_text()
        return None if text == "max" else int(text) // MIB

    async def agent(self, reserved: int | None, group: str = "/kybern", **settings) -> AllocatableEnforcer:
        memory = {} if reserved is None else {"memory": f"{reserved}Mi"}
        config = Bench(self.root, reserved={**memory, "cpu": "1"}, **settings).config
        enforcer = AllocatableEnforcer(config, Capacity(4000, 4000 * MIB, 0), run_inline, lambda: False)
        enforcer.group = ParentGroup(group, self.root, self.root)
        await enforcer.sync()
        return enforcer


def reasons() -> list[str]:
    return [finding.reason for finding in problems().current()]


def test_a_lower_limit_follows_the_evictions_downwards(tmp_path: Path) -> None:
    async def steps(_: Bench) -> None:
        host = Host(tmp_path)
        assert (await host.agent(1000)).available() == 3000 * MIB
        assert (host.limit, (tmp_path / "kybern/cpu.weight").read_text()) == (3000, "300")
        host.use(2000)
        enforcer = await host.agent(3000)
        assert (host.limit, enforcer.available()) == (2600, 0)
        for used, limit in ((2500, 2600), (1200, 1600), (800, 1000), (990, 1000)):
            host.use(used)
            await enforcer.sync()
            assert host.limit == limit

    scenario(tmp_path, steps)


def test_an_upgrade_evicts_no_pod_that_uses_more_than_is_allocatable(tmp_path: Path) -> None:
    async def steps(_: Bench) -> None:
        host = Host(tmp_path)
        host.use(2000)
        await host.agent(3000)
        enforcer = await host.agent(3000)
        assert (host.limit, enforcer.available(), reasons()) == (2600, 600 * MIB, ["PodsOverAllocatable"])
        host.use(500)
        await enforcer.sync()
        assert (host.limit, enforcer.available(), reasons()) == (1000, 500 * MIB, [])

    scenario(tmp_path, steps)


@pytest.mark.parametrize(
    ("options", "reserved", "limit", "reason"),
    [
        ({}, 5000, 4000, "ReservedTooLarge"),
        ({"controllers": "cpu"}, 1000, None, "MemoryLimitsIgnored"),
        ({"agent": "/kybern/agent"}, 1000, None, "ReservedNotEnforced"),
    ],
)
def test_what_cannot_be_enforced_is_a_finding_and_evicts_nothing(
    tmp_path: Path, options: dict[str, str], reserved: int, limit: int | None, reason: str
) -> None:
    async def steps(_: Bench) -> None:
        host = Host(tmp_path, **options)
        assert ((await host.agent(reserved)).available(), host.limit, reasons()) == (None, limit, [reason])

    scenario(tmp_path, steps)


@pytest.mark.parametrize(
    ("file", "value"), [("memory.swap.max", "0"), ("cpu.weight", "300"), (f"pod1/{'a' * 64}/memory.oom.group", "1")]
)
def test_a_setting_that_another_program_has_changed_is_restored(tmp_path: Path, file: str, value: str) -> None:
    async def steps(_: Bench) -> None:
        enforcer, path = await Host(tmp_path).agent(1000), tmp_path / "kybern" / file
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("7")
        await enforcer.sync()
        assert (path.read_text(), reasons()) == (value, [])

    scenario(tmp_path, steps)


class Systemd:
    """Stands in for systemctl. It sets no limits, and reads a slice's drop-ins after `reloads_needed` reloads."""

    def __init__(self) -> None:
        self.changes: list[str] = []
        self.reloads_needed = 0

    def run(self, words: list[str], timeout: float = 0) -> command.CommandResult:
        if words[1] != "show":
            self.changes.append(" ".join(words[1:]))
        loaded = self.changes.count("daemon-reload") >= self.reloads_needed
        exempt = all("[Unit]\nDefaultDependencies=no\n" in drop_ins_of(word) for word in words if ".slice" in word)
        return command.CommandResult(0, "no" if loaded and exempt else "yes", "")


def drop_ins_of(unit: str) -> str:
    return "".join(file.read_text() for file in drop_ins.UNITS.glob(f"{unit}.d/*.conf"))


@pytest.fixture
def systemd(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Systemd:
    (tmp_path / "system").mkdir()
    monkeypatch.setattr(drop_ins, "UNITS", tmp_path / "system")
    monkeypatch.setattr(command, "run", (stand_in := Systemd()).run)
    return stand_in


def units_with_drop_ins() -> set[str]:
    return {folder.stem for folder in drop_ins.UNITS.iterdir()}


@pytest.mark.parametrize(("reloads_needed", "expected"), [(1, []), (99, ["CgroupSettingRefused"])])
def test_a_slice_with_running_pods_is_exempted_from_the_shutdown_with_one_reload(
    tmp_path: Path, systemd: Systemd, reloads_needed: int, expected: list[str]
) -> None:
    async def steps(_: Bench) -> None:
        systemd.reloads_needed = reloads_needed
        await (await Host(tmp_path).agent(1000, "a-b.slice")).sync()
        assert (systemd.changes.count("daemon-reload"), reasons()) == (1, expected)
        assert units_with_drop_ins() == {"a.slice", "a-b.slice", "a-b-.slice"}
        assert drop_ins_of("a-b-.slice") == drop_ins_of("a-b.slice")

    scenario(tmp_path, steps)


@pytest.mark.parametrize("fails", [False, True])
def test_a_limit_on_swap_that_does_not_hold_is_a_finding(
    tmp_path: Path, systemd: Systemd, monkeypatch: pytest.MonkeyPatch, fails: bool
) -> None:
    def refusing(words: list[str], timeout: float = 0) -> command.CommandResult:
        if fails and words[1] == "set-property":
            raise command.CommandError(errno.EIO, "Connection timed out")
        return systemd.run(words, timeout)

    async def steps(_: Bench) -> None:
        monkeypatch.setattr(command, "run", refusing)
        (swap := tmp_path / "kybern.slice/memory.swap.max").parent.mkdir()
        swap.write_text("max")
        enforcer = await Host(tmp_path).agent(0, "kybern.slice")
        # systemd writes the kernel's files a moment after it has answered.
        assert reasons() == []
        await enforcer.sync()
        (finding,) = problems().current()
        assert (finding.reason, "Connection timed out" in finding.cause) == ("CgroupSettingRefused", fails)
        swap.write_text("0")
        await enforcer.sync()
        assert reasons() == []

    scenario(tmp_path, steps)


@pytest.mark.usefixtures("systemd")
@pytest.mark.parametrize(("runtime", "scopes"), [("cri-o", {"crio-.scope"}), ("containerd", set())])
def test_the_scopes_of_crio_stay_exempt_from_the_shutdown(tmp_path: Path, runtime: str, scopes: set[str]) -> None:
    ParentGroup("a.slice", tmp_path, tmp_path, runtime=runtime).repair()
    for file in drop_ins.UNITS.glob("*/*"):
        assert "[Unit]\nDefaultDependencies=no\n" in file.read_text()
        os.utime(file, (0, 0))
    drop_ins.remove_unused()
    assert units_with_drop_ins() == {"a.slice", "a-.slice", *scopes}


@pytest.mark.usefixtures("systemd")
def test_only_the_drop_ins_of_ended_containers_are_removed(tmp_path: Path) -> None:
    for scope in ("running.scope", "ended.scope"):
        drop_ins.set_oom_policy(scope)
    for file in drop_ins.UNITS.glob("*/*"):
        os.utime(file, (0, 0))
    drop_ins.set_oom_policy("starting.scope")
    (tmp_path / "transient").mkdir()
    (tmp_path / "transient/running.scope").touch()
    drop_ins.remove_unused()
    assert units_with_drop_ins() == {"running.scope", "starting.scope"}
    drop_ins.remove_all()
    assert units_with_drop_ins() == set()


def test_a_slice_is_limited_through_systemd_and_only_once(tmp_path: Path, systemd: Systemd) -> None:
    async def steps(_: Bench) -> None:
        await (await Host(tmp_path).agent(1000, "kybern.slice")).sync()

    scenario(tmp_path, steps)
    limits = f"MemoryMax={3000 * MIB} MemorySwapMax=0 CPUWeight=300"
    assert systemd.changes == [f"set-property --runtime kybern.slice {limits}"]
    assert path_of("a-b.slice") == PurePosixPath("/a.slice/a-b.slice")
    assert (cpu_weight(4000, 0), cpu_weight(4000, 5000)) == (100, 1)


def test_without_a_reserve_the_limit_leaves_the_host_what_it_uses(tmp_path: Path, monkeypatch) -> None:
    memory = {"MemAvailable": 3500 * MIB}
    monkeypatch.setattr(machine_info, "meminfo", lambda: memory)

    async def steps(_: Bench) -> None:
        host = Host(tmp_path)
        enforcer = await host.agent(None)
        for used, available, limit in (
            (0, 3500, 3420),
            (1000, 2490, 3420),
            (1000, 2700, 3620),
            # A host that grows gets no pod killed by the limit, and keeps 1 GiB at most.
            (3300, 10, 3332),
            (1000, 200, 2976),
        ):
            host.use(used)
            memory["MemAvailable"] = available * MIB
            await enforcer.sync()
            assert (host.limit, enforcer.available(), reasons()) == (limit, (4000 - used) * MIB, [])
        await host.agent(0)
        assert host.limit == 4000
        await host.agent(None, eviction={})
        assert host.limit == 4000

    scenario(tmp_path, steps)


@pytest.mark.parametrize("group", ["/kybern", "kybern.slice"])
def test_groups_without_a_limit_of_processes_get_one(tmp_path: Path, systemd: Systemd, monkeypatch, group) -> None:
    monkeypatch.setattr(machine_info, "process_ids", lambda: (0, 10_000))
    before = {"": (0, "max"), "a" * 64: (3, "max"), f"pod1/{'b' * 64}": (4800, "max"), "c" * 64: (3, "7000")}

    async def steps(_: Bench) -> None:
        host, parent = Host(tmp_path), tmp_path / group.lstrip("/")
        for name, (count, limit) in before.items():
            (parent / name).mkdir(parents=True, exist_ok=True)
            (parent / name / "pids.current").write_text(str(count))
            (parent / name / "pids.max").write_text(limit)
        await host.agent(1000, group)
        together, *limits = ((parent / name / "pids.max").read_text() for name in before)
        assert limits == ["4000", "6000", "7000"]
        assert together == "9000" if group == "/kybern" else systemd.changes[-1].endswith("kybern.slice TasksMax=9000")

    scenario(tmp_path, steps)


def test_files_that_pods_lock_into_memory_do_not_count_as_the_hosts(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(machine_info, "meminfo", lambda: {"MemAvailable": 300 * MIB})

    async def steps(_: Bench) -> None:
        host = Host(tmp_path)
        split = {"anon": 1200, "inactive_anon": 1000, "unevictable": 2200}
        (tmp_path / "kybern/memory.stat").write_text("".join(f"{key} {size * MIB}\n" for key, size in split.items()))
        await host.agent(None)
        assert host.limit == 3420

    scenario(tmp_path, steps)
