"""A node takes up its pods whatever the API says about its labels, and is Ready only while it does."""

from __future__ import annotations

import asyncio
import errno
import os
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from kybern import reasons
from kybern.api import errors, resources
from kybern.findings import Finding, Next
from kybern.problems import problems
from tests.unit.node.agent.bench import NODE, Bench, scenario

ROLE = "node-role.kubernetes.io/worker"


def test_a_label_that_a_node_may_not_set_is_left_out_and_reported_until_the_node_has_it(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("web")
        await node.running("web")
        await node.until(lambda: "NodeLabelsRefused" in node.findings(), 60)
        assert ROLE not in node.node().metadata.labels
        assert node.node().metadata.labels["disk"] == "ssd"
        assert node.findings()["NodeLabelsRefused"].next.command == f"kubectl label node n1 {ROLE}=true --overwrite"
        await node.client.patch(resources.NODES, NODE, {"metadata": {"labels": {ROLE: "true"}}})
        await node.until(lambda: not node.findings(), 60)

    scenario(tmp_path, steps, labels={ROLE: "true", "disk": "ssd"})


def test_labels_that_the_api_refuses_keep_no_pod_from_starting_and_are_written_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        await node.until(lambda: node.node().ready)
        await node.stop()
        await node.client.patch(resources.NODES, NODE, {"metadata": {"labels": {"disk": None}}})
        patch = node.client.patch

        async def refusing(resource: resources.Resource, name: str, change: Any, *rest: Any, **more: Any) -> bytes:
            if "labels" in change.get("metadata", {}):
                raise errors.internal("a webhook is down")
            return await patch(resource, name, change, *rest, **more)

        monkeypatch.setattr(node.client, "patch", refusing)
        node.start()
        node.pod("web")
        await node.running("web")
        await node.until(lambda: "NodeLabelsRefused" in node.findings(), 60)
        assert "a webhook is down" in node.findings()["NodeLabelsRefused"].cause
        monkeypatch.undo()
        await node.until(lambda: "disk" in node.node().metadata.labels and not node.findings(), 60)

    scenario(tmp_path, steps, labels={"disk": "ssd"})


def test_a_node_that_cannot_list_its_pods_is_not_ready(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def steps(node: Bench) -> None:
        listing = node.client.list

        async def refusing(resource: resources.Resource, *rest: Any, **more: Any) -> Any:
            if resource == resources.PODS:
                raise errors.internal("no pods today")
            return await listing(resource, *rest, **more)

        monkeypatch.setattr(node.client, "list", refusing)
        node.start()
        await asyncio.sleep(30)
        # An agent that is only restarting must not cost the node's pods their place in Services.
        assert node.node().ready
        await node.until(lambda: not node.node().ready, 50)
        assert any("no pods today" in condition.message for condition in node.node().status.conditions)
        monkeypatch.undo()
        await node.until(lambda: node.node().ready, 60)

    scenario(tmp_path, steps)


@pytest.mark.parametrize(("kind", "is_ready"), [("pods", False), ("services", True)])
def test_a_node_whose_watch_of_pods_stands_still_is_not_ready(tmp_path: Path, kind: str, is_ready: bool) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        await node.until(lambda: node.node().ready)
        problems().report(Finding(reasons.NODE_NOT_FOLLOWING, "Stale.", Next("Restart"), details=(kind,)))
        await asyncio.sleep(70)
        assert node.node().ready is is_ready

    scenario(tmp_path, steps)


def test_a_node_whose_agent_can_open_no_file_is_not_ready(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        await node.until(lambda: node.node().ready)
        exhausted = Mock(wraps=os, **{"open.side_effect": OSError(errno.EMFILE, "Too many open files")})
        monkeypatch.setattr("node.agent.uptake.os", exhausted, raising=False)
        await node.until(lambda: not node.node().ready, 70)
        assert any("Too many open files" in condition.message for condition in node.node().status.conditions)

    scenario(tmp_path, steps)
