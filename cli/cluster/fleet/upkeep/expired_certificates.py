"""Renews the certificates of machines that were off until those expired, and so cannot renew them by themselves.

`kybern cluster up` calls `renew` from the user's computer, before it plans its steps. A master issues its own
certificates. A node's are issued on a master, and are carried to the node over SSH in a bundle file.

Certificates that are not valid yet, because they were issued while a clock was ahead, are renewed too. The commands
that this module runs on the machines exist in every release.
"""

from __future__ import annotations

import base64
import shlex
from collections.abc import Mapping, Sequence

from cli.cluster.fleet.access import masters
from cli.cluster.fleet.connection.shell import HostError, Shell, on_all
from cli.cluster.fleet.planning.plan import Machine
from cli.shared.reporting import Report
from kybern.errors import UserError

_BUNDLE = "kybern-bundle:"


def overdue(machines: Sequence[Machine]) -> list[Machine]:
    """Return the members with an invalid certificate, except those that get a new one by joining again. Pure."""
    return [machine for machine in machines if not machine.joins and machine.facts.has_invalid_certificate]


async def renew(machines: Sequence[Machine], shells: Mapping[str, Shell], report: Report) -> None:
    """Renew the invalid certificates, those of masters first, and restart the daemons that use them.

    Raises:
        UserError: when a step fails, or a node has left the cluster.
    """
    due = overdue(machines)
    of_masters = [machine for machine in machines if machine.is_master and not machine.joins]

    async def start(master: Machine) -> None:
        if master in due:
            report(f"{master.name}: renewing its certificates, which are not valid today")
            await shells[master.name].change(f"kybern certs renew\n{_restart(master)}", report)
        elif master.member and master.member.stopped:
            await shells[master.name].change(
                shlex.join(["systemctl", "start", "--no-block", *master.member.stopped]), report
            )

    await on_all(map(start, of_masters))
    guide = shells[of_masters[0].name]
    state = await masters.until_serving(guide, {machine.name: ("store", "master") for machine in of_masters})
    nodes = [machine for machine in due if not machine.is_master]
    if gone := [
        node.name for node in nodes if all((row.kind, row.name) != ("node", node.name) for row in state.daemons)
    ]:
        raise UserError(
            f"the certificate of {gone[0]} is not valid, and the cluster has no such Node, so it gets no new one",
            f"`kybern cluster remove {gone[0]}` resets the machine, which can then be added again",
        )
    await on_all(_renew_node(node, guide, shells[node.name], report) for node in nodes)
    await masters.until_serving(guide, {node.name: ("node",) for node in nodes})


async def _renew_node(node: Machine, master: Shell, shell: Shell, report: Report) -> None:
    """Issue a node's certificate on a master, install it on the node, and restart the node's agent."""
    report(f"{node.name}: renewing its certificate, which is not valid today")
    issue = [
        "kybern",
        "certs",
        "node",
        node.name,
        f"--address={node.member.address if node.member else ''}",
        "--out=bundle",
    ]
    try:
        output = await master.ask(f"{shlex.join(issue)} >/dev/null; echo {_BUNDLE}$(base64 -w 0 bundle)")
    except HostError as error:
        # If the connection broke late, the error quotes the bundle with the node's private key, so that line is
        # dropped.
        raise HostError("\n".join(line for line in str(error).splitlines() if _BUNDLE not in line)) from None
    bundle = base64.b64decode(output.removeprefix(_BUNDLE))
    await shell.change(f"kybern certs renew --bundle bundle\n{_restart(node)}", report, {"bundle": bundle})


def _restart(machine: Machine) -> str:
    """Return a script that restarts a machine's daemons. It does not wait, as a master needs a quorum to be ready."""
    units = " ".join(f"kybern-{kind}" for kind in ("store", "master", "node") if f"{kind}.yaml" in machine.facts.files)
    return f"systemctl reset-failed {units} || true\nsystemctl restart --no-block {units}"
