"""Decides what `kybern cluster up` does, from the cluster file and the facts of its machines. Pure.

`up.py` calls three functions in turn: `describe` assigns names and roles and refuses unfit machines, `survey` says
which connections to try, and `plan` chooses the addresses and lists the steps. Refusals are collected, so that the user
learns of all at once.

The `Inventory` is the content of the cluster file, `kybern-cluster.yaml`, and `Facts` are what was read from a machine.
A member is a machine that has finished joining. An existing cluster is represented by the `Membership` of one of its
masters (`own_cluster`). The endpoint is the URL at which the API is reached from outside.
"""

from __future__ import annotations

import dataclasses
import enum
import re
import statistics
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from typing import Any
from urllib.parse import urlsplit

import msgspec

from cli.cluster.fleet.planning.facts import Facts, Membership
from cli.cluster.fleet.planning.inventory import MASTER, NODE, Host, Inventory, Provisional
from cli.cluster.fleet.planning.network import Dial, Reach, Survey
from cli.cluster.host.status_report import ClusterStatus
from kybern.bootstrap import cluster_file
from kybern.bootstrap.cluster_file import ClusterFile, Ports
from kybern.config.models import Cluster
from kybern.config.validation import MAX_MASTER_NAME_LENGTH, MAX_NODE_NAME_LENGTH
from kybern.errors import UserError
from kybern.host import firewalls, installer
from kybern.struct import replace
from kybern.version import may_be_older

DEFAULT_MASTERS = 3
# The allowed clock skew in seconds: between machines, whose leases must agree, and between the machines and this
# computer, which must accept new certificates.
MAX_CLOCK_SKEW = 30.0
MAX_CLIENT_CLOCK_SKEW = 240.0
MIN_FREE_DISK = 2 << 30
_MIN_RELEASES = {"debian": (12,), "ubuntu": (22, 4)}
# The private address ranges in order of preference. Carrier-grade NAT and Tailscale use the last range.
_PRIVATE = (("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"), ("100.64.0.0/10",))
_RESET = "if nobody needs its data any more, `sudo kybern reset` there deletes it"
_NEWER_CLIENT = "install the cluster's version on this computer"
IF_ALL_ARE_LOST = (
    "if the cluster has other machines now, move the cluster file away and run `kybern cluster up USER@MASTER`. "
    "If all masters are lost, `kybern cluster restore` brings the cluster back from its backups"
)


@dataclass(frozen=True, slots=True)
class Refusal:
    """A failed preflight check: the machine, its problem and the remedy."""

    host: str
    problem: str
    remedy: str = ""


class RefusedError(UserError):
    """Some machines have failed the preflight checks, so no machine was changed."""

    def __init__(self, refusals: Iterable[Refusal]) -> None:
        self.refusals = list(dict.fromkeys(refusals))
        lines = (f"\n  {r.host}: {r.problem}" + (f"\n    {r.remedy}" if r.remedy else "") for r in self.refusals)
        super().__init__(f"nothing was changed, because:{''.join(lines)}")


@dataclass(frozen=True, slots=True)
class Machine:
    """A machine's entry in the cluster file, together with the facts gathered from the machine."""

    name: str
    host: Host
    facts: Facts

    @property
    def is_master(self) -> bool:
        """Whether the machine's desired role is master."""
        return self.host.role == MASTER

    @property
    def member(self) -> Membership | None:
        """The machine's cluster membership, or None if the machine has not finished joining."""
        return self.facts.membership if self.facts.is_member else None

    @property
    def joins(self) -> bool:
        """Whether the machine has to join: because it is new, changes its role, or has lost its address."""
        return self.member is None or self.member.role != self.host.role or self.moves

    @property
    def moves(self) -> bool:
        """Whether the machine is a node that has lost its address. It rejoins at a new address, and keeps its data."""
        return self.member is not None and self.member.role == NODE and self.member.address_gone


class Action(enum.Enum):
    """The kinds of step that `kybern cluster up` can run on a machine."""

    INSTALL = enum.auto()
    START = enum.auto()
    MOVE_API = enum.auto()
    INIT = enum.auto()
    JOIN_MASTER = enum.auto()
    JOIN_NODE = enum.auto()


@dataclass(frozen=True, slots=True)
class Step:
    """An action on a machine. A master also serves the API at `api_address`, for the user's computer."""

    action: Action
    machine: Machine
    address: str = ""
    api_address: str = ""
    # For INIT, the new cluster's endpoint. For a node outside the masters' network, the endpoint to join through.
    endpoint: str = ""
    # The container runtime to install. Empty leaves the choice to the installer.
    runtime: str = ""


@dataclass(frozen=True, slots=True)
class Plan:
    """The plan of `kybern cluster up`: the ordered steps, the chosen addresses, and notes for the user."""

    steps: Sequence[Step]
    # Every machine's address in the cluster.
    addresses: Mapping[str, str]
    # The settings that a new cluster gets in addition to the settings in the cluster file.
    settings: Mapping[str, str]
    notes: Sequence[str]


def describe(inventory: Inventory, facts: Mapping[str, Facts], version: str, masters: int = 0) -> list[Machine]:
    """Give each machine a name and a role, run the preflight checks, and return the machines.

    New machines become masters until there are `masters` of them; 0 chooses the default number.

    Raises:
        RefusedError: when a machine is unfit for its role, or for a client of this `version`.
    """
    machines = machines_of(inventory, facts, masters)
    _require_own_cluster(inventory, machines)
    refusals = [
        *_duplicates(machines),
        *(
            refusal
            for machine in machines
            if machine.joins
            for refusal in _unmet_requirements(machine, inventory, machines)
        ),
        *(refusal for machine in machines for refusal in _contradictions(machine)),
        *_of_other_clusters(inventory, machines),
        *_removed(inventory, machines),
        *_versions(machines, version),
        *_clocks(machines),
    ]
    if not any(machine.is_master for machine in machines) and not refusals:
        refusals.append(Refusal(machines[0].name, "no machine is a master", "give one machine `role: master`"))
    if refusals:
        raise RefusedError(refusals)
    return machines


def machines_of(inventory: Inventory, facts: Mapping[str, Facts], masters: int = 0) -> list[Machine]:
    """Give each machine a name and a role, without running the preflight checks."""
    roles = _roles(inventory, facts, masters)
    return [
        Machine(_name(key, facts[key]), replace(host, role=roles[key]), facts[key])
        for key, host in inventory.hosts.items()
    ]


def _require_own_cluster(inventory: Inventory, machines: Sequence[Machine]) -> None:
    """Refuse a cluster file whose cluster or first master is gone.

    If no machine is a master of the file's cluster, `up` would create an empty cluster in its place. If a file without
    an id begins with a master that has left the cluster, `up` would add that machine again.
    """
    cluster = own_cluster(inventory, machines)
    if cluster is None and inventory.id:
        remedy = f"{IF_ALL_ARE_LOST}. For a new, empty cluster, delete the file's id and revision, which are at its end"
        raise RefusedError([Refusal("the cluster file", "none of the machines is a master of its cluster", remedy)])
    first = next((machine for machine in machines if machine.is_master), None)
    if cluster is not None and first is not None and not inventory.id and first.name not in cluster.masters:
        problem = f"it has left the cluster of {', '.join(cluster.masters)}, or has never been in it"
        remedy = "delete it from the cluster file; `kybern cluster add` can then add it to that cluster"
        raise RefusedError([Refusal(first.name, problem, remedy)])


def _name(key: str, facts: Facts) -> str:
    """Return a machine's name: from the cluster file, else from its membership, else from its host name."""
    if not isinstance(key, Provisional):
        return key
    return facts.membership.name if facts.membership else facts.hostname.partition(".")[0].lower()


def _roles(inventory: Inventory, facts: Mapping[str, Facts], master_count: int) -> dict[str, str]:
    """Return each machine's role. Machines without a role become masters until there are `master_count` masters."""
    roles = {key: host.role or getattr(facts[key].membership, "role", "") for key, host in inventory.hosts.items()}
    undecided = [key for key, role in roles.items() if not role]
    present = list(roles.values()).count(MASTER)
    if master_count > present + len(undecided):
        raise UserError(
            f"--masters {master_count}: there are only {present + len(undecided)} masters and new machines",
            "a node becomes a master when you change its role in the cluster file",
        )
    if 0 < master_count < present:
        raise UserError(
            f"--masters {master_count}: there are {present} already", "`kybern cluster remove` takes one out"
        )
    if not master_count:
        # Two masters tolerate no more failures than one, so the default is three or else one.
        master_count = DEFAULT_MASTERS if present + len(undecided) >= DEFAULT_MASTERS else 1
    return roles | {key: MASTER if n < master_count - present else NODE for n, key in enumerate(undecided)}


def _duplicates(machines: Sequence[Machine]) -> Iterator[Refusal]:
    """Yield a refusal for each machine that is listed twice, or has the name of another machine."""
    for number, machine in enumerate(machines):
        ssh, facts = machine.host.ssh, machine.facts
        for earlier in machines[:number]:
            other = earlier.facts
            if (facts.machine_id, facts.boot_id, facts.addresses) == (other.machine_id, other.boot_id, other.addresses):
                remedy = f"list each machine once; to reach it another way from now on: {earlier.name}={ssh}"
                yield Refusal(ssh, f"it is the same machine as {earlier.host.ssh}", remedy)
                break
            if machine.name == earlier.name:
                remedy = f"give it another name in the cluster: NAME={ssh}"
                yield Refusal(ssh, f"it has the same name as {earlier.host.ssh}, {machine.name}", remedy)
                break


def _unmet_requirements(machine: Machine, inventory: Inventory, machines: Sequence[Machine]) -> Iterator[Refusal]:
    """Yield a refusal for each requirement that a joining machine fails, such as its system, disk or ports."""
    ssh, facts = machine.host.ssh, machine.facts
    try:
        limit = MAX_MASTER_NAME_LENGTH if machine.is_master else MAX_NODE_NAME_LENGTH
        if cluster_file.check_name("its name", machine.name, limit) == "localhost":
            yield Refusal(ssh, "its name is localhost", f"give it another name in the cluster: NAME={ssh}")
    except UserError as error:
        yield Refusal(ssh, str(error), f"give it another name in the cluster: NAME={ssh}")
    release = tuple(map(int, re.findall(r"\d+", facts.release)))
    too_old = bool(release) and release < _MIN_RELEASES.get(facts.system, ())
    if too_old or "apt" not in facts.flags or not {facts.system, *facts.like} & _MIN_RELEASES.keys():
        system = f"{facts.system or 'an unknown system'} {facts.release}".strip()
        yield Refusal(ssh, f"it runs {system}", "Kybern needs Debian 12 or Ubuntu 22.04, or later")
        return
    if facts.architecture not in ("amd64", "arm64"):
        yield Refusal(ssh, f"its system is for {facts.architecture}", "install a system for amd64 or arm64")
    if "systemd" not in facts.flags:
        yield Refusal(ssh, "systemd does not run there", "Kybern's daemons are systemd units")
    if facts.free_disk < MIN_FREE_DISK and not facts.version:
        remedy = f"/opt and /var/lib need {MIN_FREE_DISK >> 30} GiB"
        yield Refusal(ssh, f"only {facts.free_disk >> 20} MiB of its disk are free", remedy)
    ports = _ports(machines)
    needed = set(_master_ports(ports)) if machine.is_master else set()
    if facts.membership is None:
        needed.add(ports.agent)
    if taken := sorted(needed & facts.listening):
        remedy = "`sudo ss -ltnp` there shows them; is it in another Kubernetes cluster?"
        yield Refusal(ssh, f"other programs listen on {_numbers('port', taken)}", remedy)
    if facts.rivals:
        remedy = f"uninstall that and reboot, or at least: sudo systemctl disable --now {' '.join(facts.rivals)}"
        yield Refusal(ssh, f"another Kubernetes starts at boot there: {', '.join(facts.rivals)}", remedy)
    if facts.membership is None and facts.flags & {"store_data", "store-enabled", "node-enabled"}:
        yield Refusal(ssh, "it has the remains of an earlier cluster", _RESET)
    if not candidates(machine, inventory):
        wish = machine.host.address or inventory.network
        problem = f"it has no address {'in ' if '/' in wish else ''}{wish}" if wish else "it has no IPv4 address"
        yield Refusal(ssh, problem, f"its interfaces have {', '.join(facts.addresses)}" if facts.addresses else "")
    # The installer's checks run here too, because on the machine they can run only after Python is installed.
    host_facts = installer.HostFacts(
        runtime=inventory.runtime or installer.DOCKER,
        controllers=facts.controllers,
        docker_snap="docker_snap" in facts.flags,
        programs=facts.flags & {"dockerd"},
    )
    yield from (Refusal(ssh, p.text, p.remedy) for p in installer.preflight_checks(host_facts, node=True) if p.fatal)


def _contradictions(machine: Machine) -> Iterator[Refusal]:
    """Yield a refusal for each difference from the cluster file that a member could resolve only by rejoining."""
    if (member := machine.member) is None:
        return
    remedy = "correct the cluster file; or remove the machine with `kybern cluster remove`, and add it again"
    if member.name != machine.name:
        yield Refusal(machine.host.ssh, f"it has joined as {member.name}, not as {machine.name}", remedy)
    if member.role == MASTER and not machine.is_master:
        yield Refusal(machine.host.ssh, "it is a master, and the cluster file makes it a node", remedy)
    if machine.host.address not in ("", member.address) and not member.address_gone:
        yield Refusal(machine.host.ssh, f"it has joined at {member.address}, not at {machine.host.address}", remedy)
    if member.address_gone and member.role == MASTER and len(member.masters) > 1:
        otherwise = f"`kybern cluster remove {member.name}`, and add it again"
        problem = f"it is a master at {member.address}, and none of its interfaces has that address"
        yield Refusal(machine.host.ssh, problem, f"give it that address again; or run {otherwise}")


def _removed(inventory: Inventory, machines: Sequence[Machine]) -> Iterator[Refusal]:
    """Yield a refusal for each machine that was offline when it was removed, or when the CAs were replaced."""
    cluster = own_cluster(inventory, machines)
    members = [(m, m.member) for m in machines if cluster and m.member and m.member.is_same_cluster(cluster)]
    newest = max((member.record.revision for _, member in members), default=0)
    current_masters = [member for _, member in members if member.role == MASTER and member.record.revision == newest]
    for machine, member in members:
        views = [other.masters for other in current_masters if other is not member]
        if member.role == MASTER and views and not any(member.name in view for view in views):
            remedy = f"`kybern cluster remove {member.name}={machine.host.ssh}` resets it and keeps its volumes"
            yield Refusal(machine.host.ssh, f"the other masters know no master {member.name}", remedy)
        elif not any(member.cas & master.cas for master in current_masters):
            problem = "it was away while the cluster's CAs were replaced"
            yield Refusal(machine.host.ssh, problem, "`kybern cluster replace-ca` gives it the new ones")


def own_cluster(inventory: Inventory, machines: Sequence[Machine]) -> Membership | None:
    """Identify the cluster that the cluster file describes, and return its most up-to-date master's membership.

    Returns None if no machine is a master of that cluster. A file without an id means the cluster that knows the file's
    first master, because a cluster is created there. If that master has left, the file means the cluster of its other
    masters. A cluster's name alone proves nothing.
    """
    masters = [m.member for m in machines if m.member is not None and m.member.role == MASTER]
    if inventory.id:
        matching = [member for member in masters if member.id == inventory.id]
    else:
        first = next((machine.name for machine in machines if machine.is_master), "")
        listed = {name for name, host in inventory.hosts.items() if host.role == MASTER}
        named = [member for member in masters if member.cluster == inventory.name]
        matching = [m for m in named if first in m.masters] or [m for m in named if m.name in listed]
    same = [*matching[:1], *(member for member in masters if matching and member.is_same_cluster(matching[0]))]
    return max(same, key=lambda member: member.record.revision, default=None)


def _of_other_clusters(inventory: Inventory, machines: Sequence[Machine]) -> Iterator[Refusal]:
    """Yield refusals for machines of another cluster, for a changed cluster name, and for unlisted masters."""
    name = inventory.name
    own_master = own_cluster(inventory, machines)
    for machine in machines:
        membership = machine.facts.membership
        if membership is None or (own_master is not None and membership.is_same_cluster(own_master)):
            continue
        if own_master is not None and membership.cas & own_master.cas:
            # The machine belongs to the original or to a restored copy of this cluster. If it were joined without being
            # asked, a drill (a restore for practice) could take over the machines of the original.
            problem = "its cluster and the first master's share a CA, but one of them was restored from a backup"
            remedy = (
                "list the machines of one cluster only. If its cluster is gone, run `sudo kybern token create` "
                "on the first master, and on this machine the printed command with --force"
            )
            yield Refusal(machine.host.ssh, problem, remedy)
            continue
        # These files are only the remains of an interrupted `kybern init`.
        if own_master is None and not membership.complete and list(membership.masters) == [machine.name]:
            continue
        masters = ", ".join(f"{master} ({address})" for master, address in membership.masters.items())
        option = f" with --name {membership.cluster}" if membership.cluster != name else ""
        remedy = f"check the address. To work on that cluster, list its masters first in another file{option}; {_RESET}"
        yield Refusal(
            machine.host.ssh, f"it is in another cluster, {membership.cluster}, with the masters {masters}", remedy
        )
    if own_master is not None and own_master.cluster != name:
        yield Refusal(
            "name", f"the cluster is named {own_master.cluster}, and that cannot change", "correct the cluster file"
        )
    if own_master is not None and any(machine.joins for machine in machines):
        views = [set(m.member.masters) for m in machines if m.member and m.member.role == MASTER]
        for master in sorted(set.intersection(*views) - {m.member.name if m.member else m.name for m in machines}):
            remedy = f"list it too; if it is gone for good: kybern cluster remove {master} --gone"
            yield Refusal(master, f"it is a master of the cluster {name}, but not among the machines", remedy)


def _versions(machines: Sequence[Machine], version: str) -> Iterator[Refusal]:
    """Yield a refusal if new machines would get another version than the existing members run."""
    other = next((m for m in machines if m.member and m.facts.version != version), None)
    if other is not None and any(machine.joins for machine in machines):
        problem = (
            f"it runs Kybern {other.facts.version or 'of an unknown version'}, and new machines would get {version}"
        )
        remedy = "run `kybern cluster upgrade` first, or use that version here"
        yield Refusal(other.host.ssh, problem, _NEWER_CLIENT if _is_behind(machines, version) else remedy)


def _is_behind(machines: Sequence[Machine], version: str) -> bool:
    """Return whether this client's version may be older than the version of any member."""
    return any(may_be_older(version, machine.facts.version) for machine in machines if machine.member)


def _clocks(machines: Sequence[Machine]) -> Iterator[Refusal]:
    """If any machine is to get certificates, yield a refusal for each clock that is off, including this computer's."""
    if not any(machine.joins or machine.facts.has_invalid_certificate for machine in machines):
        return
    # The median offset counts as right. With an even number of machines, that is the one of the two middle offsets that
    # is closer to this computer's clock.
    offsets = [machine.facts.clock_offset for machine in machines]
    usual = min(statistics.median_low(offsets), statistics.median_high(offsets), key=abs)
    for machine in machines:
        if abs(skew := machine.facts.clock_offset - usual) > MAX_CLOCK_SKEW:
            problem = f"its clock is {abs(skew):.0f} s {'ahead of' if skew > 0 else 'behind'} the others"
            yield Refusal(machine.host.ssh, problem, "there: sudo apt-get install systemd-timesyncd, or chrony")
    if abs(usual) > MAX_CLIENT_CLOCK_SKEW:
        problem = f"its clock is {abs(usual):.0f} s {'behind' if usual > 0 else 'ahead of'} the machines'"
        yield Refusal("this computer", problem, "set the clock that is wrong: certificates depend on it")


def _ports(machines: Sequence[Machine]) -> Ports:
    """Return the ports that the existing cluster uses, or the default ports for a new cluster."""
    known = next((machine.member.ports for machine in machines if machine.member), {})
    return replace(Ports(), **{name: port for name, port in known.items() if name in msgspec.to_builtins(Ports())})


def _master_ports(ports: Ports, *, for_node: bool = False) -> tuple[int, ...]:
    """Return the ports of a master that other masters must reach, or only those that nodes must reach."""
    api_ports = (ports.rest, ports.grpc, ports.join)
    return api_ports if for_node else (*api_ports, ports.store, ports.peers)


def _rank(address: str) -> int:
    """Return an address's index in `_PRIVATE`, or the length of `_PRIVATE` for a public address. Lower is better."""
    matches = (n for n, ranges in enumerate(_PRIVATE) if any(IPv4Address(address) in IPv4Network(r) for r in ranges))
    return next(matches, len(_PRIVATE))


def are_alike(one: str, other: str) -> bool:
    """Return whether two addresses are both public, or in the same group of `_PRIVATE`."""
    return _rank(one) == _rank(other)


def candidates(machine: Machine, inventory: Inventory) -> list[str]:
    """Return the addresses that a machine could have in the cluster, the best first."""
    if machine.member is not None and not machine.moves:
        return [machine.member.address]
    network = IPv4Network(inventory.network or "0.0.0.0/0", strict=False)
    if machine.host.address:
        network = IPv4Network(machine.host.address)
    addresses = [address for address in machine.facts.addresses if IPv4Address(address) in network]
    # A node behind NAT has no address in the masters' network, and needs none.
    if not (addresses or machine.is_master or machine.host.address):
        addresses = list(machine.facts.addresses)
    # The order is the same on every machine, so that machines with two private networks choose the same network.
    return sorted(addresses, key=lambda address: (_rank(address), address))


def _dials(master: Machine, address: str, machines: Sequence[Machine]) -> list[Dial]:
    """Return the connections to test for a master's candidate address. Pairs of existing members are skipped."""
    # A stopped master's daemons would not answer.
    if not master.joins and master.member is not None and master.member.stopped:
        return []
    ports = _ports(machines)
    callers = (machine for machine in machines if machine is not master and (machine.joins or master.joins))
    return [
        Dial(c.name, master.name, address, p) for c in callers for p in _master_ports(ports, for_node=not c.is_master)
    ]


def _endpoint(inventory: Inventory, machines: Sequence[Machine]) -> str:
    """Return the URL at which nodes outside the masters' network reach them, as on EC2, or an empty string.

    The masters' certificates must cover the URL, so an existing cluster uses the endpoint that it had before this run.
    """
    if (cluster := own_cluster(inventory, machines)) is not None:
        return cluster.endpoint if urlsplit(cluster.endpoint).hostname not in cluster.masters.values() else ""
    first = next(machine.facts for machine in machines if machine.is_master)
    is_public = (
        bool(first.dialed) and _rank(first.dialed) == len(_PRIVATE) and not IPv4Address(first.dialed).is_loopback
    )
    behind_nat = is_public and first.dialed not in first.addresses
    return inventory.endpoint or (f"https://{first.dialed}:{Ports().rest}" if behind_nat else "")


def _endpoint_dials(inventory: Inventory, machines: Sequence[Machine]) -> list[Dial]:
    """Return the connections to test from each joining node to the cluster's endpoint."""
    host, ports = urlsplit(_endpoint(inventory, machines)).hostname, _ports(machines)
    nodes = (machine for machine in machines if machine.joins and not machine.is_master)
    return [Dial(node.name, "", host, port) for node in nodes for port in (ports.grpc, ports.join) if host]


def survey(inventory: Inventory, machines: Sequence[Machine]) -> Survey:
    """Plan the connectivity test: which machines dial which addresses of the masters, and which must listen."""
    masters = [machine for machine in machines if machine.is_master]
    dials = [d for master in masters for a in candidates(master, inventory) for d in _dials(master, a, machines)]
    dials += _endpoint_dials(inventory, machines)
    ports = _master_ports(_ports(machines))
    return Survey(dials, {master.name: ports for master in masters if master.joins and dials})


def plan(
    inventory: Inventory,
    machines: Sequence[Machine],
    reach: Reach,
    version: str,
    stored: Mapping[str, Any] | None = None,
) -> Plan:
    """Choose the machines' addresses, and return the steps that make the machines match the cluster file.

    There are no steps if the machines already match. `reach` is the result of the connectivity test, and `stored` are
    the cluster's current settings.

    Raises:
        RefusedError: when machines do not reach each other, or an address is one that the cluster gives out.
    """
    addresses: dict[str, str] = {}
    refusals: list[Refusal] = []
    endpoint_dials = _endpoint_dials(inventory, machines)
    reach_endpoint = {d.caller for d in endpoint_dials} - {d.caller for d in endpoint_dials if d not in reach}
    # Outsiders are the joining nodes that cannot reach some master directly, and join through the endpoint.
    outsiders: set[str] = set()
    for master in (machine for machine in machines if machine.is_master):
        addresses[master.name] = _master_address(master, inventory, machines, reach)
        failed = [dial for dial in _dials(master, addresses[master.name], machines) if dial not in reach]
        outsiders |= reach_endpoint & {dial.caller for dial in failed}
        refusals += _connection_refusals(master, [d for d in failed if d.caller not in reach_endpoint], machines)
    for node in (machine for machine in machines if not machine.is_master):
        # A node gets the source address of its connections to the masters, which is also the right address behind NAT.
        sources = [
            s for d, s in reach.items() if d.caller == node.name and d.address == addresses.get(d.master, d.address)
        ]
        choices = candidates(node, inventory)
        addresses[node.name] = next((address for address in choices if address in sources), choices[0])
    if refusals := refusals or list(_address_conflicts(inventory, machines, addresses)):
        raise RefusedError(refusals)
    cluster_settings = stored or getattr(own_cluster(inventory, machines), "settings", None)
    is_public = len(machines) > 1 and any(_rank(address) == len(_PRIVATE) for address in addresses.values())
    settings = {"pod_transport": "wireguard"} if is_public and cluster_settings is None else {}
    transport = {**(cluster_settings or settings), **inventory.settings}.get("pod_transport", "auto")
    port = (cluster_settings or {}).get("wireguard_port")
    port = cluster_file.parse_settings(inventory.assignments(), wireguard_port=port).wireguard_port
    if (is_public or outsiders) and transport in ("auto", "wireguard"):
        _require_wireguard_port(machines, port)
    notes = list(_notes(machines, version, transport if is_public or outsiders else "", port))
    endpoint = _endpoint(inventory, machines) if outsiders else inventory.endpoint
    notes += [f"{name} reaches the masters only through {urlsplit(endpoint).hostname}." for name in sorted(outsiders)]
    notes += _outside_network(inventory, machines, addresses)
    notes += _overruled_runtimes(inventory.runtime, machines)
    notes += _firewall_notes([machine for machine in machines if machine.name not in outsiders], addresses)
    steps = [
        dataclasses.replace(step, endpoint=endpoint)
        if step.action is Action.INIT or step.machine.name in outsiders
        else step
        for step in _steps(machines, addresses, _default_runtime(inventory, machines, stored))
    ]
    return Plan(steps, addresses, settings, notes)


def _outside_network(inventory: Inventory, machines: Sequence[Machine], addresses: Mapping[str, str]) -> Iterator[str]:
    """Yield notes about the machines whose addresses lie outside the cluster file's `network`."""
    for machine in (m for m in machines if inventory.network and not m.host.address):
        network = IPv4Network(inventory.network, strict=False)
        if IPv4Address(address := addresses[machine.name]) in network:
            continue
        if machine.joins:
            yield f"{machine.name} has no address in {inventory.network}, and uses {address}."
        elif any(IPv4Address(own) in network for own in machine.facts.addresses):
            yield f"{machine.name} keeps its address {address}: the network {inventory.network} is for new machines."


def _overruled_runtimes(runtime: str, machines: Sequence[Machine]) -> Iterator[str]:
    """Yield a note for each new machine that has Docker, which its node uses instead of the file's `runtime`."""
    for machine in machines:
        if runtime not in ("", installer.DOCKER) and machine.member is None and "dockerd" in machine.facts.flags:
            yield f"{machine.name} has Docker, so its pods run there in spite of `runtime: {runtime}`."


def _require_wireguard_port(machines: Sequence[Machine], port: int) -> None:
    """Refuse new machines on which WireGuard's UDP port is taken, as is likely if the user runs a VPN."""
    if taken := [m for m in machines if m.facts.membership is None and port in m.facts.udp_ports]:
        remedy = f"the pods' WireGuard can use another port: --set wireguard_port={port + 1}"
        raise RefusedError(Refusal(m.host.ssh, f"another program has UDP port {port}", remedy) for m in taken)


def _master_address(master: Machine, inventory: Inventory, machines: Sequence[Machine], reach: Reach) -> str:
    """Choose a master's address: the best that all other machines reach, or else the one with the fewest failures."""
    choices = candidates(master, inventory)
    if len(machines) == 1:
        # A single machine has nobody to test its addresses, so the one that this computer reaches is preferred.
        return front_address(master.facts) if front_address(master.facts) in choices else choices[0]
    return min(choices, key=lambda address: sum(dial not in reach for dial in _dials(master, address, machines)))


def front_address(facts: Facts) -> str:
    """Return the machine's address at which this computer's ssh connection arrives, or else its first address."""
    return facts.arrives_at if facts.arrives_at in facts.addresses else facts.addresses[0]


def _connection_refusals(master: Machine, failed: Sequence[Dial], machines: Sequence[Machine]) -> Iterator[Refusal]:
    """Yield refusals that name the machines which cannot connect to a master, with the ports and a remedy."""
    callers: dict[tuple[int, ...], list[str]] = {}
    for caller in dict.fromkeys(dial.caller for dial in failed):
        callers.setdefault(tuple(sorted(d.port for d in failed if d.caller == caller)), []).append(caller)
    remedy = (
        "a master needs an address on one of its interfaces that all machines reach; open the ports in the firewall"
    )
    if not master.joins:
        remedy = "open the ports in the firewall; machines outside a private network of the masters need a VPN into it"
    elif all(len(ports) >= len(_master_ports(Ports(), for_node=True)) for ports in callers):
        remedy += ". A machine behind NAT can only be a node: list it last, and give fewer --masters"
    for ports, names in callers.items():
        if firewall := _firewall_of(master):
            sources = [_nearest_address(m.facts, failed[0].address) for m in machines if m.name in names]
            remedy = f"{firewall} is on there: {firewalls.allow_command(firewall, sources=sources)}"
        problem = f"{', '.join(names)} cannot connect to {failed[0].address} on TCP {_numbers('port', ports)}"
        yield Refusal(master.host.ssh, problem, remedy)


def _firewall_of(machine: Machine) -> str:
    """Return the name of a machine's active firewall, such as ufw, or an empty string."""
    return next((name for name in firewalls.NAMES if name in machine.facts.flags), "")


def _nearest_address(facts: Facts, target: str) -> str:
    """Return a machine's likely source address for `target`: of the same kind, with the longest common prefix."""
    return min(
        facts.addresses, key=lambda a: (_rank(a) != _rank(target), int(IPv4Address(a)) ^ int(IPv4Address(target)))
    )


def _firewall_notes(machines: Sequence[Machine], addresses: Mapping[str, str]) -> Iterator[str]:
    """Yield the firewall commands that let new and existing machines reach each other.

    The notes are needed because the connectivity test covers only the masters' ports.
    """
    for machine in machines:
        sources = [addresses[m.name] for m in machines if m is not machine and (m.joins or machine.joins)]
        if sources and (firewall := _firewall_of(machine)):
            allow = firewalls.allow_command(firewall, sources=sources)
            yield f"{firewall} is on at {machine.name}. Unless it allows the other machines already, run there: {allow}"


def ranges_of(member: Membership) -> Cluster:
    """Return default settings with the pod range, service range and virtual address of a member's cluster."""
    ranges = {field: member.settings.get(field) for field in ("pod_cidr", "service_cidr", "virtual_address")}
    return cluster_file.parse_settings([], **ranges)


def _address_conflicts(
    inventory: Inventory, machines: Sequence[Machine], addresses: Mapping[str, str]
) -> Iterator[Refusal]:
    """Yield refusals for joining machines whose addresses or routes clash with the cluster's ranges or machines."""
    joining = [machine for machine in machines if machine.joins]
    if not joining:
        return
    if (cluster := own_cluster(inventory, machines)) is None:
        settings = cluster_file.parse_settings(inventory.assignments(), name=inventory.name)
        cluster_file.check_new(ClusterFile("https://localhost", {}, settings), ())
    else:
        settings = ranges_of(cluster)
    nodes = {machine.name for machine in machines if not machine.is_master}
    for machine in joining:
        address = addresses[machine.name]
        try:
            cluster_file.check_host(ClusterFile("", {}, settings), "its address", address)
        except UserError as error:
            remedy = (
                "--network chooses another network; "
                "a new cluster can have other ranges: --set pod_cidr=... service_cidr=..."
            )
            yield Refusal(machine.host.ssh, str(error), remedy)
        else:
            yield from _route_conflicts(machine, (settings.pod_cidr, settings.service_cidr))
        # Nodes behind different NATs may have the same private address. Only the masters see the NATs, so that check is
        # left to them.
        may_share = nodes if machine.name in nodes and _rank(address) < len(_PRIVATE) else {machine.name}
        if twin := next((name for name, at in addresses.items() if at == address and name not in may_share), ""):
            yield Refusal(
                machine.host.ssh, f"{twin} has its address too, {address}", "each machine needs its own address"
            )


def _route_conflicts(machine: Machine, ranges: Sequence[str]) -> Iterator[Refusal]:
    """Yield a refusal if a new machine has a route into the cluster's ranges, as flannel and Calico leave behind."""
    for network, link in machine.facts.routes.items() if machine.facts.membership is None else ():
        if cluster_range := next(
            (r for r in ranges if IPv4Network(network, strict=False).subnet_of(IPv4Network(r))), ""
        ):
            remedy = "reboot it if another Kubernetes has left that; a new cluster can have --set pod_cidr=..."
            yield Refusal(
                machine.host.ssh, f"it routes {network} to {link}, and the cluster uses {cluster_range}", remedy
            )
            return


def _default_runtime(inventory: Inventory, machines: Sequence[Machine], stored: Mapping[str, Any] | None) -> str:
    """Return the runtime for a machine without Docker.

    That is containerd, which needs less memory, unless it would confine pods less, or all nodes run Docker.
    """
    cluster = own_cluster(inventory, machines)
    of_file = {} if cluster is None else cluster.settings
    is_confined = {**of_file, **(stored or {}), **inventory.settings}.get("pod_confinement", "docker") == "docker"
    configs = (m.facts.files["node.yaml"] for m in machines if m.member and "node.yaml" in m.facts.files)
    in_use = {installer.configured_runtime(config.decode(errors="replace")) for config in configs}
    return installer.CONTAINERD if is_confined and in_use != {installer.DOCKER} else ""


def _steps(machines: Sequence[Machine], addresses: Mapping[str, str], runtime: str) -> list[Step]:
    """Return the ordered steps that install, start, initialize and join the machines."""
    # The installer chooses the runtime on these machines. On a `restricted` one, where root cannot lower OOM scores,
    # containerd would start no pod without extra configuration.
    for_docker = {"dockerd", "docker_snap", "restricted"}
    steps = [
        Step(Action.INSTALL, machine, runtime="" if machine.facts.flags & for_docker else runtime)
        for machine in machines
        if machine.member is None
    ]
    steps += [Step(Action.START, m) for m in machines if m.member and m.member.stopped and not m.moves]
    for machine in (machine for machine in machines if machine.member and machine.member.lost_api_address):
        if (front := front_address(machine.facts)) != addresses[machine.name]:
            steps.append(Step(Action.MOVE_API, machine, api_address=front))
    exists = any(machine.member for machine in machines)
    for machine in (machine for machine in machines if machine.joins and machine.is_master):
        address, front = addresses[machine.name], front_address(machine.facts)
        api_address = front if front != address else ""
        steps.append(Step(Action.JOIN_MASTER if exists else Action.INIT, machine, address, api_address))
        exists = True
    nodes = (machine for machine in machines if machine.joins and not machine.is_master)
    return steps + [Step(Action.JOIN_NODE, node, addresses[node.name]) for node in nodes]


def _notes(machines: Sequence[Machine], version: str, public_transport: str, wireguard_port: int) -> Iterator[str]:
    """Yield notes for the user on versions, lost addresses, encryption, machine IDs and the number of masters."""
    if others := [machine.name for machine in machines if machine.member and machine.facts.version != version]:
        remedy = _NEWER_CLIENT if _is_behind(machines, version) else "`kybern cluster upgrade` installs it there"
        yield f"This client is {version}, unlike {', '.join(others)}: {remedy}."
    for machine in machines:
        if machine.member and machine.moves:
            yield f"{machine.name} has lost its address {machine.member.address}, so it joins again. It keeps its data."
    if not any(machine.joins for machine in machines) or len(machines) == 1:
        return
    if not public_transport:
        yield "The machines reach each other at private addresses."
    elif public_transport in ("wireguard", "auto"):
        yield f"Pod traffic crosses a public network, so WireGuard encrypts it. That needs UDP port {wireguard_port}."
    else:
        yield f"Pod traffic crosses a public network, and with pod_transport={public_transport} it is not encrypted."
    for machine_id in dict.fromkeys(machine.facts.machine_id for machine in machines):
        if len(clones := [m.name for m in machines if m.facts.machine_id == machine_id != ""]) > 1:
            # This is only a note: Kybern sets its links' MAC addresses itself, and identifies machines by more than
            # this ID.
            yield (
                f"{', '.join(clones)} have the same machine ID, so DHCP may give them the same address. For a new one: "
                "rm -f /etc/machine-id /var/lib/dbus/machine-id; systemd-machine-id-setup; reboot"
            )
    count = sum(machine.is_master for machine in machines)
    if count % 2 == 0:
        yield f"{count} masters survive no more losses than {count - 1}; use an odd number."
    elif count == 1:
        yield "The cluster has one master, and its API stops when that does. Three masters survive the loss of one."


def check_against(state: ClusterStatus, machines: Sequence[Machine], recorded: Collection[str] = ()) -> None:
    """Check the new machines against the running cluster, which may have more machines than the file lists.

    Raises:
        RefusedError: when a new machine's name is in use, or a `recorded` machine was removed by hand.
    """
    # While the API is down, the status lists no nodes, so all recorded machines are assumed to exist.
    known = {row.name for row in state.daemons} if any(row.kind == "node" for row in state.daemons) else set(recorded)
    if departed := [m.name for m in machines if m.facts.membership is None and m.name in set(recorded) - known]:
        remedy = "`kybern cluster remove {0}` takes it out of the file, and `kybern cluster add {0}` brings it back"
        raise RefusedError(Refusal(name, "it has left the cluster", remedy.format(name)) for name in departed)
    running = {row.name: row.address for row in state.daemons if row.kind != "address" and row.state == "Serving"}
    new = (m for m in machines if m.facts.membership is None and m.name in running)
    # If the address matches, the running machine is this very machine, which another run has just added.
    if taken := [m for m in new if running[m.name].partition(":")[0] not in m.facts.addresses]:
        raise RefusedError(
            Refusal(
                m.host.ssh, f"another machine runs as {m.name}, at {running[m.name]}", f"name it: NAME={m.host.ssh}"
            )
            for m in taken
        )


def _numbers(noun: str, numbers: Sequence[int]) -> str:
    """Format a noun with a list of numbers, such as "ports 80, 443"."""
    return f"{noun}{'s' if len(numbers) > 1 else ''} {', '.join(map(str, numbers))}"
