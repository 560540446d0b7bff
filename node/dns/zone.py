"""The cluster's zone, after the Kubernetes DNS specification. Pure: reads a directory and says what is in it.

| name (below the cluster domain) | records |
|---|---|
| `SVC.NS.svc` | A and AAAA of the cluster addresses; headless: of every ready endpoint; ExternalName: CNAME |
| `_PORT._PROTO.SVC.NS.svc` | SRV of named ports; headless: one per ready endpoint |
| `HOST.SVC.NS.svc` | A of the endpoint with that hostname (or `a-b-c-d` when it has none) |
| `NAME.NS.svc` | as the Service that lists NAME in its annotation `kybern.io/dns-names` |
| `a-b-c-d.NS.pod` | A of that address, when it is a pod's or a node's |
| `dns-version` | TXT |

and PTR for cluster addresses and endpoints.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice

from kybern.api.types import Endpoint, Service, ServicePort
from kybern.key import Key
from node.dns.records import (
    SCHEMA_VERSION,
    Answer,
    Labels,
    Rcode,
    Record,
    Srv,
    Type,
    address_record,
    dashed,
    labels_of,
    reverse_address,
    undashed,
)
from node.dns.services import Directory, address_tag, namespace_tag, service_tag
from node.network.ipam import Address, parse_any
from node.network.settings import NetworkSettings

# The most records in an answer; a DNS message has room for about as many addresses.
MAX_RECORDS = 4000
# The most endpoints that are looked at for one address's names.
MAX_REVERSE_ENDPOINTS = 256
# Endpoints that are read for an answer: both families.
_MAX_READ = 2 * MAX_RECORDS

_NO_DATA = Answer()
_NXDOMAIN = Answer(Rcode.NXDOMAIN)


class Zone:
    """Answers queries for cluster names; `None` for all others."""

    def __init__(self, settings: NetworkSettings, directory: Directory) -> None:
        self.apex = labels_of(settings.domain)
        self._settings = settings
        self._directory = directory

    @property
    def name_server(self) -> Labels:
        """The name of the server itself."""
        return ("ns", "dns", *self.apex)

    def owns(self, name: Labels) -> bool:
        """Whether this zone is authoritative for the name."""
        if name[-len(self.apex) :] == self.apex:
            return True
        address = reverse_address(name)
        return address is not None and (address in self._settings.services or address in self._settings.pods)

    def lookup(self, name: Labels, kind: int) -> Answer | None:
        """The answer to a question; the labels must be in lower case."""
        if name[-len(self.apex) :] == self.apex:
            return self._cluster_name(name[: -len(self.apex)], name, kind)
        address = reverse_address(name)
        return None if address is None else self._reverse(address, name, kind)

    def service_of(self, name: Labels) -> Key | None:
        """The Service that a name would belong to."""
        relative = name[: -len(self.apex)] if name[-len(self.apex) :] == self.apex else ()
        if len(relative) < 3 or relative[-1] != "svc":
            return None
        named = self._named(relative[:-1])
        return named.key if named is not None else Key(relative[-2], relative[-3])

    def _named(self, rest: Labels) -> Service | None:
        """The Service that has `NAME.NS` as a further name. No Service's own name is taken from it."""
        key = Key(rest[-1], ".".join(rest[:-1]))
        return self._directory.service_named(key) if self._directory.service(key) is None else None

    def size(self, name: Labels, kind: int) -> int:
        """How many ports and endpoints `lookup` may have to read."""
        key = self.service_of(name)
        service = None if key is None else self._directory.service(key)
        if key is None or service is None:
            return 0
        at_service = len(name) == len(self.apex) + 3
        if at_service and not service.spec.headless:
            return len(service.spec.ports) if kind == Type.SRV else 0
        slices = self._directory.slices(key)
        return len(service.spec.ports) + sum(
            len(endpoint_slice.endpoints) + len(endpoint_slice.ports) for endpoint_slice in slices
        )

    # --- names below the apex

    def _cluster_name(self, relative: Labels, name: Labels, kind: int) -> Answer:
        match relative:
            case ():
                return self._at_apex(name, kind)
            case ("dns-version",):
                return _of_type(kind, Record(name, Type.TXT, SCHEMA_VERSION))
            case ("dns",) | ("svc",) | ("pod",):
                return _NO_DATA
            case ("ns", "dns"):
                return _of_type(kind, Record(name, Type.A, self._settings.dns))
            case (*rest, "svc"):
                return self._below_svc(tuple(rest), name, kind)
            case (*rest, "pod"):
                return self._below_pod(tuple(rest), name, kind)
        return _NXDOMAIN

    def _at_apex(self, name: Labels, kind: int) -> Answer:
        if kind == Type.SOA:
            return Answer(answers=(Record(name, Type.SOA, ""),))
        return _of_type(kind, Record(name, Type.NS, self.name_server))

    def _below_pod(self, rest: Labels, name: Labels, kind: int) -> Answer:
        if len(rest) == 1:
            return _NO_DATA
        address = undashed(rest[0]) if len(rest) == 2 else None
        if address is None:
            return _NXDOMAIN
        # Any address would do for the specification, but then anybody could make a certificate's name point anywhere.
        in_cluster = address in self._settings.pods or self._directory.is_node(address)
        answer = _of_type(kind, address_record(name, address)) if in_cluster else _NXDOMAIN
        return _tagged(answer, address_tag(str(address)))

    def _below_svc(self, rest: Labels, name: Labels, kind: int) -> Answer:
        if len(rest) == 1:
            answer = _NO_DATA if self._directory.has_namespace(rest[0]) else _NXDOMAIN
            return _tagged(answer, namespace_tag(rest[0]))
        key = Key(rest[-1], rest[-2])
        tag = service_tag(key)
        if (named := self._named(rest)) is not None:
            return _tagged(_tagged(self._service(named, name, kind), service_tag(named.key)), tag)
        service = self._directory.service(key)
        if service is None:
            return _tagged(_NXDOMAIN, tag)
        match rest[:-2]:
            case ():
                return _tagged(self._service(service, name, kind), tag)
            case (protocol,) if protocol.startswith("_"):
                # Nothing is at this name, but something may be below it.
                exists = any(p.name and f"_{p.protocol.lower()}" == protocol for p in service.spec.ports)
                return _tagged(_NO_DATA if exists else _NXDOMAIN, tag)
            case (host,):
                return _tagged(self._endpoint(service, host, name, kind), tag)
            case (port, protocol) if port.startswith("_") and protocol.startswith("_"):
                return _tagged(self._srv(service, port[1:], protocol[1:], name, kind), tag)
        return _tagged(_NXDOMAIN, tag)

    # --- Services

    def _service(self, service: Service, name: Labels, kind: int) -> Answer:
        if service.spec.type == "ExternalName":
            target = labels_of(service.spec.external_name)
            return Answer(answers=(Record(name, Type.CNAME, target),), alias=target)
        if not service.spec.headless:
            records = [address_record(name, ip) for ip in _cluster_ips(service)]
            return _of_type(kind, *records, *self._all_ports(service, kind))
        ready = {address for address, _ in islice(self._ready(service), _MAX_READ)}
        if not ready:
            # Required by the specification; clients then try the next name in their search path.
            return _NXDOMAIN
        return _of_type(kind, *(address_record(name, a) for a in _first(ready, kind)), *self._all_ports(service, kind))

    def _all_ports(self, service: Service, kind: int) -> list[Record]:
        """The SRV records of all named ports, at the name of the Service itself (not specified, but widely used)."""
        if kind != Type.SRV:
            return []
        name, named = self._name_of(service.key), [port for port in service.spec.ports if port.name]
        if not service.spec.headless:
            return [Record(name, Type.SRV, Srv(port.port, name)) for port in named[:MAX_RECORDS]]
        return list(self._srv_of_endpoints(service, named, name, kind).answers)

    def _endpoint(self, service: Service, host: str, name: Labels, kind: int) -> Answer:
        # Comparing text first saves parsing every endpoint's address.
        candidates = (
            endpoint
            for endpoints in self._directory.slices(service.key)
            for endpoint in endpoints.endpoints
            if (endpoint.hostname.lower() == host if endpoint.hostname else _may_have_hostname(endpoint, host))
        )
        ready = islice(_ready_in(candidates, everything=service.spec.publish_not_ready_addresses), _MAX_READ)
        addresses = {address for address, hostname in ready if hostname == host}
        if not addresses:
            return _NXDOMAIN
        return _of_type(kind, *(address_record(name, address) for address in _first(addresses, kind)))

    def _srv(self, service: Service, port: str, protocol: str, name: Labels, kind: int) -> Answer:
        service_port = next((p for p in service.spec.ports if (p.name, p.protocol.lower()) == (port, protocol)), None)
        if service_port is None or not port:
            return _NXDOMAIN
        if service.spec.headless:
            return self._srv_of_endpoints(service, [service_port], name, kind)
        target = self._name_of(service.key)
        additional = tuple(address_record(target, ip) for ip in _cluster_ips(service))
        return _of_type(kind, Record(name, Type.SRV, Srv(service_port.port, target)), additional=additional)

    def _srv_of_endpoints(self, service: Service, ports: Sequence[ServicePort], name: Labels, kind: int) -> Answer:
        own = self._name_of(service.key)
        records: dict[Record, None] = {}
        additional: dict[Record, None] = {}
        for address, host, number in islice(self._offers(service, ports), MAX_RECORDS):
            records[Record(name, Type.SRV, Srv(number, (host, *own)))] = None
            additional[address_record((host, *own), address)] = None
        if not records:
            return _NXDOMAIN
        return _of_type(kind, *sorted(records), additional=tuple(sorted(additional)))

    def _offers(self, service: Service, ports: Sequence[ServicePort]) -> Iterator[tuple[Address, str, int]]:
        """Address, host name and number of each of these ports at each ready endpoint."""
        port_keys = {(port.name, port.protocol) for port in ports}
        for endpoints in self._directory.slices(service.key):
            numbers = [p.port for p in endpoints.ports if (p.name, p.protocol) in port_keys and p.port]
            if numbers:
                ready = _ready_in(endpoints.endpoints, everything=service.spec.publish_not_ready_addresses)
                yield from ((address, host, number) for address, host in ready for number in numbers)

    def _ready(self, service: Service) -> Iterable[tuple[Address, str]]:
        for endpoints in self._directory.slices(service.key):
            yield from _ready_in(endpoints.endpoints, everything=service.spec.publish_not_ready_addresses)

    # --- addresses

    def _reverse(self, address: Address, name: Labels, kind: int) -> Answer | None:
        tag = address_tag(str(address))
        service = self._directory.service_at(address)
        if service is not None:
            return _tagged(_of_type(kind, Record(name, Type.PTR, self._name_of(service.key))), tag)
        names = self._endpoint_names(address)
        if names:
            records = [Record(name, Type.PTR, target) for target in names]
            return _tagged(_of_type(kind, *records), tag)
        return _tagged(_NXDOMAIN, tag) if self.owns(name) else None

    def _endpoint_names(self, address: Address) -> list[Labels]:
        """The names of the ready endpoints with that address: those of headless Services, or else of any."""
        headless: set[Labels] = set()
        others: set[Labels] = set()
        for key, endpoint in islice(self._directory.endpoints_at(address), MAX_REVERSE_ENDPOINTS):
            service = self._directory.service(key)
            if service is None:
                continue
            for endpoint_address, host in _ready_in([endpoint], everything=service.spec.publish_not_ready_addresses):
                if endpoint_address == address:
                    (headless if service.spec.headless else others).add((host, *self._name_of(key)))
        return sorted(headless or others)

    def _name_of(self, service: Key) -> Labels:
        return (service.name, service.namespace, "svc", *self.apex)


def _of_type(kind: int, *records: Record, additional: tuple[Record, ...] = ()) -> Answer:
    """The records of the type that is asked for; the name exists in any case."""
    matching = tuple(r for r in records if kind in (r.type, Type.ANY))
    return Answer(answers=matching, additional=additional if matching else ())


def _tagged(answer: Answer, tag: str) -> Answer:
    return Answer(answer.rcode, answer.answers, answer.additional, answer.alias, answer.tags | {tag})


def _first(addresses: Iterable[Address], kind: int) -> list[Address]:
    """The lowest addresses of the family that is asked for."""
    other = {Type.A.value: 6, Type.AAAA.value: 4}.get(kind)
    return sorted((address for address in addresses if address.version != other), key=_order)[:MAX_RECORDS]


def _order(address: Address) -> tuple[int, int]:
    return address.version, int(address)


def _may_have_hostname(endpoint: Endpoint, host: str) -> bool:
    # An IPv6 address has several spellings.
    return any(dashed(text) == host or (":" in text and "-" in host) for text in endpoint.addresses)


def _cluster_ips(service: Service) -> list[Address]:
    texts = service.spec.cluster_ips or (service.spec.cluster_ip,)
    return [address for address in map(parse_any, texts) if address is not None]


def _ready_in(endpoints: Iterable[Endpoint], *, everything: bool) -> Iterable[tuple[Address, str]]:
    """Address and host name of every endpoint that is ready (or, when all are published, of every one)."""
    for endpoint in endpoints:
        if endpoint.conditions.ready is False and not everything:
            continue
        # Names (an endpoint may be one) have no record.
        parsed = (parse_any(text) for text in endpoint.addresses)
        for address in (address for address in parsed if address is not None):
            yield address, (endpoint.hostname or dashed(str(address))).lower()
