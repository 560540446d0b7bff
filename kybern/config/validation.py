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

from kybern.api import quantity
from kybern.api.helpers import sysctls
from kybern.api.helpers.node_labels import is_restricted_label
from kybern.api.syntax import ip, names
from kybern.config.addresses import split
from kybern.config.cloud import cloud_socket
from kybern.config.models import NO_ADDRESS, NODES_OWN, Cluster, DockerRuntime, MasterConfig, NodeConfig, StoreConfig
from kybern.config.rules import thresholds
from kybern.config.rules.alerts import check_alerts
from kybern.config.rules.dns import check_dns
from kybern.config.rules.dualstack import ipv6_ranges
from kybern.config.rules.ingress import check_acme, check_ingress
from kybern.config.rules.reboots import check_reboots
from kybern.config.rules.registries import check_registries
from kybern.config.rules.volume_backup import check_volume_backup

FieldNamer = Callable[[str], str]

# A certificate's common name has at most 64 characters, including the prefix for the host's role
# (`system:node:`, `system:kybern:master:`).
MAX_NODE_NAME_LENGTH = 52
MAX_MASTER_NAME_LENGTH = 43
_RESERVABLE = ("cpu", "memory")
# The smallest Service range, including the addresses of the API and the cluster DNS.
_MIN_SERVICES = 16
MAX_TRUSTED_NETWORKS = 1000
_MIN_TOKEN_TTL = 3600


@dataclass(frozen=True, slots=True)
class Ranges:
    """A cluster's validated ranges and addresses."""

    pods: IPv4Network
    services: IPv4Network
    dns: IPv4Address
    domain: str


def _in_cluster(field: str) -> str:
    return f"cluster.{field}"


def check_cluster(cluster: Cluster, named: FieldNamer = _in_cluster) -> Ranges:
    """Check the settings that all hosts share.

    Raises:
        ValueError: naming the field and the rule.
    """
    cluster_ranges = ranges(cluster, named)
    pods, services = cluster_ranges.pods, cluster_ranges.services
    if services.num_addresses < _MIN_SERVICES:
        raise ValueError(f"{named('service_cidr')} {services} is too small: it needs {_MIN_SERVICES} addresses")
    if cluster.node_cidr_bits <= pods.prefixlen:
        raise ValueError(
            f"{named('pod_cidr')} {pods} has no room for ranges of /{cluster.node_cidr_bits}, one for each node "
            f"({named('node_cidr_bits')})"
        )
    if cluster_ranges.dns in (services[0], services[1], services[-1]):
        raise ValueError(
            f"{named('dns_address')} {cluster_ranges.dns} is taken: "
            f"the first address of {services} is the API's, and those at "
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
    if not PurePath(cluster.volumes_dir).is_absolute():
        raise ValueError(f"{named('volumes_dir')}: {cluster.volumes_dir!r} is not an absolute path")
    balancer_ranges(cluster, named)
    balancer_ranges_v6(cluster, named)
    ipv6_ranges(cluster, named)
    check_registries(named("registries"), cluster.registries)
    scheme, _, path = cloud_socket(cluster).partition("://")
    if cloud_socket(cluster) and not (scheme == "unix" and PurePath(path).is_absolute()):
        raise ValueError(
            f"{named('cloud_provider')}: {cluster.cloud_provider!r} is neither external nor of the form unix:///PATH"
        )
    if problems := names.subdomain(cluster_ranges.domain):
        raise ValueError(f"{named('domain')}: {cluster.domain!r} is not a DNS name: {problems[0]}")
    check_dns(named("dns"), cluster)
    check_ingress(cluster.ingress, named)
    check_acme(cluster.acme, named)
    check_volume_backup(cluster, named)
    check_alerts(cluster.alerts, named)
    check_reboots(cluster.reboots, named)
    if cluster.virtual_address:
        _check_reachable(named("virtual_address"), cluster.virtual_address, cluster, cluster_ranges, named)
    _check_public_addresses(cluster, cluster_ranges, named)
    trusted_networks(cluster, named)
    if 0 < cluster.max_token_ttl < _MIN_TOKEN_TTL:
        raise ValueError(f"{named('max_token_ttl')} must be at least {_MIN_TOKEN_TTL} seconds, or 0 for no maximum")
    return cluster_ranges


def _check_public_addresses(cluster: Cluster, cluster_ranges: Ranges, named: FieldNamer) -> None:
    field = named("public_address_of")
    for node, text in cluster.public_address_of.items():
        if problems := names.subdomain(node):
            raise ValueError(f"{field}: {node[:64]!r} is not the name of a node: {problems[0]}")
        if text in ("", NO_ADDRESS):
            continue
        _check_reachable(f"{field}.{node}", text, cluster, cluster_ranges, named)
        if text == cluster.virtual_address:
            raise ValueError(f"{field}.{node}: {text} is the {named('virtual_address')}")


def _check_reachable(field: str, text: str, cluster: Cluster, cluster_ranges: Ranges, named: FieldNamer) -> None:
    address = check_host(field, text, cluster_ranges)
    if address.is_loopback or address.is_link_local or address.is_multicast or address.is_reserved:
        raise ValueError(f"{field}: {address} is not an address that other hosts can reach")
    if any(address in network for network in balancer_ranges(cluster, named)):
        raise ValueError(f"{field}: {address} is among the {named('load_balancer_addresses')}")


def ranges(cluster: Cluster, named: FieldNamer = _in_cluster) -> Ranges:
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


def balancer_ranges(cluster: Cluster, named: FieldNamer = _in_cluster) -> tuple[IPv4Network, ...]:
    """The address pool for load balancers; empty if they use the nodes' addresses or another program assigns them.

    Raises:
        ValueError: naming the field and the rule.
    """
    field, texts = named("load_balancer_addresses"), cluster.load_balancer_addresses
    if NODES_OWN in texts:
        if len(texts) > 1:
            raise ValueError(f"{field}: {NODES_OWN!r} stands alone: it cannot be combined with ranges")
        return ()
    cluster_ranges = ranges(cluster, named)
    pool: list[IPv4Network] = []
    for text in (text for text in texts if ":" not in text):
        first, dash, last = text.partition("-")
        if dash:
            ends = (ipv4_address(field, first.strip()), ipv4_address(field, last.strip()))
            if ends[1] < ends[0]:
                raise ValueError(f"{field}: {text!r} ends before it begins")
            pool += summarize_address_range(*ends)
        else:
            pool.append(ipv4_network(field, text))
    for purpose, network in (("pods", cluster_ranges.pods), ("services", cluster_ranges.services)):
        if any(part.overlaps(network) for part in pool):
            raise ValueError(f"{field} and the range of the {purpose}, {network}, overlap; they must not")
    return tuple(pool)


def balancer_ranges_v6(cluster: Cluster, named: FieldNamer = _in_cluster) -> tuple[IPv6Network, ...]:
    """The IPv6 addresses for load balancers.

    Raises:
        ValueError: naming the field and the rule.
    """
    field, cluster_ranges = named("load_balancer_addresses"), ipv6_ranges(cluster, named)
    pool: list[IPv6Network] = []
    for text in (text for text in cluster.load_balancer_addresses if ":" in text):
        first, dash, last = (part.strip() for part in text.partition("-"))
        try:
            pool += summarize_address_range(IPv6Address(first), IPv6Address(last)) if dash else [IPv6Network(first)]
        except ValueError as error:
            raise ValueError(f"{field}: {text!r} is not an IPv6 range: {error}") from error
        if cluster_ranges is None:
            raise ValueError(f"{field}: {text!r} needs {named('pod_cidr_v6')} and {named('service_cidr_v6')}")
        if any(part.overlaps(cluster_ranges.pods) or part.overlaps(cluster_ranges.services) for part in pool):
            raise ValueError(f"{field}: {text!r} overlaps the range of the pods or the services")
    return tuple(pool)


def trusted_networks(cluster: Cluster, named: FieldNamer = _in_cluster) -> list[IPv4Network | IPv6Network]:
    """The networks that may route to pods and cluster IPs.

    Raises:
        ValueError: naming the field and the rule.
    """
    field = named("trusted_networks")
    if len(cluster.trusted_networks) > MAX_TRUSTED_NETWORKS:
        raise ValueError(f"{field} may have at most {MAX_TRUSTED_NETWORKS} ranges")
    networks = []
    for text in cluster.trusted_networks:
        network = ip.parse_cidr(text)
        # 192.168.1.7/24 may mean one machine or all of its network.
        if network is None or ip.parse_address(text.partition("/")[0]) != network.network_address:
            raise ValueError(f"{field}: {text[:64]!r} is not a range such as 192.168.1.0/24, or 192.168.1.7/32")
        networks.append(network)
    return networks


def check_host(field: str, address: str, cluster: Ranges) -> IPv4Address:
    """The address of a host, which must not lie in the cluster's own ranges.

    Raises:
        ValueError: when it does, or is not an IPv4 address.
    """
    parsed = ipv4_address(field, address)
    for purpose, network in (("pods", cluster.pods), ("services", cluster.services)):
        if parsed in network:
            raise ValueError(f"{field} {address} lies in the range of the {purpose}, {network}; it must not")
    return parsed


def check_name(field: str, name: str, max_length: int = 63) -> None:
    """Check the name of a host.

    Raises:
        ValueError: when it is not a DNS label, or too long for a certificate.
    """
    if names.label(name):
        raise ValueError(
            f"{field}: {name!r} is not a name: lower case letters, digits and '-', at most {max_length} of them"
        )
    if len(name) > max_length:
        raise ValueError(f"{field}: {name!r} is too long: its certificate has room for {max_length} characters")


def check_store(config: StoreConfig) -> None:
    """Check `store.yaml`.

    Raises:
        ValueError: naming the field and the rule.
    """
    _check_addresses({"client_address": config.client_address, "peer_address": config.peer_address})
    if config.metrics_address:
        _check_addresses({"metrics_address": config.metrics_address})
    _check_distinct_listeners(
        {field: getattr(config, field) for field in ("client_address", "peer_address", "metrics_address")}
    )
    for field, members in (("members", config.members), ("clients", config.clients)):
        _check_addresses({f"{field}: {name}": address for name, address in members.items()})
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
        _check_addresses({"rest_address": config.rest_address, "grpc_address": config.grpc_address})
        _check_distinct_listeners(
            {field: getattr(config, field) for field in ("rest_address", "grpc_address", "join_address")}
        )
        for address in config.extra_rest_addresses:
            ipv4_address("extra_rest_addresses", address)
        if config.join_address:
            _check_addresses({"join_address": config.join_address})
            if config.issuing_dir is None:
                raise ValueError("join_address needs issuing_dir: the folder of cluster.yaml and pki/")
        if not config.store:
            raise ValueError("store must name at least one address of the store")
        _check_address_list("store", config.store)
    elif not config.api_servers:
        raise ValueError("api_servers must name an API server, since this process runs none")
    _check_address_list("api_servers", config.api_servers)


def check_node(config: NodeConfig) -> None:
    """Check `node.yaml`.

    Raises:
        ValueError: naming the field and the rule.
    """
    check_name("name", config.name, MAX_NODE_NAME_LENGTH)
    check_host("address", config.address, check_cluster(config.cluster))
    _check_addresses({"agent_address": config.agent_address})
    if not config.masters:
        raise ValueError("masters is empty: name the gRPC address of at least one master")
    _check_address_list("masters", config.masters)
    if isinstance(config.runtime, DockerRuntime):
        _check_runtime_endpoint(config.runtime.endpoint)
    check_labels("labels", config.labels)
    check_reserved("reserved", config.reserved)
    thresholds.parse("eviction", config.eviction)
    for pattern in config.allowed_unsafe_sysctls:
        if problem := sysctls.pattern_error(pattern):
            raise ValueError(f"allowed_unsafe_sysctls: {pattern!r}: {problem}")
    ports = {"agent_address": split(config.agent_address)[1]}
    if config.ingress is not None:
        ports |= {"ingress.http_port": config.ingress.http_port, "ingress.https_port": config.ingress.https_port}
    _check_distinct_listeners(ports)


def check_labels(field: str, labels: Mapping[str, str]) -> None:
    """Check labels of a Node as the API will.

    Raises:
        ValueError: naming the label and the rule.
    """
    for key, value in labels.items():
        if problems := names.qualified(key) or names.label_value(value):
            raise ValueError(f"{field}: {key}={value}: {problems[0]}")


def check_own_labels(field: str, labels: Mapping[str, str]) -> None:
    """Check that a new node may give itself these labels. `load` does not, because a node in use must still start.

    Raises:
        ValueError: naming the label, and how it can be set.
    """
    for key, value in labels.items():
        if is_restricted_label(key):
            raise ValueError(
                f"{field}: a node may not give itself the label {key}; leave it out, and when the node has joined, "
                f"run `kubectl label node NAME {key}={value}`"
            )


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


def _check_address_list(field: str, addresses: Sequence[str]) -> None:
    _check_addresses({f"{field}[{number}]": address for number, address in enumerate(addresses)})


def _check_addresses(by_field: Mapping[str, str]) -> None:
    for field, address in by_field.items():
        try:
            split(address)
        except ValueError as error:
            raise ValueError(f"{field}: {error}") from error


def _check_distinct_listeners(listeners: Mapping[str, str | int]) -> None:
    """Ports or addresses to listen on, by field; empty ones are not in use."""
    first: dict[str | int, str] = {}
    for field, listener in listeners.items():
        if listener and first.setdefault(listener, field) != field:
            raise ValueError(f"{first[listener]} and {field} are both {listener}; each needs its own port")


def _check_runtime_endpoint(endpoint: str) -> None:
    scheme, _, rest = endpoint.partition("://")
    if scheme == "unix" and PurePath(rest).is_absolute():
        return
    if scheme == "tcp":
        _check_addresses({"runtime.endpoint": rest.rstrip("/")})
        return
    raise ValueError(f"runtime.endpoint: {endpoint!r} is neither of the form unix:///PATH nor tcp://HOST:PORT")


# The check that `load` runs for each kind of file.
CHECKS: Mapping[type, Callable[[Any], None]] = {
    StoreConfig: check_store,
    MasterConfig: check_master,
    NodeConfig: check_node,
}
