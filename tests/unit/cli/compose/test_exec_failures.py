"""What `kybern compose exec` does when the runtime cannot start the program."""

from unittest.mock import AsyncMock, Mock

import pytest

from cli.compose.verbs import exec_command
from kybern.api import errors
from kybern.client import remote_command
from kybern.errors import UserError

_FAILED = 'failed to start exec "a9de": OCI runtime exec failed: '


async def _exec(monkeypatch: pytest.MonkeyPatch, failure: str, user: str = "") -> tuple[int, str]:
    monkeypatch.setattr(exec_command, "chosen", AsyncMock())
    monkeypatch.setattr(remote_command, "execute", AsyncMock(side_effect=errors.internal(_FAILED + failure)))
    said = bytearray()
    streams = remote_command.Streams(len, said.extend)
    return await exec_command.execute(Mock(), exec_command.Exec("web", ["bash"], user), streams, Mock()), said.decode()


@pytest.mark.parametrize(
    ("failure", "code"),
    [
        ("executable file `bash` not found in $PATH: No such file or directory", 127),
        ("the path `/etc` is not a regular file: Operation not permitted", 126),
        ("the path `/f` exists but it is not executable: Operation not permitted", 126),
        ('unable to start container process: exec: "bash": executable file not found in $PATH: unknown', 127),
        ('unable to start container process: exec: "/x": stat /x: no such file or directory: unknown', 127),
        ('unable to start container process: exec: "/f": permission denied: unknown', 126),
    ],
)
async def test_the_exit_code_is_that_of_a_shell(monkeypatch: pytest.MonkeyPatch, failure: str, code: int) -> None:
    assert await _exec(monkeypatch, failure) == (code, f"kybern: {failure}\n")


async def test_an_option_says_that_it_needs_a_shell(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(UserError, match="--user needs `sh`"):
        await _exec(monkeypatch, "executable file `sh` not found in $PATH", "www")


async def test_other_failures_are_not_blamed_on_the_program(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(errors.StatusError):
        await _exec(monkeypatch, "open `cgroup.procs`: No such file or directory")
