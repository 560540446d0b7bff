"""`kybern cluster exec`: runs any command as root on the cluster's machines.

The command runs on the user's computer, and calls `execute` once it has connected to the machines over SSH.
"""

from __future__ import annotations

import asyncio
import secrets
import shlex
from collections.abc import Sequence

from cli.cluster.fleet.connection.shell import CANNOT_START, PYTHON_CHANGED, HostError, Shell, on_all
from cli.cluster.fleet.connection.ssh import Connections
from cli.cluster.fleet.planning import facts
from cli.shared.reporting import Report
from kybern.errors import UserError


async def execute(
    machine: str | None,
    command: Sequence[str],
    connections: Connections,
    report: Report,
    warn: Report,
    *,
    cluster_id: str = "",
    stdin: bytes = b"",
) -> int:
    """Run a command on one machine, or on all in turn if `machine` is None, and return its exit code.

    The first failure ends the run, so that a command that breaks a daemon does so on only one machine.

    Raises:
        UserError: when a machine cannot be reached, is in another cluster, or the connection to it breaks.
    """
    for name, error in connections.failures.items():
        if machine in (None, name):
            raise UserError(f"{error}; nothing was run", error.hint)
    shells = [shell for name, shell in connections.shells.items() if machine in (None, name)]
    if not shells:
        raise UserError(f"{machine} is not in the cluster; nothing was run", "see `kybern cluster status`")
    if cluster_id:
        await _refuse_other_clusters(shells, cluster_id)
    for number, shell in enumerate(shells):
        remaining = ", ".join(other.name for other in shells[number + 1 :])
        where = f"on {shell.name}{f', and was not run on {remaining}' if remaining else ''}"
        try:
            code = await _run(shell, command, stdin, "" if machine else f"{shell.name}: ", report)
        except HostError as error:
            # Unlike Kybern's own steps, the user's command may do harm when it is repeated, as a reboot does.
            raise UserError(str(error), f"look before you repeat the command: it may have run {where}") from error
        except asyncio.CancelledError:
            warn(f"Interrupted. The command may still be running {where}.")
            raise
        if code:
            if machine is None:
                warn(f"The command has failed {where}.")
            return code
    return 0


async def _refuse_other_clusters(shells: Sequence[Shell], cluster_id: str) -> None:
    """Raise UserError if one of these machines is in another cluster than that with this id."""
    # A machine that is in no cluster or has damaged files is accepted, because `exec` is how the user repairs it.
    for shell, its_cluster_id in zip(shells, await on_all(map(facts.cluster_id, shells)), strict=True):
        if its_cluster_id not in ("", cluster_id):
            remedy = "check its address in the cluster file, and see `kybern cluster status`"
            raise UserError(f"{shell.name} is in another cluster; nothing was run", remedy)


async def _run(shell: Shell, command: Sequence[str], stdin: bytes, prefix: str, report: Report) -> int:
    """Run a command on one machine, report its output with `prefix`, and return its exit code."""
    # The machine's lock is not taken, so that a user can inspect a machine while another command works on it. The
    # command runs in root's home, because the script's own folder is deleted afterwards.
    mark, code = f"exit-{secrets.token_hex(8)}:", 1
    script = f"exec <stdin; set +e; cd ~ && env -- {shlex.join(command)} 2>&1; printf '\\n{mark}%s\\n' $?"
    async for line in shell.lines(script, {"stdin": stdin}):
        if line.startswith(mark):
            code = int(line.removeprefix(mark))
        else:
            report(prefix + line.expandtabs())
            if command[0] == "kybern" and CANNOT_START.search(line):
                report(f"{shell.name}: {PYTHON_CHANGED}")
    return code
