"""The fake runtime, on virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from typing import Any

import pytest

from kybern.clock import LoopClock, run_virtual
from node.runtime.fake.runtime import KILLED, TERMINATED, FakeRuntime
from node.runtime.interface import (
    Container,
    ContainerConfig,
    ContainerRuntimeError,
    ContainerState,
    ExecResult,
    LogOptions,
    PodIdentity,
    Runtime,
    Sandbox,
    SandboxConfig,
)

POD = PodIdentity("default", "web", "u1")
Scenario = Callable[[FakeRuntime], Coroutine[Any, Any, None]]


def play(scenario: Scenario, **arguments: Any) -> None:
    async def main() -> None:
        runtime = FakeRuntime(LoopClock(), images=["busybox"], **arguments)
        checked: Runtime = runtime
        await checked.prepare()
        await scenario(runtime)

    run_virtual(main())


async def start(runtime: FakeRuntime, *args: str, name: str = "c", sandbox: Sandbox | None = None) -> str:
    sandbox = sandbox or await runtime.run_sandbox(SandboxConfig(POD))
    container_id = await runtime.create_container(sandbox, ContainerConfig(name, "busybox", args=args))
    await runtime.start_container(container_id)
    return container_id


async def seen(runtime: FakeRuntime, container: str) -> Container:
    return next(c for c in await runtime.containers() if c.id == container)


def test_a_container_starts_after_its_time_and_ends_with_its_code() -> None:
    async def scenario(runtime: FakeRuntime) -> None:
        loop = asyncio.get_running_loop()
        container_id = await start(runtime, "sh", "-c", "echo hello; sleep 60; exit 3")
        assert loop.time() == pytest.approx(2.0)
        assert (await seen(runtime, container_id)).state is ContainerState.RUNNING
        await asyncio.sleep(59.9)
        assert (await seen(runtime, container_id)).state is ContainerState.RUNNING
        await asyncio.sleep(0.2)
        ended = await seen(runtime, container_id)
        assert (ended.state, ended.exit_code, ended.reason) == (ContainerState.EXITED, 3, "Error")
        assert ended.started_at and ended.finished_at
        assert (ended.finished_at - ended.started_at).total_seconds() == pytest.approx(60)

    play(scenario, start_seconds=2.0)


@pytest.mark.parametrize(("args", "code", "seconds"), [(["nginx"], TERMINATED, 0), (["trap"], KILLED, 30)])
def test_stopping(args: list[str], code: int, seconds: float) -> None:
    async def scenario(runtime: FakeRuntime) -> None:
        container_id = await start(runtime, "sh", "-c", "; ".join([*args, "sleep forever"]))
        before = asyncio.get_running_loop().time()
        await runtime.stop_container(container_id, 30)
        assert asyncio.get_running_loop().time() - before == pytest.approx(seconds)
        assert (await seen(runtime, container_id)).exit_code == code
        await runtime.stop_container(container_id, 30)
        await runtime.remove_container(container_id)
        await runtime.remove_container(container_id)
        await runtime.stop_container(container_id, 30)
        assert await runtime.containers() == []

    play(scenario)


def test_events_name_their_pod_and_end_with_the_runtime() -> None:
    async def scenario(runtime: FakeRuntime) -> None:
        events = runtime.events()
        container_id = await start(runtime)
        assert (await anext(events)).pod == POD
        waiting = asyncio.ensure_future(anext(events))
        await asyncio.sleep(1)
        assert not waiting.done()
        runtime.finish(container_id, 1)
        assert (await waiting).pod == POD
        runtime.lose()
        with pytest.raises(ContainerRuntimeError) as lost:
            await anext(events)
        assert lost.value.unavailable
        with pytest.raises(ContainerRuntimeError):
            await runtime.version()
        with pytest.raises(ContainerRuntimeError):
            await anext(runtime.events())
        runtime.restore(kill=True)
        assert [s.ready for s in await runtime.sandboxes()] == [False]

    play(scenario)


def test_scripted_failures_come_once_and_pulls_fail_until_healed() -> None:
    async def scenario(runtime: FakeRuntime) -> None:
        runtime.fail("run_sandbox", ContainerRuntimeError("no", reason="CreatePodSandboxError"))
        with pytest.raises(ContainerRuntimeError, match="no"):
            await runtime.run_sandbox(SandboxConfig(POD))
        sandbox = await runtime.run_sandbox(SandboxConfig(POD))
        with pytest.raises(ContainerRuntimeError, match="no such image"):
            await runtime.create_container(sandbox, ContainerConfig("c", "absent"))
        runtime.fail_pull("absent")
        with pytest.raises(ContainerRuntimeError) as refused:
            await runtime.pull_image("absent")
        assert refused.value.reason == "ErrImagePull"
        runtime.fail_pull("absent", heal=True)
        image = await runtime.pull_image("absent")
        assert await runtime.image("absent") == image
        await runtime.create_container(sandbox, ContainerConfig("c", "absent"))
        with pytest.raises(ContainerRuntimeError):
            await runtime.remove_image(image.id)

    play(scenario)


def test_exec_follows_the_words_or_the_script() -> None:
    def answer(container: Container, command: Sequence[str]) -> ExecResult | None:
        return ExecResult(7, container.name.encode()) if command == ["ask"] else None

    async def scenario(runtime: FakeRuntime) -> None:
        container_id = await start(runtime)
        assert await runtime.exec_sync(container_id, ["ask"], 1) == ExecResult(7, b"c")
        assert await runtime.exec_sync(container_id, ["sh", "-c", "echo a; exit 2"], 1) == ExecResult(2, b"a\n")
        with pytest.raises(ContainerRuntimeError) as late:
            await runtime.exec_sync(container_id, ["sleep", "9"], 1)
        assert late.value.reason == "Timeout"
        process = await runtime.exec(container_id, ["cat"], tty=True, stdin=True)
        await process.write(b"typed")
        await process.close_stdin()
        assert [o.data async for o in process.output()] == [b"typed"]
        assert await process.exit_code() == 0
        runtime.finish(container_id)
        with pytest.raises(ContainerRuntimeError) as ended:
            await runtime.exec_sync(container_id, ["true"], 1)
        assert ended.value.reason == "NotRunning"

    play(scenario, on_exec=answer)


def test_logs_follow_until_the_end() -> None:
    async def scenario(runtime: FakeRuntime) -> None:
        container_id = await start(runtime, "sh", "-c", "echo one; echo two; server")
        read = [line async for line in runtime.logs(container_id, LogOptions(tail_lines=1))]
        assert read == [b"two\n"]
        following = asyncio.ensure_future(collect(runtime, container_id, LogOptions(follow=True, timestamps=True)))
        await asyncio.sleep(5)
        runtime.write(container_id, "three")
        await asyncio.sleep(5)
        assert not following.done()
        runtime.finish(container_id)
        lines = await following
        assert [line.split()[1] for line in lines] == [b"one", b"two", b"three"]
        assert lines[2].startswith(b"2026-01-01T00:00:05.1")
        assert await collect(runtime, container_id, LogOptions(limit_bytes=5)) == [b"one\n", b"t"]

    play(scenario)


async def collect(runtime: FakeRuntime, container: str, options: LogOptions) -> list[bytes]:
    return [line async for line in runtime.logs(container, options)]


def test_a_sandbox_takes_its_containers_with_it() -> None:
    async def scenario(runtime: FakeRuntime) -> None:
        sandbox = await runtime.run_sandbox(SandboxConfig(POD))
        await start(runtime, sandbox=sandbox)
        with pytest.raises(ContainerRuntimeError):
            await runtime.run_sandbox(SandboxConfig(POD))
        await runtime.stop_sandbox(sandbox.id)
        assert not (await runtime.sandboxes())[0].ready
        await runtime.remove_sandbox(sandbox.id)
        await runtime.remove_sandbox(sandbox.id)
        assert not await runtime.sandboxes()
        assert not await runtime.containers()

    play(scenario)
