"""The containers of a pod share one shim, where the runtime can do that. Pods do not.

Debian 12's Docker is too old for that, so the suite `newest` runs this file.
"""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from node.runtime.docker.convert import version_tuple
from node.runtime.interface import ContainerState
from tests.lab.engine import Engine, engine
from tests.lab.network.hosts import retry
from tests.lab.runtime.backends import runtime_on
from tests.lab.runtime.pods import Pods

pytestmark = pytest.mark.lab

_SERVE = "trap 'exit 3' TERM; sleep 1000 & wait"


@pytest.fixture
def docker() -> Iterator[Engine]:
    with engine() as made:
        version = version_tuple(made.request("GET", "/version")["ApiVersion"])
        assert version >= (1, 43), "Docker passes annotations on since version 24"
        made.load_busybox()
        made.settings["live-restore"] = True
        made.kill()
        made.start()
        yield made


def _shim_of(docker: Engine, container_id: str) -> int:
    pid = docker.request("GET", f"/containers/{container_id}/json")["State"]["Pid"]
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])


def _wait_for_exit(pid: int) -> None:
    retry(lambda: not Path(f"/proc/{pid}").exists(), 30)


@pytest.fixture
async def own_pods(docker: Engine) -> AsyncIterator[Pods]:
    runtime = runtime_on(docker)
    await runtime.prepare()
    yield Pods(runtime)
    await runtime.close()


async def test_a_pod_has_one_shim_through_restarts_and_loses_only_its_own(docker: Engine, own_pods: Pods) -> None:
    pods, runtime = own_pods, own_pods.runtime
    sandbox, other = await pods.sandbox(), await pods.sandbox()
    first, second = await asyncio.gather(*(pods.start(_SERVE, sandbox=sandbox, name=name) for name in "ab"))
    neighbour = await pods.start(_SERVE, sandbox=other)
    shim, others_shim = _shim_of(docker, sandbox.id), _shim_of(docker, neighbour)
    assert {_shim_of(docker, first), _shim_of(docker, second)} == {shim} != {others_shim}

    # The engine's containerd is killed with it, and must find every container of a shim again.
    await asyncio.to_thread(docker.kill)
    await asyncio.to_thread(docker.start)
    await runtime.stop_container(first, 10)
    assert (await pods.ended(first)).exit_code == 3
    await runtime.remove_container(first)
    again = await pods.start(_SERVE, sandbox=sandbox, name="a", attempt=1)
    assert _shim_of(docker, again) == shim
    assert (await runtime.exec_sync(second, ["echo", "hello"], 10)).output == b"hello\n"

    os.kill(shim, signal.SIGKILL)
    await pods.ended(second)
    await pods.ended(again)
    assert (await pods.show(neighbour)).state is ContainerState.RUNNING
    successor = await pods.sandbox(pod=sandbox.pod, attempt=1)
    assert await pods.says("echo back", sandbox=successor) == "back\n"

    # The shim was started for the sandbox, and must outlive it for as long as a container does.
    await runtime.stop_sandbox(other.id)
    await runtime.stop_container(neighbour, 10)
    assert (await pods.ended(neighbour)).exit_code == 3
    await asyncio.to_thread(_wait_for_exit, others_shim)
    last_shim = _shim_of(docker, successor.id)
    await pods.close()
    await asyncio.to_thread(_wait_for_exit, last_shim)
