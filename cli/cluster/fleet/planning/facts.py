"""Gathers the facts about a machine by running facts.sh there: its system, its addresses and its cluster.

The `kybern cluster` commands call `gather` over SSH before they plan anything, and again after steps that change a
machine. The script prints lines of a key and a value, which `parse` turns into `Facts`. If the machine is in a cluster,
its facts include a `Membership`, which is read from its files in /etc/kybern.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import re
import socket
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any

import msgspec
from cryptography import x509

from cli.cluster.fleet.connection.shell import BUSY, LOCK_TIMEOUT, HostError, Shell, resource
from cli.cluster.fleet.planning.inventory import MASTER, NODE
from cli.cluster.fleet.planning.record import Record
from cli.shared.reporting import Report
from kybern import pki
from kybern.bootstrap.managed import RECORD_FILE, record_id
from kybern.config import yaml_file

# A shell function that prints a checksum of the machine's cluster membership: its CA and its roles.
_STAMP = "stamp() { { cat /etc/kybern/pki/ca.crt; ls /etc/kybern/{store,node}.yaml; true; } 2>/dev/null | cksum; }\n"
# The name prefixes of the network interfaces of containers, virtual machines and Kybern itself.
_OTHER_LINKS = ("docker", "br-", "veth", "ky", "virbr", "lxcbr", "lxdbr", "incusbr", "cni", "flannel", "podman")
# The exceptions that `parse` raises for a damaged file.
_DAMAGE = (ValueError, KeyError, TypeError, AttributeError)


@dataclass(frozen=True, slots=True)
class Membership:
    """A machine's membership in a cluster, as read from its files: name, role, address and the known masters."""

    cluster: str
    # The CAs that the machine trusts. There are two during a CA replacement.
    cas: frozenset[str]
    name: str
    role: str
    address: str
    # The addresses of the masters that the machine knows, by name.
    masters: Mapping[str, str]
    endpoint: str = ""
    # Whether the join got as far as starting the daemons. If not, a master may be missing from the store.
    complete: bool = True
    # The configured daemons that are not running, or not enabled at boot.
    stopped: tuple[str, ...] = ()
    # The sections `ports` and `cluster` of its cluster.yaml.
    ports: Mapping[str, int] = field(default_factory=dict)
    settings: Mapping[str, Any] = field(default_factory=dict)
    # Whether the machine has lost `address`: none of its interfaces has it.
    address_gone: bool = False
    # On a master, an entry of `extra_rest_addresses` that none of its interfaces has; otherwise empty.
    lost_api_address: str = ""
    # The id of the restore that created the cluster. It is empty if the cluster was not restored from a backup.
    restore_id: str = ""
    # The id that the cluster's CA keeps when the CA is replaced: see `pki.cluster_id`.
    ca_id: str = ""
    # On a master, the record of the changes that `kybern cluster` has made.
    record: Record = field(default_factory=Record)

    @property
    def id(self) -> str:
        """The cluster's id. It survives the replacement of all machines and of the CAs, but changes with a restore."""
        return record_id(self.ca_id, self.restore_id)

    def is_same_cluster(self, other: Membership) -> bool:
        """Return whether two machines are in one cluster.

        A shared CA is not enough, because a restored cluster has the original's. So the restore ids must match too.
        """
        related = bool(self.cas & other.cas) or self.ca_id == other.ca_id != ""
        return related and self.restore_id == other.restore_id


@dataclass(frozen=True, slots=True)
class Facts:
    """The facts gathered from one machine: its system, network, Kybern version and cluster membership."""

    hostname: str
    # The address of the default route comes first.
    addresses: tuple[str, ...]
    machine_id: str = ""
    boot_id: str = ""
    system: str = "debian"
    # The distributions from which the machine's distribution is derived.
    like: tuple[str, ...] = ()
    release: str = "12"
    architecture: str = "amd64"
    free_disk: int = 1 << 40
    # The memory in bytes, and the number of CPUs. Each is 0 if unknown.
    memory: int = 0
    cpus: int = 0
    controllers: frozenset[str] = frozenset({"cpu", "memory", "pids"})
    # The `flag` lines of facts.sh.
    flags: frozenset[str] = frozenset({"systemd", "apt"})
    listening: frozenset[int] = frozenset()
    udp_ports: frozenset[int] = frozenset()
    # The link that each network is routed to, except for Kybern's own links.
    routes: Mapping[str, str] = field(default_factory=dict)
    # The systemd units of other Kubernetes distributions that start at boot.
    rivals: tuple[str, ...] = ()
    # Seconds by which the machine's clock is ahead of this computer's.
    clock_offset: float = 0.0
    # The address that ssh dials, if known, and the machine's own address for that connection. NAT makes them differ.
    dialed: str = ""
    arrives_at: str = ""
    # The installed version of Kybern, or an empty string.
    version: str = ""
    membership: Membership | None = None
    # A checksum of the machine's CA and roles, by which `unless_changed` notices that they have changed since.
    stamp: str = ""
    # The files in /etc/kybern that facts.sh reads. None of them contains a private key.
    files: Mapping[str, bytes] = field(default_factory=dict, repr=False)

    @property
    def is_member(self) -> bool:
        """Whether the machine has finished joining a cluster."""
        return self.membership is not None and self.membership.complete

    @property
    def has_changed_python(self) -> bool:
        """Whether Kybern was installed for another Python than the machine has now, and so does not start."""
        return "python_changed" in self.flags

    @property
    def awaits_agent(self) -> bool:
        """Whether all daemons run, but the agent is not ready yet, as when its container runtime is down."""
        stopped = self.membership.stopped if self.membership else ()
        return stopped == ("kybern-node",) and "node-starting" in self.flags

    @property
    def has_invalid_certificate(self) -> bool:
        """Whether a daemon's certificate has expired or is not valid yet, by the machine's clock."""
        now = pki.utc_now() + timedelta(seconds=self.clock_offset)
        for daemon in (daemon for daemon in ("store", "master", "node") if f"{daemon}.yaml" in self.files):
            with contextlib.suppress(KeyError, ValueError):
                certificate = x509.load_pem_x509_certificate(self.files[f"pki/{daemon}.crt"])
                if not certificate.not_valid_before_utc <= now < certificate.not_valid_after_utc:
                    return True
        return False


async def gather(shell: Shell, report: Report | None = None) -> Facts:
    """Gather the facts of a machine. With `report`, first wait for any script that an earlier run left running.

    Raises:
        HostError: when the facts cannot be read.
    """
    lines, offset = [], 0.0
    async for line in shell.lines(
        _STAMP + resource("planning/facts.sh").decode(), patience=LOCK_TIMEOUT if report else 0
    ):
        if line.startswith("==> ") and report:
            report(f"{shell.name}: {line.removeprefix('==> ')}")
        elif line.startswith("time "):
            offset = float(line.split()[1]) - time.time()
        lines.append(line)
    dialed = ""
    with contextlib.suppress(OSError, UnicodeError):
        dialed = await asyncio.to_thread(socket.gethostbyname, shell.hostname)
    try:
        return replace(parse(lines), clock_offset=offset, dialed=dialed, arrives_at=shell.arrives_at)
    except _DAMAGE as error:
        remedy = f"correct them there; or, to give the machine up: kybern cluster remove {shell.name} --gone"
        raise HostError(f"{shell.name}: its files in /etc/kybern cannot be read: {error}", remedy) from error


async def cluster_id(shell: Shell) -> str:
    """Return the id of a machine's cluster, or an empty string if it is in none or its files are damaged.

    Unlike `gather`, this only reads files, so it also answers on a machine whose systemd or data disk hangs.

    Raises:
        HostError: when the machine runs no commands.
    """
    script = (
        "for file in pki/ca.crt cluster.yaml store.yaml node.yaml; do "
        '[ ! -e "/etc/kybern/$file" ] || echo "file $file $(base64 -w 0 "/etc/kybern/$file")"; done'
    )
    lines = (await shell.ask(script)).splitlines()
    try:
        member = parse(lines).membership
    except _DAMAGE:
        return ""
    return member.id if member and member.ca_id else ""


def unless_changed(facts: Facts) -> str:
    """Return shell lines that exit with `BUSY` if the machine's membership has changed since `facts` were gathered."""
    return f'{_STAMP}[ "$(stamp)" = "{facts.stamp}" ] || exit {BUSY}\n'


def parse(lines: Iterable[str]) -> Facts:
    """Parse the output of facts.sh. Pure.

    Raises:
        ValueError: when one of Kybern's files is damaged.
    """
    values: dict[str, list[str]] = {}
    for line in lines:
        key, _, value = line.partition(" ")
        values.setdefault(key, []).append(value.strip())

    def first_value(key: str) -> str:
        """Return the first value that the script printed for a key, or an empty string."""
        return values.get(key, [""])[0]

    links = [value.partition(" ") for value in values.get("address", ())]
    addresses = [address for address, _, link in links if not link.startswith(_OTHER_LINKS)]
    files = {name: base64.b64decode(data) for name, _, data in (v.partition(" ") for v in values.get("file", ()))}
    flags = frozenset(values.get("flag", ()))
    routes = (value.partition(" ") for value in values.get("route", ()))
    return Facts(
        hostname=first_value("hostname"),
        addresses=tuple(dict.fromkeys(filter(None, [first_value("default_address"), *addresses]))),
        machine_id=first_value("machine_id"),
        boot_id=first_value("boot_id"),
        system=first_value("system"),
        like=tuple(first_value("like").split()),
        release=first_value("release"),
        architecture=first_value("architecture"),
        free_disk=int(first_value("free_disk") or 1 << 40),
        memory=int(first_value("memory") or 0) << 10,
        cpus=int(first_value("cpus") or 0),
        controllers=frozenset(first_value("controllers").split()),
        flags=flags,
        listening=frozenset(map(int, values.get("port", ()))),
        udp_ports=frozenset(map(int, values.get("udp", ()))),
        routes={network: link for network, _, link in routes if not link.startswith("ky")},
        rivals=tuple(values.get("rival", ())),
        version=first_value("version"),
        membership=_membership(files, flags, {address for address, _, _ in links}),
        stamp=re.sub(r"[^0-9 ]", "", first_value("stamp")),
        files=files,
    )


def _membership(files: Mapping[str, bytes], flags: frozenset[str], addresses: set[str]) -> Membership | None:
    """Read a machine's cluster membership from its configuration files, or return None if it is in no cluster.

    The files are parsed without their typed models, because the machine may run another version.
    """
    # Joining writes the CA last, so without it the machine is in no cluster yet.
    if "pki/ca.crt" not in files or not files.keys() & {"store.yaml", "node.yaml"}:
        return None
    cluster = yaml_file.parse(files["cluster.yaml"])
    is_master = "store.yaml" in files
    daemon_config = yaml_file.parse(files["store.yaml" if is_master else "node.yaml"])
    daemons = ["store", "master"] if is_master else []
    if "node.yaml" in files:
        daemons.append("node")
    settings = cluster.get("cluster") or {}
    address = daemon_config["peer_address"].rpartition(":")[0] if is_master else daemon_config["address"]
    extra = yaml_file.parse(files.get("master.yaml", b"{}")).get("extra_rest_addresses") or ()
    lost_addresses = [at for at in (address, *extra) if at not in addresses and not at.startswith("127.")]
    membership = Membership(
        cluster=settings.get("name", "kybern"),
        cas=frozenset(re.findall(r"BEGINCERTIFICATE-+([^-]+)", "".join(files["pki/ca.crt"].decode().split()))),
        name=daemon_config["name"],
        role=MASTER if is_master else NODE,
        address=address,
        masters=cluster["members"],
        endpoint=cluster["endpoint"],
        complete=not is_master or bool(flags & {"store_data", "store-enabled"}),
        stopped=tuple(f"kybern-{d}" for d in daemons if not {f"{d}-enabled", f"{d}-active"} <= flags),
        ports=cluster.get("ports") or {},
        settings=settings,
        address_gone=address in lost_addresses,
        lost_api_address=next((at for at in lost_addresses if at != address), ""),
        restore_id=str(cluster.get("restore_id", "")),
        ca_id=pki.own_cluster_id(files["pki/ca.crt"]),
    )
    try:
        stored_record = msgspec.json.decode(files.get(RECORD_FILE, b"{}"), type=Record)
    except msgspec.MsgspecError as error:
        raise ValueError(f"{RECORD_FILE}: {error}") from error
    # A record with another id is left over from an earlier cluster, and is ignored.
    return replace(
        membership, record=stored_record if is_master and stored_record.id == membership.id else Record(membership.id)
    )
