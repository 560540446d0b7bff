"""Rules for a setting's new value, whether `kybern init` or `kybern config` is given it. Pure.

They are stricter than `kybern.config.validation`, and look only at what changes: a cluster that already has a value
which they refuse still starts, and can change its other settings. Errors start with the field.
"""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import ip_network
from pathlib import PurePosixPath
from urllib.parse import urlsplit

from kybern.api.syntax import ip
from kybern.config import validation
from kybern.config.models import Acme, Cluster
from kybern.config.rules.reboots import zone_problem
from kybern.config.validation import FieldNamer

_DAY = 86_400
_ELECTION = "or it ends while the store elects a leader"
# In seconds: the least and the most, each with what would happen beyond it.
DURATIONS = {
    "node_grace_period": (3, _ELECTION, _DAY, "or lost nodes go unnoticed"),
    "node_lease_interval": (0.5, "or heartbeats overload the masters", 600, "or lost nodes go unnoticed"),
    "leader_lease": (3, _ELECTION, 300, "or nothing is scheduled for that long when the leader is lost"),
    "event_ttl": (1, "or events expire before anybody can read them", 90 * _DAY, "or events fill the store"),
}
# The default ports of the store, the API server and the node agent.
DAEMON_PORTS = (2379, 2380, 6443, 6444, 6445, 10250)
# A node drops what unknown hosts send to a tunnel's port, so a tunnel on one of these would cut the host off.
_UDP_PORTS = {53: "DNS", 67: "DHCP", 68: "DHCP", 123: "NTP", 546: "DHCP", 10053: "the cluster DNS"}
_TUNNELS = ("vxlan_port", "wireguard_port")
# No files can be kept in the first three. In the others, Kybern removes what it does not know, or keeps its keys.
_TAKEN_DIRECTORIES = (
    "/dev", "/proc", "/sys", "/etc/kybern", "/var/lib/kybern/node", "/var/lib/kybern/store", "/var/log/pods",
)  # fmt: skip
_MAX_PATH_LENGTH = 512
_UNUSABLE = [ip_network(t) for t in ("0.0.0.0/8", "127.0.0.0/8", "224.0.0.0/4", "::/64", "fe80::/10", "ff00::/8")]
_RANGES = ("pod_cidr", "service_cidr", "pod_cidr_v6", "service_cidr_v6")
_EXAMPLE_DOMAINS = ("example.com", "example.net", "example.org")


def check_values(old: Cluster, new: Cluster, named: FieldNamer = str) -> None:
    """Check the settings that differ between two valid sets.

    Raises:
        ValueError: naming the field and the rule.
    """
    _check_durations(old, new, named)
    _check_tunnel_ports(old, new, named)
    _check_acme_contact(old.acme, new.acme, named)
    if old.reboots.time_zone != new.reboots.time_zone and (problem := zone_problem(new.reboots)):
        raise ValueError(f"{named('reboots.time_zone')}: {problem}")
    for field, before, path in (
        ("volumes_dir", old.volumes_dir, new.volumes_dir),
        ("volume_backup.destination", old.volume_backup.destination, new.volume_backup.destination),
    ):
        if path != before and path.startswith("/") and (problem := _directory_problem(path)):
            raise ValueError(f"{named(field)} {problem}")
    ranges = [(name, ip.parse_cidr(getattr(new, name))) for name in _RANGES if getattr(old, name) != getattr(new, name)]
    if old.load_balancer_addresses != new.load_balancer_addresses:
        ranges += [("load_balancer_addresses", network) for network in pool(new)]
    for field, network in ranges:
        if network is not None and (unusable := next((n for n in _UNUSABLE if n.overlaps(network)), None)):
            raise ValueError(f"{named(field)}: {network} overlaps {unusable}, where no other host can reach it")


def check_addresses(
    old: Cluster | None, new: Cluster, owners: Mapping[ip.Address, str], named: FieldNamer = str
) -> None:
    """Check that no address in `owners` becomes one that the cluster gives out; the values say whose each is.

    `old` is None for a new cluster.

    Raises:
        ValueError: naming the field, the address and its owner.
    """
    before, after = given_out(old) if old is not None else {}, given_out(new)
    for address, owner in owners.items():
        for field, networks in after.items():
            if _within(address, networks) and not _within(address, before.get(field, [])):
                raise ValueError(f"{named(field)}: {address} is the address of {owner}; name only unused addresses")


def pool(cluster: Cluster) -> list[ip.Network]:
    """The ranges that load balancers get their addresses from, of both families."""
    return [*validation.balancer_ranges(cluster), *validation.balancer_ranges_v6(cluster)]


def given_out(cluster: Cluster) -> dict[str, list[ip.Network]]:
    """The addresses that are no machine's own because the cluster answers for them, by setting."""
    texts = {name: getattr(cluster, name) for name in _RANGES} | {"virtual_address": f"{cluster.virtual_address}/32"}
    networks = {name: [network] if (network := ip.parse_cidr(text)) else [] for name, text in texts.items()}
    return networks | {"load_balancer_addresses": pool(cluster)}


def setting_with(cluster: Cluster, address: ip.Address) -> str:
    """The setting by which the cluster gives an address out; empty if there is none."""
    return next((field for field, networks in given_out(cluster).items() if _within(address, networks)), "")


def _within(address: ip.Address, networks: list[ip.Network]) -> bool:
    return any(address in network for network in networks)


def _check_durations(old: Cluster, new: Cluster, named: FieldNamer) -> None:
    for field, (least, if_less, most, if_more) in DURATIONS.items():
        if getattr(old, field) != getattr(new, field) < least:
            raise ValueError(f"{named(field)} must be at least {least:,} seconds, {if_less}")
        if getattr(old, field) != getattr(new, field) > most:
            raise ValueError(f"{named(field)} must be at most {most:,} seconds, {if_more}")
    changed = (old.node_lease_interval, old.node_grace_period) != (new.node_lease_interval, new.node_grace_period)
    if changed and new.node_grace_period < 2 * new.node_lease_interval:
        raise ValueError(
            f"{named('node_grace_period')} {new.node_grace_period:g} must be at least twice "
            f"{named('node_lease_interval')} {new.node_lease_interval:g}, or one late heartbeat loses a node"
        )


def _check_tunnel_ports(old: Cluster, new: Cluster, named: FieldNamer) -> None:
    for field in _TUNNELS:
        users = {getattr(new, other): named(other) for other in _TUNNELS if other != field}
        users |= dict.fromkeys(DAEMON_PORTS, "Kybern's daemons") | _UDP_PORTS
        if getattr(old, field) != (port := getattr(new, field)) and port in users:
            raise ValueError(f"{named(field)}: {port} is the port of {users[port]}; choose an unused one")


def _check_acme_contact(old: Acme, new: Acme, named: FieldNamer) -> None:
    if (old.email, old.directory) == (new.email, new.directory):
        return
    domain = new.email.rpartition("@")[2].lower()
    if domain in _EXAMPLE_DOMAINS and (urlsplit(new.directory).hostname or "").endswith(".letsencrypt.org"):
        raise ValueError(f"{named('acme.email')}: Let's Encrypt refuses addresses at {domain}; give your own address")


def _directory_problem(text: str) -> str:
    # POSIX keeps two leading slashes, and Linux reads them as one.
    path = PurePosixPath("/" + text.lstrip("/"))
    if len(text) > _MAX_PATH_LENGTH or not text.isprintable() or ".." in path.parts or len(path.parts) < 2:
        return f"must be a directory below /, in at most {_MAX_PATH_LENGTH} printable characters and without `..`"
    taken = next(filter(path.is_relative_to, _TAKEN_DIRECTORIES), None)
    return f"must not be in {taken}, which has another use" if taken else ""
