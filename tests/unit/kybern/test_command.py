"""Running external programs, blocking and async."""

import asyncio
import errno
from collections.abc import Callable
from typing import Any

import pytest

from kybern.command import CommandError, CommandResult, run, run_async

Runner = Callable[..., CommandResult]


def run_on_event_loop(command: list[str], **options: Any) -> CommandResult:
    return asyncio.run(run_async(command, **options))


pytestmark = pytest.mark.parametrize("runner", [run, run_on_event_loop])


def test_stdin_is_passed_and_output_is_captured(runner: Runner) -> None:
    result = runner(["sh", "-c", r"cat; printf '\377' >&2; exit 3"], stdin="text", check=False)
    assert result == CommandResult(3, "text", "\ufffd")


def test_a_failure_quotes_stderr_and_not_stdin(runner: Runner) -> None:
    with pytest.raises(CommandError, match=r"^`sh -c .*` failed: no space$") as raised:
        runner(["sh", "-c", "echo no >&2; echo space >&2; exit 1"], stdin="secret")
    assert raised.value.errno == errno.EIO


def test_only_the_named_exit_codes_are_accepted(runner: Runner) -> None:
    assert runner(["sh", "-c", "exit 3"], accept=(3,)).returncode == 3
    with pytest.raises(CommandError, match="exit code 4"):
        runner(["sh", "-c", "exit 4"], accept=(3,))


def test_a_killed_program_has_given_no_answer(runner: Runner) -> None:
    with pytest.raises(CommandError, match=r"^sh was ended by signal 9$"):
        runner(["sh", "-c", "kill -KILL $$", "secret"], check=False)


def test_a_missing_program_is_named(runner: Runner) -> None:
    with pytest.raises(CommandError, match=r"^cannot run /no/such/program: No such file") as raised:
        runner(["/no/such/program"])
    assert raised.value.errno == errno.ENOENT


def test_a_program_is_killed_at_the_timeout(runner: Runner) -> None:
    with pytest.raises(CommandError, match=r"^`sleep 600` did not finish within 0.05 s$") as raised:
        runner(["sleep", "600"], timeout=0.05)
    assert raised.value.errno == errno.ETIMEDOUT
