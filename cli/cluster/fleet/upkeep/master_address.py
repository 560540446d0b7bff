"""Moves a cluster's only master to its machine's new address, and updates the nodes' files.

`kybern cluster up` calls `planned` and `carry_out` before it plans its other steps. A move is needed when none of the
machine's interfaces has the master's address any more.

A node or one of several masters that has lost its address has to join again instead (`plan.py`).
"""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from urllib.parse import urlsplit

from cli.cluster.fleet.access import masters
from cli.cluster.fleet.connection.shell import Shell, on_all
from cli.cluster.fleet.planning import plan
from cli.cluster.fleet.planning.inventory import Inventory
from cli.cluster.fleet.planning.plan import Machine, Refusal, RefusedError
from cli.cluster.fleet.upkeep import config_files
from cli.shared.reporting import Report
from kybern.bootstrap import cluster_file
from kybern.config import yaml_edit, yaml_file


@dataclass(frozen=True, slots=True)
class Move:
    """A master's name, and its address before and after."""

    master: str
    old: str
    new: str

    def __str__(self) -> str:
        return f"moving the master from {self.old} to {self.new}"


def planned(machines: Sequence[Machine], wanted: Inventory, loaded: Inventory | None) -> Move | None:
    """Return the move of the master that has lost its address, or None if no master has. Pure.

    An interface may only be down for a while, so a move needs a sign from the user: a new `address`, or another ssh
    destination than in `loaded`, which is the cluster file without the command line's changes.

    Raises:
        UserError: when the new address is not certain, or is one that the cluster gives out.
    """
    master = next((m for m in machines if m.is_master and not m.joins and m.member and m.member.address_gone), None)
    if master is None or (member := master.member) is None:
        return None
    new, its_addresses = master.host.address, master.facts.addresses
    before = loaded.hosts.get(master.name) if loaded else None
    if its_addresses and not new and before is not None and before.ssh != master.host.ssh:
        front = plan.front_address(master.facts)
        # The new address is guessed only where that cannot move the traffic of a private network to a public one.
        if (len(machines) == 1 and not wanted.network) or (
            len(its_addresses) == 1 and plan.are_alike(front, member.address)
        ):
            new = front
    if new not in its_addresses:
        problem = f"it is a master at {member.address}, and none of its interfaces has that address"
        remedy = (
            f"give it that address again; or set hosts.{master.name}.address in the cluster file to one that it has"
        )
        raise RefusedError([Refusal(master.host.ssh, problem, f"{remedy}: {', '.join(its_addresses)}")])
    cluster_file.check_host(cluster_file.ClusterFile("", {}, plan.ranges_of(member)), "the new address", new)
    return Move(master.name, member.address, new)


def change_for(node: Machine, move: Move) -> config_files.Change:
    """Return the edits that point a node's files to the master's new address. Pure."""
    files = {name: node.facts.files[name] for name in ("cluster.yaml", "node.yaml")}
    before, after = ({name: yaml_file.parse(data) for name, data in files.items()} for _ in range(2))
    cluster, config = after["cluster.yaml"], after["node.yaml"]
    # A node's files still name the masters from when it joined, so all of those addresses are replaced.
    former = {move.old, *cluster["members"].values()}
    cluster["members"] = {move.master: move.new}
    if (host := urlsplit(cluster["endpoint"]).hostname) in former:
        cluster["endpoint"] = cluster["endpoint"].replace(host, move.new)
    addresses = (address.rpartition(":") for address in config["masters"])
    config["masters"] = list(dict.fromkeys(f"{move.new if at in former else at}:{port}" for at, _, port in addresses))
    new = {n: yaml_edit.edit(data, before[n], after[n]) for n, data in files.items() if after[n] != before[n]}
    # The restart does not wait, because the agent becomes ready only after the master has moved.
    return config_files.Change(new, ["systemctl restart --no-block kybern-node"], ())


async def carry_out(move: Move, machines: Sequence[Machine], shells: Mapping[str, Shell], report: Report) -> None:
    """Point the nodes to the master's new address, and then move the master.

    The master comes last, so that the run after an interruption still finds its old address gone, and repeats the move.

    Raises:
        HostError: when a step fails.
    """
    changes = [(m, change_for(m, move)) for m in machines if m.member and m.name != move.master]
    await on_all(
        config_files.apply(change, node, shells[node.name], report) for node, change in changes if change.files
    )
    report(f"{move.master}: {move}")
    await shells[move.master].change(shlex.join(["kybern", "master", "set-address", move.new]), report)
    report(f"Replace {move.old} with {move.new} in your DNS records, and in the kubeconfigs of colleagues and CI.")
    report("If the machine has rebooted, its pods start within a few minutes, once the old address has stayed silent.")
    await masters.until_serving(shells[move.master], {move.master: ("store", "master")})
