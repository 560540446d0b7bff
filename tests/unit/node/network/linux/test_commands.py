"""What is said of a tool that fails."""

from __future__ import annotations

import pytest

from node.network.linux.commands import RoutingError, run_tool


@pytest.mark.parametrize(
    ("script", "reason"),
    [("echo no >&2; exit 1", "no"), ("exit 3", "exit code 3, without a message"), ("kill -9 $$", "ended by signal 9")],
)
async def test_a_failure_always_has_a_reason(script: str, reason: str) -> None:
    with pytest.raises(RoutingError, match=f"^sh: {reason}$"):
        await run_tool("", "sh", "-c", script, package="dash")
