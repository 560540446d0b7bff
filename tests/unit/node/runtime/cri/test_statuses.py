"""Waiting for a container's end costs the runtime no calls."""

from __future__ import annotations

import asyncio
import subprocess
from typing import Any, cast

from kybern.pb.cri import runtime_pb2 as pb
from node.runtime import processes
from node.runtime.cri.statuses import Statuses


async def test_the_runtime_is_not_asked_while_the_main_process_runs(monkeypatch):
    statuses, answers = Statuses(cast(Any, None)), []
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as main:  # noqa: ASYNC220

        async def read(_):
            answers.append(main.poll())
            return pb.ContainerStatus(state=pb.CONTAINER_RUNNING if main.poll() is None else pb.CONTAINER_EXITED)

        monkeypatch.setattr(statuses, "read", read)
        monkeypatch.setattr(processes, "is_member", lambda pid, _: pid == main.pid)
        statuses.pids["c"] = main.pid
        code = asyncio.create_task(statuses.exit_code("c"))
        await asyncio.sleep(0.1)
        assert not code.done()
    assert (await code, answers) == (0, [0])
