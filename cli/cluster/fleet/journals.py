"""`kybern cluster logs`: shows the daemons' journals and the masters' audit logs, even while the daemons are down.

The command runs on the user's computer, and calls `show` once it has connected to the machines. The logs are read over
SSH, and not through the API.
"""

from __future__ import annotations

import shlex
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import Literal

from cli.cluster.fleet.connection.shell import HostError, Shell, on_all
from cli.cluster.fleet.connection.ssh import Connections
from cli.cluster.fleet.planning import facts
from cli.shared.reporting import Report
from kybern.config import yaml_file

Log = Literal["all", "store", "master", "node", "setup", "audit"]


@dataclass(frozen=True, slots=True)
class Selection:
    """The options of `kybern cluster logs`: which log and lines to show. Empty `machines` means all machines."""

    machines: Collection[str] = ()
    log: Log = "all"
    tail: int = 100
    follow: bool = False


async def show(selection: Selection, connections: Connections, report: Report, warn: Report) -> bool:
    """Print the selected log of each machine, and return whether all have answered.

    A machine that fails is reported through `warn`, and the other machines are still shown.
    """

    async def read(shell: Shell) -> bool:
        """Print the selected log of one machine, line by line."""
        try:
            if selection.log == "audit":
                command = await _audit_command(selection, shell)
            else:
                command = _journal_command(selection)
            # journalctl and tail both exit when their output is closed, so nothing is left running after Ctrl-C.
            async for line in shell.lines(shlex.join(command)):
                # Audit lines get no prefix, so that they remain valid JSON.
                report(line if selection.log == "audit" else f"{shell.name}: {line}")
        except HostError as error:
            for line in str(error).splitlines():
                warn(line)
            return False
        return True

    for error in connections.failures.values():
        warn(str(error))
    shells = [s for name, s in connections.shells.items() if name in selection.machines or not selection.machines]
    answers = await on_all(map(read, shells)) if selection.follow else [await read(shell) for shell in shells]
    return all(answers) and not connections.failures


def _journal_command(selection: Selection) -> list[str]:
    """Return the `journalctl` command that shows the selected log."""
    sources = {"all": "--unit=kybern-*", "setup": "--identifier=kybern-cluster"}
    command = ["journalctl", "--quiet", "--no-hostname", "--output=short-iso", "--utc", f"--lines={selection.tail}"]
    command.append(sources.get(selection.log, f"--unit=kybern-{selection.log}"))
    return [*command, "--follow"] if selection.follow else command


async def _audit_command(selection: Selection, shell: Shell) -> list[str]:
    """Return the command that shows a master's audit log. On a node, the command prints nothing."""
    if (config := (await facts.gather(shell)).files.get("master.yaml")) is None:
        return ["true"]
    if not (audit := yaml_file.parse(config).get("audit")):
        raise HostError(f"{shell.name}: it keeps no audit log; `audit_policy` in the cluster file switches that on")
    path = PurePosixPath("/etc/kybern", audit["log"])
    return ["tail", f"--lines={selection.tail}", *(["-F"] if selection.follow else []), str(path)]
