"""A node whose API goes back to a backup."""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Callable
from pathlib import Path

import pytest

from kybern.api import errors, resources
from tests.unit.node.agent.bench import Bench, container, scenario

# In a new epoch, objects have new revisions. After `--bump-revision` they have those of the backup.
either = pytest.mark.parametrize("renumbered", [True, False])


def back_up(node: Bench, *, renumbered: bool) -> Callable[[], None]:
    """Returns what restores the objects as they are now."""
    client = node.client
    saved = copy.deepcopy(client._objects)

    def restore() -> None:
        client._objects = copy.deepcopy(saved)
        client.revision += 1000
        for document in client._objects.values() if renumbered else ():
            document["metadata"]["resourceVersion"] = str(client.revision)
        client.compact()
        client.break_watches(errors.expired("a new epoch"))

    return restore


@either
@pytest.mark.parametrize("since", ["nothing", "agent restarted", "agent restarted and containers pruned"])
def test_pod_that_has_finished_since_the_backup_succeeds_without_running_again(
    tmp_path: Path, renumbered: bool, since: str
) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("once", restartPolicy="OnFailure", containers=[container(command=["sleep", "10"])])
        await node.running("once")
        restore = back_up(node, renumbered=renumbered)
        await node.until(lambda: node.status("once")["phase"] == "Succeeded")
        await asyncio.sleep(5)
        if "restarted" in since:
            await node.stop()
            for exited in await node.containers(running=False) if "pruned" in since else ():
                await node.runtime.remove_container(exited.id)
            node.start()
            await asyncio.sleep(5)
        restore()
        await node.until(lambda: node.status("once")["phase"] == "Succeeded", 5)
        assert node.entry("once")["state"]["terminated"]["reason"] == "Completed"
        assert node.entry("once").get("restartCount", 0) == 0
        assert not await node.containers()

    scenario(tmp_path, steps)


@either
def test_status_is_corrected_from_what_runs_and_unknown_pods_stop(tmp_path: Path, renumbered: bool) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("web", containers=[container(command=["sleep", "100"])])
        await node.running("web")
        await asyncio.sleep(5)
        restore = back_up(node, renumbered=renumbered)
        node.pod("later")
        await node.until(lambda: node.entry("web")["restartCount"] == 1 and node.entry("web")["ready"], 150)
        await asyncio.sleep(5)
        status, running = node.status("web"), await node.containers("web")
        restore()
        await asyncio.sleep(10)
        assert node.status("web") == status
        assert await node.containers() == running

    scenario(tmp_path, steps)


@either
@pytest.mark.parametrize("stage", ["stopping", "object gone", "ended but not deleted", "removed"])
def test_pod_that_was_deleted_since_the_backup_runs_again(tmp_path: Path, renumbered: bool, stage: str) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("deaf", containers=[container(command=["sh", "-c", "trap '' TERM; httpd"])])
        await node.running("deaf")
        restore = back_up(node, renumbered=renumbered)
        await node.client.delete(resources.PODS, "deaf", "default", grace_seconds=0 if stage == "object gone" else 10)
        if stage == "ended but not deleted":
            node.client.fail_next("delete", errors.unavailable("no master"), times=6)
        await asyncio.sleep(1 if stage in ("stopping", "object gone") else 13)
        restore()
        await asyncio.sleep(90)
        (running,) = await node.containers("deaf")
        assert node.entry("deaf")["containerID"].endswith(running.id)
        assert node.entry("deaf")["ready"]

    scenario(tmp_path, steps)


@either
def test_pod_that_was_terminating_at_the_backup_still_goes(tmp_path: Path, renumbered: bool) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("deaf", containers=[container(command=["sh", "-c", "trap '' TERM; httpd"])])
        await node.running("deaf")
        await node.client.delete(resources.PODS, "deaf", "default", grace_seconds=10)
        restore = back_up(node, renumbered=renumbered)
        node.client.fail_next("delete", errors.unavailable("no master"), times=6)
        await asyncio.sleep(13)
        assert node.status("deaf")["phase"] == "Failed"
        restore()
        await node.until(lambda: not node.exists("deaf"))

    scenario(tmp_path, steps)
