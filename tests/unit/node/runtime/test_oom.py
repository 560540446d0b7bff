"""The kernel's log supplies the reason that a runtime has missed."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest

from node.runtime.interface import Container, ContainerState, PodIdentity
from node.runtime.oom import OomKills

ID, OTHER = "a1" * 32, "b2" * 32
KILLED = Container(
    id=ID,
    sandbox_id="s",
    pod=PodIdentity("default", "p", "u"),
    name="main",
    attempt=0,
    state=ContainerState.EXITED,
    image="i",
    image_id="i",
    created_at=datetime(2025, 1, 1, tzinfo=UTC),
    exit_code=137,
    reason="Error",
)


def summary(group: str, trigger: str = "/") -> str:
    where = f"constraint=CONSTRAINT_MEMCG,nodemask=(null),cpuset={trigger},mems_allowed=0,oom_memcg={trigger}"
    return f"6,900,5000,-;oom-kill:{where},task_memcg={group},task=dd,pid=7,uid=0\n"


@pytest.mark.parametrize(
    ("record", "reason"),
    [
        (summary(f"/system.slice/docker-{ID}.scope"), "OOMKilled"),
        (summary(f"/kybern/{ID}"), "OOMKilled"),
        (f"6,901,5001,-;Tasks in /a.slice/cri-containerd-{ID}.scope are going to be killed due to\n", "OOMKilled"),
        # It asked for the memory, and another container was chosen.
        (summary(f"/kybern/{OTHER}", trigger=f"/kybern/{ID}"), "Error"),
        # Written by a program.
        ("1" + summary(f"/kybern/{ID}"), "Error"),
    ],
)
def test_a_container_is_oom_killed_if_the_kernel_names_it(tmp_path: Path, record: str, reason: str) -> None:
    log = tmp_path / "kmsg"
    log.write_text("6,1,0,-;Linux version 6.1\n")
    with closing(OomKills(str(log))) as kills:
        assert kills.with_reason(KILLED) == KILLED
        with log.open("a") as file:
            file.write(record)
        assert [kills.with_reason(KILLED).reason for _ in range(2)] == [reason, reason]
        assert kills.with_reason(replace(KILLED, exit_code=1)).reason == "Error"


def test_without_the_log_the_runtimes_reason_stands(tmp_path: Path) -> None:
    with closing(OomKills(str(tmp_path / "absent"))) as kills:
        assert kills.with_reason(KILLED) == KILLED
