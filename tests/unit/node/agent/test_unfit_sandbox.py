"""A pod leaves a sandbox whose OCI runtime has failed its trial, when a container with no-new-privileges restarts."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from tests.unit.node.agent.bench import Bench, container, scenario

HARDENED: dict[str, Any] = {"securityContext": {"allowPrivilegeEscalation": False}}


async def start_in_unfit_sandbox(node: Bench, **spec: Any) -> str:
    node.start()
    node.pod("db", **spec)
    await node.running("db")
    (sandbox,) = await node.runtime.sandboxes()
    node.runtime.unfit_sandboxes.add(sandbox.id)
    return sandbox.id


async def crash(node: Bench, name: str) -> None:
    node.runtime.finish(next(c.id for c in await node.containers() if c.name == name), 1)
    await node.until(lambda: node.entry("db", name)["restartCount"] == 1 and node.entry("db", name)["ready"], 120)


def test_a_hardened_container_restarts_in_a_new_sandbox_and_not_before(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        unfit = await start_in_unfit_sandbox(node, containers=[container(**HARDENED), container("other")])
        before = await node.containers()
        await node.stop()
        node.start()
        await asyncio.sleep(120)
        assert await node.containers() == before

        await crash(node, "main")
        await node.until(lambda: node.entry("db", "other")["ready"])
        (ready,) = (sandbox.id for sandbox in await node.runtime.sandboxes() if sandbox.ready)
        assert ready != unfit
        assert [c.sandbox_id for c in await node.containers()] == [ready, ready]
        assert list(await node.network.addresses()) == [ready]

    scenario(tmp_path, steps)


@pytest.mark.parametrize(
    "spec",
    [
        {"containers": [container("crashing"), container(**HARDENED)]},
        {"restartPolicy": "Never", "initContainers": [container("crashing", restartPolicy="Always", **HARDENED)]},
    ],
    ids=["plain container", "pod that never restarts"],
)
def test_other_restarts_keep_an_unfit_sandbox(tmp_path: Path, spec: dict[str, Any]) -> None:
    async def steps(node: Bench) -> None:
        unfit = await start_in_unfit_sandbox(node, **spec)
        await crash(node, "crashing")
        assert [c.sandbox_id for c in await node.containers()] == [unfit, unfit]

    scenario(tmp_path, steps)
