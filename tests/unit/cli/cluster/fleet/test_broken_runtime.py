"""What `kybern cluster` says of an agent that runs, but waits for its container runtime."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import AsyncMock

import pytest

from cli.cluster.fleet import up
from cli.cluster.fleet.access import masters
from cli.cluster.fleet.planning.inventory import Inventory
from cli.cluster.host.status_report import ClusterStatus, DaemonRow
from kybern import reasons
from kybern.findings import Finding, Next, Ref
from tests.unit.cli.cluster.fleet.machines import member, planned

DOWN = [Finding(reasons.RUNTIME_DOWN, f"No runtime on {name}.", Next("Look"), Ref("Node", name)) for name in "ab"]
BROKEN = ClusterStatus("kybern", [DaemonRow("node", name, "", "NotReady") for name in "ab"], findings=DOWN)


@pytest.mark.parametrize("is_starting", [False, True])
def test_up_does_not_wait_in_systemctl_for_an_agent_that_is_starting(is_starting: bool) -> None:
    facts = member(1, stopped=("kybern-node",))
    if is_starting:
        facts = replace(facts, flags=facts.flags | {"node-starting"})
    [step] = planned(facts, member(2), member(3)).steps
    assert ("--no-block" in up.script(step, Inventory())) == is_starting


async def test_a_wait_names_the_runtime_once(monkeypatch) -> None:
    mended = ClusterStatus("kybern", [DaemonRow("node", "a", "", "Serving")], findings=DOWN)
    monkeypatch.setattr(masters, "status", AsyncMock(side_effect=[BROKEN, BROKEN, mended]))
    monkeypatch.setattr(masters, "POLL_INTERVAL", 0.001)
    lines: list[str] = []
    await masters.until_serving(AsyncMock(), {"a": ("node",)}, lines.append)
    assert lines == ["a: waiting. No runtime on a."]
