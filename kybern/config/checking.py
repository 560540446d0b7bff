"""Configuration rules that go beyond the type of a single field.

`load` applies them to every file that it reads, and `kybern init` to what it is about to write, so that a mistake is
reported before anything runs. All are pure. Errors start with the field; `named` gives its name as the user wrote it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, summarize_address_range
from pathlib import PurePath
from typing import Any

from kybern.api import names, quantity
from kybern.config import thresholds
from kybern.config.addresses import split
from kybern.config.families import second_family
from kybern.config.models import NODES_OWN, Cluster, DockerRuntime, MasterConfig, NodeConfig, StoreConfig

Named = Callable[[str], str]

# A certificate's common name has at most 64 characters, including the prefix for the host's role
# (`system:node:`, `system:kybern:master:`).
LONGEST_NODE_NAME = 52
LONGEST_MASTER_NAME = 43
_RESERVABLE = ("cpu", "memory")
# The smallest Service range, including the addresses of the API and the cluster DNS.
_FEWEST_SERVICES = 16


@dataclass(frozen=True, slots=True)
class Ranges:
    """A cluster's validated ranges and addresses."""

    pods: IPv4Network
    services: IPv4Network
    dns: IPv4Address
    domain: str


def _in_cluster(field: str) -> str:
    return f"cluster.{field}"


def check_cluster(cluster: Cluster, named: Named = _in_cluster) -> Ranges:
    """Check the settings that all hosts share.

    Raises:
        ValueError: naming the field and the rule.
    """
    found = ranges(cluster, named)
    pods, services = found.pods, found.services
    if services.num_addresses < _FEWEST_SERVICES:
        raise ValueError(f"{named('service_cidr')} {services} is too small: it needs {_FEWEST_SERVICES} addresses")
    if cluster.node_cidr_bits <= pods.prefixlen:
        raise ValueError(
            f"{named('pod_cidr')} {pods} has no room for ranges of /{cluster.node_cidr_bits}, one for each node "
            f"({named('node_cidr_bits')})"
        )
    if found.dns in (services[0], services[1], services[-1]):
        raise ValueError(
            f"{named('dns_address')} {found.dns} is taken: the first address of {services} is the API's, and those at "
            "both ends are reserved"
        )
    if cluster.node_port_first > cluster.node_port_last:
        raise ValueError(
            f"{named('node_port_last')} {cluster.node_port_last} is less than {named('node_port_first')} "
            f"{cluster.node_port_first}"
        )
    if cluster.node_lease_interval >= cluster.node_grace_period:
        raise ValueError(
            f"{named('node_lease_interval')} {cluster.node_lease_interval:g} must be less than "
            f"{named('node_grace_period')} {cluster.node_grace_period:g}, or every node will be considered lost"
        )
    balancer_ranges(cluster, named)
    balancer_ranges_v6(cluster, named)
    second_family(cluster, named)
    scheme, _, path = cluster.cloud_provider.partition("://")
    if cluster.cloud_provider and not (scheme == "unix" and PurePath(path).is_absolute()):
        raise ValueError(f"{named('cloud_provider')}: {cluster.cloud_provider!r} is not of the form unix:///PATH")
    if problems := names.subdomain(found.domain):
        raise ValueError(f"{named('domain')}: {cluster.domain!r} is not a DNS name: {problems[0]}")
    return found


def ranges(cluster: Cluster, named: Named = _in_cluster) -> Ranges:
    """Ranges and addresses, which must not contradict each other.

    Raises:
        ValueError: naming the field and the rule.
    """
    pods = ipv4_network(named("pod_cidr"), cluster.pod_cidr)
    services = ipv4_network(named("service_cidr"), cluster.service_cidr)
    dns = ipv4_address(named("dns_address"), cluster.dns_address)
    if pods.overlaps(services):
        raise ValueError(f"{named('pod_cidr')} {pods} and {named('service_cidr')} {services} overlap; they must not")
    if dns not in services:
        raise ValueError(f"{named('dns_address')} {dns} is not in {named('service_cidr')} {services}")
    domain = cluster.domain.strip(".").lower()
    if not domain:
        raise ValueError(f"{named('domain')} is empty; it is what service names end in, such as cluster.local")
    return Ranges(pods, services, dns, domain)


def balancer_ranges(cluster: Cluster, named: Named = _in_cluster) -> tuple[IPv4Network, ...]:
    """The address pool for load balancers; empty if they use the nodes' addresses or another program assigns them.

    Raises:
        ValueError: naming the field and the rule.
    """
    field, texts = named("load_balancer_addresses"), cluster.load_balancer_addresses
    if NODES_OWN in texts:
        if len(texts) > 1:
            raise ValueError(f"{field}: {NODES_OWN!r} stands alone: it cannot be combined with ranges")
        return ()
    taken = ranges(cluster, named)
    found: list[IPv4Network] = []
    for text in (text for text in texts if ":" not in text):
        first, dash, last = text.partition("-")
        if dash:
            ends = (ipv4_address(field, first.strip()), ipv4_address(field, last.strip()))
            if ends[1] < ends[0]:
                raise ValueError(f"{field}: {text!r} ends before it begins")
            found += summarize_address_range(*ends)
        else:
            found.append(ipv4_network(field, text))
    for what, network in (("pods", taken.pods), ("services", taken.services)):
        if any(part.overlaps(network) for part in found):
            raise ValueError(f"{field} and the range of the {what}, {network}, overlap; they must not")
    return tuple(found)


def balancer_ranges_v6(cluster: Cluster, named: Named = _in_cluster) -> tuple[IPv6Network, ...]:
    """The IPv6 addresses for load balancers.

    Raises:
        ValueError: naming the field and the rule.
    """
    field, taken = named("load_balancer_addresses"), second_family(cluster, named)
    found: list[IPv6Network] = []
    for text in (text for text in cluster.load_balancer_addresses if ":" in text):
        first, dash, last = (part.strip() for part in text.partition("-"))
        try:
            found += summarize_address_range(IPv6Address(first), IPv6Address(last)) if dash else [IPv6Network(first)]
        except ValueError as error:
            raise ValueError(f"{field}: {text!r} is not an IPv6 range: {error}") from error
        if taken is None:
            raise ValueError(f"{field}: {text!r} needs {named('pod_cidr_v6')} and {named('service_cidr_v6')}")
        if any(part.overlaps(taken.pods) or part.overlaps(taken.services) for part in found):
            raise ValueError(f"{field}: {text!r} overlaps the range of the pods or the services")
    return tuple(found)


def check_host(field: str, address: str, cluster: Ranges) -> IPv4Address:
    """The address of a host, which must not lie in the cluster's own ranges.

    Raises:
        ValueError: when it does, or is not an IPv4 address.
    """
    parsed = ipv4_address(field, address)
    for what, network in (("pods", cluster.pods), ("services", cluster.services)):
        if parsed in network:
            raise ValueError(f"{field} {address} lies in the range of the {what}, {network}; it must not")
    return parsed


def check_name(field: str, name: str, most: int = 63) -> None:
    """Check the name of a host.

    Raises:
        ValueError: when it is not a DNS label, or too long for a certificate.
    """
    if names.label(name):
        raise ValueError(f"{field}: {name!r} is not a name: lower case letters, digits and '-', at most {most} of them")
    if len(name) > most:
        raise ValueError(f"{field}: {name!r} is too long: its certificate has room for {most} characters")


def check_store(config: StoreConfig) -> None:
    """Check `store.yaml`.

    Raises:
        ValueError: naming the field and the rule.
    """
    _addresses({"client_address": config.client_address, "peer_address": config.peer_address})
    if config.metrics_address:
        _addresses({"metrics_address": config.metrics_address})
    for field, members in (("members", config.members), ("clients", config.clients)):
        _addresses({f"{field}: {name}": address for name, address in members.items()})
    if config.members.get(config.name) != config.peer_address:
        raise ValueError(f"members must give this member ({config.name!r}) its peer_address, {config.peer_address}")
    if config.backup_directory is not None and config.backup_directory.is_relative_to(config.data_dir):
        raise ValueError("backup_directory must be outside of data_dir, or both would be lost together")
    if config.election_timeout_min >= config.election_timeout_max:
        raise ValueError("election_timeout_min must be less than election_timeout_max")
    if config.heartbeat_interval >= config.election_timeout_min:
        raise ValueError("heartbeat_interval must be less than election_timeout_min, or every leader will time out")


def check_master(config: MasterConfig) -> None:
    """Check `master.yaml`.

    Raises:
        ValueError: naming the field and the rule.
    """
    check_cluster(config.cluster)
    if not config.components:
        raise ValueError("components must name at least one of apiserver, scheduler, controllers")
    if "apiserver" in config.components:
        _addresses({"rest_address": config.rest_address, "grpc_address": config.grpc_address})
        if config.rest_address == config.grpc_address:
            raise ValueError(f"rest_address and grpc_address are both {config.rest_address}; each needs its own port")
        if config.join_address:
            _addresses({"join_address": config.join_address})
            if config.issuing_dir is None:
                raise ValueError("join_address needs issuing_dir: the folder of cluster.yaml and pki/")
        if not config.store:
            raise ValueError("store must name at least one address of the store")
        _listed("store", config.store)
    elif not config.api_servers:
        raise ValueError("api_servers must name an API server, since this process runs none")
    _listed("api_servers", config.api_servers)


def check_node(config: NodeConfig) -> None:
    """Check `node.yaml`.

    Raises:
        ValueError: naming the field and the rule.
    """
    check_name("name", config.name, LONGEST_NODE_NAME)
    check_host("address", config.address, check_cluster(config.cluster))
    _addresses({"agent_address": config.agent_address})
    if not config.masters:
        raise ValueError("masters is empty: name the gRPC address of at least one master")
    _listed("masters", config.masters)
    if isinstance(config.runtime, DockerRuntime):
        _engine(config.runtime.endpoint)
    check_labels("labels", config.labels)
    check_reserved("reserved", config.reserved)
    thresholds.parse("eviction", config.eviction)


def check_labels(field: str, labels: Mapping[str, str]) -> None:
    """Check labels of a Node as the API will.

    Raises:
        ValueError: naming the label and the rule.
    """
    for key, value in labels.items():
        if problems := names.qualified(key) or names.label_value(value):
            raise ValueError(f"{field}: {key}={value}: {problems[0]}")


def check_reserved(field: str, reserved: Mapping[str, str]) -> None:
    """Check the resources reserved for the host.

    Raises:
        ValueError: for a resource that cannot be reserved, or an invalid quantity.
    """
    for resource, amount in reserved.items():
        if resource not in _RESERVABLE:
            raise ValueError(f"{field}: {resource!r} cannot be reserved; there are {' and '.join(_RESERVABLE)}")
        try:
            parsed = quantity.parse(amount)
        except ValueError:
            parsed = None
        if parsed is None or parsed < 0:
            example = "500m or 1" if resource == "cpu" else "512Mi or 1G"
            raise ValueError(f"{field}.{resource}: {amount!r} is not an amount such as {example}")


def ipv4_network(field: str, text: str) -> IPv4Network:
    """A range.

    Raises:
        ValueError: naming the field, when it is invalid.
    """
    try:
        return IPv4Network(text)
    except ValueError as error:
        raise ValueError(f"{field}: {text!r} is not an IPv4 range: {error}") from error


def ipv4_address(field: str, text: str) -> IPv4Address:
    """An address.

    Raises:
        ValueError: naming the field, when it is invalid.
    """
    try:
        return IPv4Address(text)
    except ValueError as error:
        raise ValueError(f"{field}: {text!r} is not an IPv4 address") from error


def _listed(field: str, addresses: Sequence[str]) -> None:
    _addresses({f"{field}[{number}]": address for number, address in enumerate(addresses)})


def _addresses(named: Mapping[str, str]) -> None:
    for field, address in named.items():
        try:
            split(address)
        except ValueError as error:
            raise ValueError(f"{field}: {error}") from error


def _engine(endpoint: str) -> None:
    scheme, _, rest = endpoint.partition("://")
    if scheme == "unix" and PurePath(rest).is_absolute():
        return
    if scheme == "tcp":
        _addresses({"runtime.endpoint": rest.rstrip("/")})
        return
    raise ValueError(f"runtime.endpoint: {endpoint!r} is neither of the form unix:///PATH nor tcp://HOST:PORT")


# The check that `load` runs for each kind of file.
CHECKS: Mapping[type, Callable[[Any], None]] = {
    StoreConfig: check_store,
    MasterConfig: check_master,
    NodeConfig: check_node,
}
