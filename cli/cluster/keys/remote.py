"""Runs the steps of a key replacement on masters, and writes the nodes' certificate files, over SSH.

This is the side on the user's computer, which the commands that replace the CAs or the encryption key call. A step is a
named job that `cli.cluster.keys.on_master` carries out on a master. A `Shell` is the SSH connection to one machine,
and the `Fleet` is the machines of the cluster file (`kybern-cluster.yaml`) that answer.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable
from pathlib import Path
from typing import TypeVar

from cli.cluster.fleet.connection import calling
from cli.cluster.fleet.connection.shell import Shell
from cli.cluster.fleet.connection.ssh import Connections
from cli.cluster.fleet.maintenance import Fleet
from cli.cluster.fleet.planning.plan import Machine
from cli.cluster.host.paths import CONFIG_DIR
from cli.cluster.keys.on_master import Step
from cli.shared.reporting import Report
from kybern.bootstrap.certificates import Files
from kybern.bootstrap.cluster_file import Layout
from kybern.config.loading import parse
from kybern.config.models import NodeConfig
from kybern.errors import UserError
from kybern.version import version

T = TypeVar("T")


def all_masters(fleet: Fleet, connections: Connections) -> list[Shell]:
    """Return the shells of all masters, after checking that each answers and has this client's version.

    Raises:
        UserError: when a master is missing, or has another version than this client.
    """
    if not fleet.masters:
        raise UserError("no master of the cluster answers; nothing was changed", "see `kybern cluster status`")
    known = {name for machine in fleet.masters if machine.member for name in machine.member.masters}
    if missing := min(known - {machine.name for machine in fleet.masters}, default=""):
        why = connections.failures.get(missing) or f"The cluster file does not lead to {missing}"
        raise UserError(
            f"every master must take part, so nothing was changed. {why}",
            f"if it is gone for good: kybern cluster remove {missing} --gone",
        )
    require_own_version(fleet.masters)
    return [connections.shells[machine.name] for machine in fleet.masters]


def require_own_version(machines: Iterable[Machine]) -> None:
    """Check that these machines run this client's version, and have finished their upgrade.

    Raises:
        UserError: naming the first machine that does not.
    """
    for machine in machines:
        if "upgrading" in machine.facts.flags:
            problem = f"the upgrade of {machine.name} has not finished"
        elif machine.facts.version != version():
            problem = f"{machine.name} has Kybern {machine.facts.version}, and this client has {version()}"
        else:
            continue
        raise UserError(f"{problem}; nothing was changed", "upgrade this client, or run `kybern cluster upgrade`")


async def ask(master: Shell, step: Step, kind: type[T], argument: object = None) -> T:
    """Run a step on a master, and return its result. The result may hold keys, so it is kept out of the journal.

    Raises:
        HostError: when the step fails.
    """
    return await calling.ask(master, step, kind, argument)


async def change(master: Shell, step: Step, argument: object, report: Report) -> None:
    """Run a step that changes a master. The step runs to its end even if this process dies.

    Raises:
        HostError: when the step fails.
    """
    await calling.change(master, step, argument, report)


async def check_node(node: Shell) -> None:
    """Check that the machine's agent, if it has one, uses the certificate files that `write_node` replaces.

    Raises:
        UserError: when `node.yaml` names other files.
    """
    path = CONFIG_DIR / "node.yaml"
    if not (text := await node.ask(f"[ ! -e {path} ] || cat {path}")):
        return
    try:
        tls = parse(text.encode(), NodeConfig, CONFIG_DIR).tls
    except ValueError as error:
        raise UserError(f"{node.name}: {path} is not valid: {error}") from error
    usual = Layout(CONFIG_DIR, CONFIG_DIR).tls("node", "ca")
    pairs = ((tls.cert, usual.cert), (tls.key, usual.key), (tls.ca, usual.ca))
    same = " && ".join(shlex.join(["test", str(one), "-ef", str(other)]) for one, other in pairs)
    if tls != usual and await node.ask(f"{same} || echo no"):
        raise UserError(f"{node.name}: tls in {path} names files that Kybern does not replace; nothing was changed")


async def write_node(node: Shell, files: Files, report: Report) -> None:
    """Replace a node's certificate files. This needs only a shell, since a node that was off may have any version.

    Raises:
        HostError: when that fails.
    """
    copies, renames = [], []
    for name in files:
        target = CONFIG_DIR / name
        temporary = str(target.with_name(f".{target.name}.new"))
        mode = "600" if Path(name).suffix == ".key" else "644"
        copies += [["install", "-m", mode, name, temporary], ["sync", temporary]]
        renames.append(["mv", temporary, str(target)])
    commands = [*copies, *renames, ["sync", str(CONFIG_DIR / "pki")]]
    await node.change("\n".join(map(shlex.join, commands)), report, files)
