"""The cluster's lock, with a local shell in place of ssh."""

import asyncio

import pytest

from cli.cluster.fleet.connection import lock
from cli.cluster.fleet.connection.shell import BusyError, HostError, Shell
from tests.waiting import eventually_async


async def test_a_second_command_is_told_who_has_the_lock_and_gets_it_afterwards(tmp_path, monkeypatch):
    monkeypatch.setattr(lock, "CLUSTER_LOCK_FILE", str(file := tmp_path / "lock"))
    monkeypatch.setattr(lock, "WAIT_TIMEOUT", 0)
    monkeypatch.setenv("USER", "ada")
    # As with ssh, the script does not get the signal that ends the command.
    master = Shell("m1", ("sh", "-c", 'cat | sh -c "$0"'))
    async with lock.holding("removing m2") as second:
        async with lock.holding("upgrading") as first:
            await first.take([master, master])
            with pytest.raises(BusyError, match=r"ada on .* has been upgrading since"):
                await second.take([master])
        monkeypatch.setattr(lock, "WAIT_TIMEOUT", 60)
        await second.take([master])
        assert "removing m2" in file.read_text()
    await eventually_async(lambda: not file.exists())


async def test_work_stops_when_the_last_lock_is_lost(monkeypatch):
    broken, steps = {name: asyncio.Event() for name in ("m1", "m2")}, []

    async def lines(shell, *_):
        yield "locked"
        await broken[shell.name].wait()
        raise HostError("the connection broke")

    async def work():
        async with lock.holding("upgrading") as held:
            await held.take(map(Shell, broken))
            for name, event in broken.items():
                event.set()
                for _ in range(10):
                    await asyncio.sleep(0)
                steps.append(name)

    monkeypatch.setattr(Shell, "lines", lines)
    with pytest.raises(HostError, match="lock was lost"):
        await work()
    assert steps == ["m1"]
