"""The file of the pull records survives what something else does to it."""

from __future__ import annotations

from pathlib import Path

from node.agent.images.pull_records import PullRecords
from node.volumes.interface import run_inline


async def test_records_that_were_written_or_only_read_are_restored_for_the_next_agent(tmp_path: Path) -> None:
    path, login = tmp_path / "pulls.json", {"username": "a", "password": "b"}
    records = PullRecords(path, run_inline)
    await records.load()
    await records.forget(["sha256:a"])
    fingerprint = records.fingerprint(login)
    for _ in range(2):
        path.write_text("damaged")
        await records.restore()
        records = PullRecords(path, run_inline)
        await records.load()
        assert records.fingerprint(login) == fingerprint
