"""The order in which machines are repaired after a change of Python."""

from __future__ import annotations

import asyncio
import sys
from functools import partial
from unittest.mock import AsyncMock

import pytest

from cli.cluster.fleet.access import masters
from cli.cluster.fleet.connection.shell import HostError, Shell
from cli.cluster.fleet.planning.facts import Facts, Membership
from cli.cluster.fleet.planning.inventory import Host
from cli.cluster.fleet.planning.plan import Machine
from cli.cluster.fleet.upkeep import environment_repair


def master(name: str, *flags: str) -> Machine:
    member = Membership("kybern", frozenset(), name, "master", "192.0.2.9", {})
    facts = Facts(name, (), membership=member, flags=frozenset({"store-enabled", "master-enabled", *flags}))
    return Machine(name, Host(name, "master"), facts)


async def test_stopped_masters_start_together_before_running_ones_restart_in_turn(monkeypatch) -> None:
    machines = [master(name, "python_changed", "store-active") for name in ("m1", "m2")]
    machines += [master("m3", "python_changed"), master("m4", "python_changed"), master("m5")]
    events = []

    async def change(name: str, script: str, *_: object) -> None:
        assert script.endswith("--repair\nsystemctl restart kybern-store\nsystemctl restart kybern-master")
        events.append(f"+{name}")
        await asyncio.sleep(0)
        events.append(f"-{name}")

    serving = AsyncMock(side_effect=lambda _, names: events.append(",".join(names)))
    monkeypatch.setattr(masters, "until_serving", serving)
    await environment_repair.repair(
        machines, {m.name: AsyncMock(change=partial(change, m.name)) for m in machines}, print
    )
    assert " ".join(events) == "+m3 +m4 -m3 -m4 m3,m4 +m1 -m1 m3,m4,m1 +m2 -m2"


@pytest.mark.parametrize(
    "program",
    [f"#!{sys.executable} -IS\nimport cli.main", f"#!{sys.executable} -IS\nimport kybern", "#!/missing/python3"],
    ids=["new", "new-with-the-release-before", "gone"],
)
async def test_any_step_that_fails_for_the_python_names_the_cure(program: str) -> None:
    with pytest.raises(HostError, match=r"^m1: its Python has changed.*kybern cluster up$"):
        await Shell("m1").ask("chmod +x kybern; ./kybern status", {"kybern": program.encode()})
