"""A ready pod whose resize has not happened."""

from __future__ import annotations

import pytest

from kybern.explain.model import State
from tests.unit.master.explain.pods import with_pod


@pytest.mark.parametrize(
    ("kind", "message", "says"),
    [
        ("PodResizePending", "Node didn't have enough capacity: cpu", "its resize waits: Node didn't have enough"),
        ("PodResizeInProgress", "it uses more memory than that", "its resize fails: it uses more memory"),
        ("PodResizeInProgress", "", "runs on n and is ready"),
    ],
)
async def test_the_answer_has_the_nodes_reason(kind: str, message: str, says: str) -> None:
    conditions = [{"type": "Ready", "status": "True"}, {"type": kind, "status": "True", "message": message}]
    verdict = await with_pod({"phase": "Running", "conditions": conditions}).why("pod", "p")
    assert says in verdict.chain[0].says
    assert verdict.state is State.FINE
