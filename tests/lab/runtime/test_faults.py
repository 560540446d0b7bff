"""An engine that is killed, stopped, and comes back."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from node.processes import all_pids
from node.runtime.interface import ContainerRuntimeError, ContainerState, PodIdentity, Runtime, SandboxConfig
from node.runtime.processes import is_member
from tests.lab.containerd import Containerd
from tests.lab.engine import Engine
from tests.lab.network.hosts import retry
from tests.lab.runtime.backends import BACKENDS, Backend, runtime_on
from tests.lab.runtime.pods import TIMEOUT, Pods

pytestmark = pytest.mark.lab


@pytest.fixture(params=list(BACKENDS))
def fragile(request: pytest.FixtureRequest) -> Iterator[Backend]:
    with BACKENDS[request.param]() as runtime_backend:
        runtime_backend.load_busybox()
        yield runtime_backend


@pytest.fixture
async def survivor(fragile: Backend) -> AsyncIterator[Runtime]:
    container_runtime = runtime_on(fragile)
    await container_runtime.prepare()
    yield container_runtime
    await container_runtime.close()


async def answers(runtime: Runtime) -> None:
    """Connections of gRPC come back after a moment."""
    async with asyncio.timeout(TIMEOUT):
        while True:
            try:
                await runtime.version()
                return
            except ContainerRuntimeError:
                await asyncio.sleep(0.05)


async def last(events: AsyncIterator[object]) -> None:
    """Follow events to their end; the container's start may be among them."""
    async for _ in events:
        pass


async def test_an_engine_that_is_killed_and_comes_back(fragile: Backend, survivor: Runtime) -> None:
    pods = Pods(survivor)
    # An engine that comes back ends what it finds, and waits 10 s for what does not listen.
    container = await pods.start("trap 'exit 3' TERM; sleep 1000 & wait")
    waiting = asyncio.ensure_future(last(survivor.events()))
    await asyncio.sleep(0)
    await asyncio.to_thread(fragile.kill)
    with pytest.raises(ContainerRuntimeError) as ended:
        async with asyncio.timeout(TIMEOUT):
            await waiting
    assert ended.value.unavailable
    for attempt in (
        survivor.version(),
        survivor.containers(),
        survivor.stop_container(container, 1),
        survivor.exec_sync(container, ["true"], 1),
        survivor.run_sandbox(SandboxConfig(PodIdentity("a", "b", "c"))),
    ):
        with pytest.raises(ContainerRuntimeError) as lost:
            await attempt
        assert lost.value.unavailable
    with pytest.raises(ContainerRuntimeError):
        await anext(survivor.events())
    await asyncio.to_thread(fragile.start)
    if isinstance(fragile, Engine):
        # What ran has died with the engine, and the same runtime object sees it.
        assert (await pods.ended(container)).state is ContainerState.EXITED
        assert [sandbox.ready for sandbox in await survivor.sandboxes()] == [False]
    else:
        await answers(survivor)
        assert (await pods.show(container)).state is ContainerState.RUNNING
        assert [sandbox.ready for sandbox in await survivor.sandboxes()] == [True]
    await pods.close()
    assert await pods.says("echo again") == "again\n"
    await pods.close()


def has_containerd(docker: Engine) -> bool:
    return "containerd" in {part["Name"] for part in docker.request("GET", "/version")["Components"]}


def exit_unnoticed(docker: Engine, container: str) -> Path:
    """End a container while its shim cannot tell containerd. Return the socket, which was moved aside for that."""
    folder = docker.folder / "exec/containerd"
    pid, events = (
        docker.request("GET", f"/containers/{container}/json")["State"]["Pid"],
        folder / "containerd.sock.ttrpc",
    )
    # The shim's connection ends with containerd, which the engine starts again.
    os.kill(int((folder / "containerd.pid").read_text()), signal.SIGKILL)
    events.unlink()
    retry(events.exists, TIMEOUT)
    aside = events.rename(folder / "aside")
    retry(lambda: has_containerd(docker), TIMEOUT)
    os.kill(pid, signal.SIGTERM)
    retry(lambda: not Path(f"/proc/{pid}").exists(), TIMEOUT)
    return aside


@pytest.mark.parametrize("fragile", ["docker"], indirect=True)
async def test_an_exit_that_docker_has_missed_keeps_its_code(fragile: Engine, survivor: Runtime) -> None:
    pods = Pods(survivor)
    container = await pods.start("trap 'exit 3' TERM; sleep 1000 & wait")
    aside = await asyncio.to_thread(exit_unnoticed, fragile, container)
    assert (await pods.show(container)).state is ContainerState.RUNNING
    await asyncio.gather(*(survivor.containers() for _ in range(5)))
    await pods.ended(container)
    # A second collection of the exit would follow the first at once.
    await asyncio.sleep(1)
    assert fragile.exit_code(container) == 3
    aside.rename(aside.with_name("containerd.sock.ttrpc"))
    await pods.close()


# Once the file `armed` exists, it kills containerd between the start of a process and the answer to the engine.
_RUNC = """#!/bin/sh
runc "$@" || exit
case " $* " in *" start "*) if rm {0}/armed; then kill -KILL $(cat {0}/exec/containerd/containerd.pid); fi ;; esac
"""


@pytest.mark.parametrize("fragile", ["docker"], indirect=True)
async def test_a_container_whose_start_docker_reports_as_failed_does_not_run_on(
    fragile: Engine, survivor: Runtime
) -> None:
    (runc := fragile.folder / "runc").write_text(_RUNC.format(fragile.folder))
    runc.chmod(0o755)
    fragile.settings["runtimes"] = {"fatal": {"path": str(runc)}}
    await asyncio.to_thread(fragile.kill)
    await asyncio.to_thread(fragile.start)
    await answers(survivor)
    pods = Pods(survivor)
    container = await pods.create("sleep 100", sandbox=await pods.sandbox(runtime_handler="fatal"))
    (fragile.folder / "armed").touch()
    with pytest.raises(ContainerRuntimeError):
        await survivor.start_container(container)
    members = [pid for pid in all_pids() if is_member(pid, container)]
    assert members
    await pods.ended(container)
    await asyncio.to_thread(retry, lambda: not any(is_member(pid, container) for pid in members), TIMEOUT)
    # The engine would miss the sandbox's exit until it follows the events of its new containerd.
    await asyncio.to_thread(retry, lambda: has_containerd(fragile), TIMEOUT)
    await asyncio.to_thread(fragile.kill)
    await asyncio.to_thread(fragile.start)
    await pods.close()


async def test_an_engine_that_hangs(fragile: Backend, survivor: Runtime, monkeypatch: pytest.MonkeyPatch) -> None:
    pods = Pods(survivor)
    container = await pods.start("sleep 1000")
    for name, seconds in (("HEALTH", 0.5), ("REQUEST", 1.0), ("EVENTS_IDLE", 0.2)):
        monkeypatch.setattr(f"node.runtime.docker.timeouts.{name}", seconds)
    for name, seconds in (("installation._HEALTH_TIMEOUT", 0.5), ("runtime.REQUEST_TIMEOUT", 1.0)):
        monkeypatch.setattr(f"node.runtime.cri.{name}", seconds)

    async def follow_events() -> None:
        # The engine may still report the container above before the signal reaches it.
        async for _ in survivor.events():
            pass

    waiting = asyncio.ensure_future(follow_events())
    await asyncio.sleep(0)
    fragile.signal(signal.SIGSTOP)
    try:
        async with asyncio.timeout(TIMEOUT):
            with pytest.raises(ContainerRuntimeError) as silent:
                await waiting
            assert silent.value.unavailable
            with pytest.raises(ContainerRuntimeError) as lost:
                await survivor.version()
            assert lost.value.unavailable
            with pytest.raises(ContainerRuntimeError) as late:
                await survivor.containers()
            assert late.value.unavailable
    finally:
        fragile.signal(signal.SIGCONT)
    monkeypatch.undo()
    await answers(survivor)
    assert (await pods.show(container)).state is ContainerState.RUNNING
    await pods.close()


@pytest.mark.parametrize("fragile", ["containerd"], indirect=True)
async def test_a_removal_fails_while_the_container_stays_listed(fragile: Containerd, survivor: Runtime) -> None:
    pods = Pods(survivor)
    sandbox = await pods.sandbox()
    container = await pods.start("true", sandbox=sandbox)
    await pods.ended(container)
    await asyncio.to_thread(fragile.ctr, "containers", "rm", container)
    refusal = ""
    try:
        await survivor.remove_sandbox(sandbox.id)
    except ContainerRuntimeError as failure:
        refusal = str(failure)
    # Newer versions of containerd forget such a container.
    assert ("restart the runtime" in refusal) == bool(await survivor.containers())


@pytest.mark.parametrize("fragile", ["containerd"], indirect=True)
async def test_pods_start_after_the_runtime_has_got_other_settings(fragile: Containerd, survivor: Runtime) -> None:
    """Debian's package of containerd and Docker's look for CNI plugins in different folders."""
    pods = Pods(survivor)
    await asyncio.to_thread(fragile.kill)
    fragile.plugins = fragile.folder / "other-plugins"
    await asyncio.to_thread(fragile.start)
    await answers(survivor)
    with pytest.raises(ContainerRuntimeError, match="failed to find plugin"):
        await pods.sandbox()
    assert await pods.says("echo again") == "again\n"
    await pods.close()
