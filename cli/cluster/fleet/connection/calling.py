"""Runs `kybern call NAME` on a machine, which is the only way to ask for what no ordinary command prints as JSON.

A call is a named request from a `kybern cluster` command on the user's computer to the Kybern that is installed on a
machine. Its argument and its result are JSON.

`cli.cluster.host.calls` lists the calls.
"""

from __future__ import annotations

from typing import TypeVar

import msgspec

from cli.cluster.fleet.connection.shell import HostError, Shell
from cli.shared.reporting import Report

T = TypeVar("T")


async def ask(shell: Shell, call: str, kind: type[T], argument: object = None) -> T:
    """Make a call, and return its result as a `kind`.

    The result may hold private keys, so it goes neither into the machine's journal nor into an error message.

    Raises:
        HostError: when the call fails.
    """
    try:
        output = await shell.ask(_command(call), _files(argument))
    except HostError as error:
        # The error quotes the last lines of output. If the connection broke late, those include the secret JSON result.
        lines = [line for line in str(error).splitlines() if not line.lstrip().startswith("{")]
        raise HostError("\n".join(lines), error.hint) from None
    try:
        return msgspec.json.decode(output, type=kind)
    except msgspec.MsgspecError as error:
        raise HostError(f"{shell.name}: unexpected answer to `kybern call {call}`: {error}") from error


async def change(shell: Shell, call: str, argument: object, report: Report) -> None:
    """Make a call that changes the machine. The call runs to its end even if this process dies.

    Raises:
        HostError: when the call fails.
    """
    await shell.change(f"{_command(call)} >/dev/null", report, _files(argument))


async def has_keys(shell: Shell) -> bool:
    """Legacy (0.6.0): return whether a master has the calls `keys` and `until-encrypted`. Raises HostError."""
    return "keys" in await ask(shell, "abilities", list[str], ["keys"])


def _command(call: str) -> str:
    # The machine may have an HTTP proxy for apt and pip. A call must bypass it, as it only reaches the cluster.
    return f"no_proxy='*' NO_PROXY='*' kybern call {call} <argument"


def _files(argument: object) -> dict[str, bytes]:
    return {"argument": msgspec.json.encode(argument)}
