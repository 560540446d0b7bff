"""Logs, exec and attach on a real engine."""

from __future__ import annotations

import asyncio
import os
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from node.runtime.interface import ContainerRuntimeError, LogOptions, Mount
from tests.lab.runtime.backends import Backend, runtime_on
from tests.lab.runtime.pods import TICKING, TIMEOUT, Pods, read, read_log, read_until
from tests.waiting import eventually_async

pytestmark = pytest.mark.lab


async def test_parts_of_a_log(pods: Pods) -> None:
    container = await pods.start("for i in 1 2 3; do echo line $i; done")
    await pods.ended(container)

    async def log(**options: object) -> bytes:
        return await read_log(pods.runtime, container, LogOptions(**options))  # type: ignore[arg-type]

    assert await log() == b"line 1\nline 2\nline 3\n"
    assert await log(tail_lines=2) == b"line 2\nline 3\n"
    assert await log(tail_lines=0) == b""
    assert await log(limit_bytes=8) == b"line 1\nl"
    assert await log(limit_bytes=0) == b""
    stamped = (await log(timestamps=True)).splitlines()[0]
    at, _, text = stamped.partition(b" ")
    assert text == b"line 1"
    moment = datetime.fromisoformat(at[:26].decode() + "+00:00")
    assert len(at) == len("2026-01-01T00:00:00.000000000Z")
    assert await log(since=moment) != b""
    assert await log(since=datetime.now(UTC)) == b""


async def test_a_log_holds_both_streams(pods: Pods) -> None:
    # They come by two pipes, so their order is not certain.
    container = await pods.start("echo out; echo err >&2")
    await pods.ended(container)
    assert sorted((await read_log(pods.runtime, container, LogOptions())).split()) == [b"err", b"out"]


async def test_a_log_is_followed_to_the_end(pods: Pods) -> None:
    container = await pods.start("echo first; read line; echo second $line", stdin=True)
    lines = aiter(pods.runtime.logs(container, LogOptions(follow=True)))
    async with asyncio.timeout(TIMEOUT):
        assert await anext(lines) == b"first\n"
        process = await pods.runtime.attach(container, tty=False, stdin=True)
        await process.write(b"go\n")
        assert await anext(lines) == b"second go\n"
        assert await anext(lines, b"") == b""
    await process.close()


async def test_the_log_of_nothing(pods: Pods) -> None:
    with pytest.raises(ContainerRuntimeError) as missing:
        await read_log(pods.runtime, "0" * 64, LogOptions())
    assert missing.value.gone


async def test_a_long_line_comes_whole(pods: Pods) -> None:
    container = await pods.start("head -c 200000 /dev/zero | tr '\\0' x; echo; exit 0")
    await pods.ended(container)
    log = await read_log(pods.runtime, container, LogOptions())
    assert log.rstrip(b"\n") == b"x" * 200000


async def test_commands_run_to_their_end(pods: Pods) -> None:
    container = await pods.start("sleep 1000")
    result = await pods.runtime.exec_sync(container, ["sh", "-c", "echo out; echo err >&2; exit 5"], TIMEOUT)
    assert result.exit_code == 5
    assert sorted(result.output.split()) == [b"err", b"out"]
    missing = await pods.runtime.exec_sync(container, ["/no/such"], TIMEOUT)
    assert missing.exit_code in (126, 127)
    assert b"no such file" in missing.output.lower()


async def test_exec_sync_kills_a_command_at_its_timeout(pods: Pods) -> None:
    container = await pods.start("sleep 1000")
    with pytest.raises(ContainerRuntimeError) as late:
        await pods.runtime.exec_sync(container, ["sleep", "2000"], 1.0)
    assert late.value.reason == "Timeout"
    async with asyncio.timeout(TIMEOUT):
        while True:
            if b"2000" not in (await pods.runtime.exec_sync(container, ["ps"], TIMEOUT)).output:
                break
            await asyncio.sleep(0.05)


async def test_nothing_runs_in_a_container_that_has_ended(pods: Pods) -> None:
    container = await pods.start("exit 0")
    await pods.ended(container)
    for attempt in (
        pods.runtime.exec_sync(container, ["true"], TIMEOUT),
        pods.runtime.exec(container, ["true"], tty=False, stdin=False),
        pods.runtime.attach(container, tty=False, stdin=False),
    ):
        with pytest.raises(ContainerRuntimeError) as refused:
            await attempt
        assert refused.value.reason == "NotRunning"
    await pods.runtime.remove_container(container)
    with pytest.raises(ContainerRuntimeError) as gone:
        await pods.runtime.exec_sync(container, ["true"], TIMEOUT)
    assert gone.value.gone


async def test_a_command_with_its_three_streams(pods: Pods) -> None:
    container = await pods.start("sleep 1000")
    process = await pods.runtime.exec(container, ["sh", "-c", "cat; echo bye >&2; exit 9"], tty=False, stdin=True)
    data = b"0123456789abcdef" * 20_000
    writing = asyncio.ensure_future(feed(process, data))
    assert await read(process) == (data, b"bye\n", 9)
    await writing


async def feed(process, data: bytes) -> None:  # type: ignore[no-untyped-def]
    await process.write(data)
    await process.close_stdin()


async def test_a_shell_with_a_terminal(pods: Pods) -> None:
    container = await pods.start("sleep 1000")
    process = await pods.runtime.exec(container, ["sh"], tty=True, stdin=True)
    await process.resize(132, 43)
    # The size and the input travel on separate streams.
    await process.write(b"until stty size | grep -q 132; do sleep .1; done; echo size $(stty size); tty\n")
    shown = await read_until(process, b"/dev/pts/")
    assert b"size 43 132" in shown
    await process.write(b"exit 4\n")
    output, _, code = await read(process)
    assert code == 4
    assert output is not None


async def test_a_signal_that_ends_a_command_shows_in_its_code(pods: Pods) -> None:
    container = await pods.start("sleep 1000")
    process = await pods.runtime.exec(container, ["sh", "-c", "kill -9 $$"], tty=False, stdin=False)
    assert (await read(process))[2] == 137


async def test_attaching_to_the_main_process(pods: Pods) -> None:
    container = await pods.start(TICKING + "while read line; do echo got $line; done; exit 6", stdin=True)
    process = await pods.attach(container)
    await process.write(b"one\n")
    await read_until(process, b"got one")
    await process.close()
    # A client that goes leaves the process as it is.
    again = await pods.attach(container)
    await again.write(b"two\n")
    await read_until(again, b"got two")
    await pods.runtime.stop_container(container, 0)
    assert await again.exit_code() == 137
    await again.close()


async def test_a_terminal_of_the_main_process(pods: Pods) -> None:
    # The size and what is typed come by different ways, so the program goes on saying what it sees.
    command = "until read -t 1 line; do stty size; done; exit 0"
    container = await pods.start(command, stdin=True, tty=True)
    process = await pods.runtime.attach(container, tty=True, stdin=True)
    await process.resize(90, 30)
    await read_until(process, b"30 90")
    await process.write(b"\n")
    assert await process.exit_code() == 0
    await process.close()


async def test_stdin_once_closes_with_its_client(pods: Pods) -> None:
    container = await pods.start(TICKING + "cat; exit 8", stdin=True, stdin_once=True)
    process = await pods.attach(container)
    await process.write(b"all of it")
    await process.close_stdin()
    stdout, _, exit_code = await read(process)
    assert (stdout, exit_code) == (b"all of it", 8)


async def test_the_end_of_the_input_detaches_from_an_open_stdin(pods: Pods) -> None:
    container = await pods.start(TICKING + "while read line; do echo got $line; done; exit 6", stdin=True)
    for word in (b"one", b"two"):
        process = await pods.attach(container)
        await process.write(word + b"\n")
        await read_until(process, b"got " + word)
        await process.close_stdin()
        assert (await read(process))[2] == 0
        await process.close()


# It is larger than all buffers on the way.
DUMP = bytes(range(256)) * 20_000


@pytest.mark.parametrize("redirection", ["", ">&-", "2>&-", ">&- 2>&-"])
@pytest.mark.parametrize("verb", ["exec", "attach", "attach to an open stdin"])
async def test_input_arrives_whole_after_outputs_are_closed(
    pods: Pods, tmp_path: Path, verb: str, redirection: str
) -> None:
    script = f"exec {redirection}; touch /out/closed; exec cat >/out/dump"
    fields: dict[str, Any] = {"stdin": True, "stdin_once": verb == "attach", "mounts": [Mount(tmp_path, "/out")]}
    container = await pods.start("sleep 1000" if verb == "exec" else script, **fields)
    if verb == "exec":
        process = await pods.runtime.exec(container, ["sh", "-c", script], tty=False, stdin=True)
    else:
        await eventually_async((tmp_path / "closed").exists)
        process = await pods.runtime.attach(container, tty=False, stdin=True)
    _, outcome = await asyncio.gather(feed(process, DUMP), read(process))
    assert outcome == (b"", b"", 0)
    # A client that detaches does not wait for the process.
    await eventually_async(lambda: (tmp_path / "dump").stat().st_size == len(DUMP))
    assert (tmp_path / "dump").read_bytes() == DUMP


async def test_a_command_that_leaves_its_input_unread_keeps_its_output_and_exit_code(pods: Pods) -> None:
    container = await pods.start("sleep 1000")
    process = await pods.runtime.exec(container, ["sh", "-c", "head -c 5; exit 3"], tty=False, stdin=True)
    _, outcome = await asyncio.gather(feed(process, DUMP), read(process))
    assert outcome == (DUMP[:5], b"", 3)


async def test_a_command_has_the_same_rights_with_and_without_input(pods: Pods) -> None:
    container = await pods.start("sleep 1000")
    script = "id; pwd; env | sort; ulimit -a; cd /proc/self; grep -e ^Cap -e ^NoNewPrivs -e ^Seccomp status; cat cgroup"
    outcomes = []
    for stdin in (False, True):
        process = await pods.runtime.exec(container, ["sh", "-c", script], tty=False, stdin=stdin)
        outcomes.append(await read(process))
    assert outcomes[0] == outcomes[1]
    assert b"CapEff" in outcomes[0][0]


async def test_a_command_whose_client_leaves_gets_the_end_of_its_input_and_goes_on(pods: Pods, tmp_path: Path) -> None:
    container = await pods.start("sleep 1000", mounts=[Mount(tmp_path, "/out")])
    command = ["sh", "-c", "echo started; cat; seq 500000; touch /out/ended"]
    process = await pods.runtime.exec(container, command, tty=False, stdin=True)
    await read_until(process, b"started")
    await process.close()
    await eventually_async((tmp_path / "ended").exists)


@pytest.mark.parametrize("caller_leaves", [False, True])
@pytest.mark.parametrize(
    "script", ["sleep 2000 || exit 1", "sleep 2000 | (setsid sleep 2000; true); true", "sleep 2000 & sleep 2000; true"]
)
async def test_a_timeout_kills_all_processes_of_a_command_and_no_others(
    pods: Pods, script: str, caller_leaves: bool
) -> None:
    container = await pods.start("exec sleep 1000")
    await pods.runtime.exec_sync(container, ["sh", "-c", "sleep 3000 >/dev/null 2>&1 &"], TIMEOUT)
    hanging = asyncio.ensure_future(pods.runtime.exec_sync(container, ["sh", "-c", script], 2.0))

    async def processes() -> list[bytes]:
        lines = (await pods.runtime.exec_sync(container, ["ps", "-o", "args"], TIMEOUT)).output.splitlines()
        return [line.strip() for line in lines if b"sleep" in line]

    async def has_started() -> bool:
        return hanging.done() or b"sleep 2000" in await processes()

    async def are_gone() -> bool:
        # A zombie would be listed as [sleep].
        return await processes() == [b"sleep 1000", b"sleep 3000"]

    await eventually_async(has_started, "the command runs")
    if caller_leaves:
        hanging.cancel()
    await asyncio.gather(hanging, return_exceptions=True)
    await eventually_async(are_gone, "only the container's other processes are left")


async def test_a_command_that_leaves_a_daemon_ends_and_leaves_no_descriptor_open(pods: Pods) -> None:
    container = await pods.start("exec sleep 1000")

    def fifos() -> list[str]:
        targets = (os.path.realpath(path) for path in Path("/proc/self/fd").iterdir())
        return [target for target in targets if target.endswith("/stdout (deleted)")]

    # The daemon holds the command's output open, and is not found at a time limit.
    command = ["sh", "-c", "setsid sleep 2000 & echo started; exit 3"]
    await asyncio.gather(pods.runtime.exec_sync(container, command, 0.5), return_exceptions=True)
    await eventually_async(lambda: not fifos(), "the FIFOs are closed")
    result = await pods.runtime.exec_sync(container, command, TIMEOUT)
    assert (result.exit_code, result.output) == (3, b"started\n")
    assert b"sleep 2000" in (await pods.runtime.exec_sync(container, ["ps", "-o", "args"], TIMEOUT)).output


@pytest.mark.parametrize("ends_by", ["time limit", "the agent's end"])
async def test_a_hook_that_is_killed_takes_no_further_step(
    pods: Pods, backend: Backend, tmp_path: Path, ends_by: str
) -> None:
    container = await pods.start("exec sleep 1000", mounts=[Mount(tmp_path, "/out")])
    command = ["sh", "-c", "echo >/out/began; sleep 2000; echo >/out/went-on"]
    if ends_by == "time limit":
        with pytest.raises(ContainerRuntimeError, match="has not ended"):
            await pods.runtime.exec_sync(container, command, 3.0, is_hook=True)
    else:
        ending = runtime_on(backend)
        hanging = asyncio.ensure_future(ending.exec_sync(container, command, 10 * TIMEOUT))
        await eventually_async((tmp_path / "began").exists)
        await asyncio.sleep(1)
        await ending.close()
        await asyncio.gather(hanging, return_exceptions=True)
    assert b"sleep 2000" not in (await pods.runtime.exec_sync(container, ["ps", "-o", "args"], TIMEOUT)).output
    assert [path.name for path in tmp_path.iterdir()] == ["began"]  # noqa: ASYNC240
