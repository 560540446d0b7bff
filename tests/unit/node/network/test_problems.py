"""The events about rules that a node leaves out."""

from __future__ import annotations

import asyncio
from pathlib import Path
from unittest.mock import Mock

from kybern.api.types.base import Object, ObjectMeta
from kybern.api.types.network import RULES_APPLIED, RULES_REFUSED
from kybern.clock import run_virtual
from node.network.problems import ObjectProblems


def events_of_an_agent(file: Path, *refused: str) -> list[tuple[str, str]]:
    """Run an agent for a minute. It refuses the rules of these Services."""
    events = Mock()

    async def main() -> None:
        problems = ObjectProblems(events, file)
        task = asyncio.create_task(problems.run())
        await asyncio.sleep(1)
        for name in refused:
            metadata = ObjectMeta(name=name, namespace="shop", uid=f"uid-{name}")
            problems.report("proxy", Object(api_version="v1", kind="Service", metadata=metadata), "no")
        await asyncio.sleep(60)
        task.cancel()

    run_virtual(main())
    return [(call.args[0].uid, call.args[1]) for call in events.record.call_args_list]


def test_a_restarted_agent_ends_the_problems_that_it_does_not_find_again(tmp_path):
    file = tmp_path / "refused.json"
    file.write_text("damaged")
    assert events_of_an_agent(file, "a", "b") == [("uid-a", RULES_REFUSED), ("uid-b", RULES_REFUSED)]
    assert events_of_an_agent(file, "b") == [("uid-b", RULES_REFUSED), ("uid-a", RULES_APPLIED)]
    assert events_of_an_agent(file) == [("uid-b", RULES_APPLIED)]
    assert events_of_an_agent(file) == []
