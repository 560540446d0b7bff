"""The answers that differ for pods that resolve names as Docker's containers do. Reads `LocalPods` and Services.

Such a pod gets a stable address for another service, because nginx and others resolve a name only once. It gets its own
address for its own service, because Kafka and others listen on the address that their name has. It may also leave out
the namespace and the domain, because nginx's resolver has no search list. A name that its namespace lacks may be that
of a Service on one of its shared networks, or the host name of a replica, which clustered programs announce.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from kybern.api.records.compose.docker_network import (
    DNS_SERVERS,
    DOCKER_DNS,
    HOST_GATEWAY_NAMES,
    HOST_GATEWAY_SERVICE,
    MAX_DNS_SERVERS,
    RESOLVER_ADDRESS,
    STABLE_ADDRESSES,
    asks_for,
    names_in,
    shared_networks,
)
from kybern.api.types import Object, Service
from kybern.key import Key
from node.dns.records import Answer, Labels, Record, Type, address_record, labels_of
from node.dns.services import InformerDirectory
from node.network.ipam import Address, parse_any
from node.network.local_pods import LocalPods, PlacedPod
from node.network.settings import NetworkSettings


class DockerNames:
    """Knows those pods of this node by their addresses, and answers their questions."""

    def __init__(
        self,
        settings: NetworkSettings,
        directory: InformerDirectory,
        pods: LocalPods,
        namespace: Callable[[Key], Object | None],
    ) -> None:
        self._namespace = namespace
        self._node_address = settings.address
        self._own_address = str(settings.dns)
        self._suffix = ("svc", *labels_of(settings.domain))
        self._directory = directory
        self._pods = pods
        # None after a change, until the next question.
        self._clients: dict[str, PlacedPod] | None = None
        pods.on_change(self._on_pod)

    def pod_at(self, client: str) -> PlacedPod | None:
        """The pod that has this address, if it has asked for Docker's names."""
        if self._clients is None:
            self._clients = {str(p.address): p for p in self._pods.all() if asks_for(p.pod, DOCKER_DNS)}
        return self._clients.get(client)

    def lookup(self, client: str, name: Labels, kind: int) -> Answer | None:
        """The answer for the client at that address. It is None if the client gets the same answer as everybody."""
        placed = self.pod_at(client)
        if placed is None:
            return None
        if ".".join(name) in names_in(placed.pod, HOST_GATEWAY_NAMES):
            return _answer(name, kind, [self._host_gateway(placed)])
        qualified = name[-len(self._suffix) :] == self._suffix and len(name) > len(self._suffix)
        *relative, namespace = name[: -len(self._suffix)] if qualified else (*name, placed.pod.namespace)
        key = Key(namespace, ".".join(relative))
        service = self._directory.service(key) or self._directory.service_named(key)
        if service is None and namespace == placed.pod.namespace:
            service = self._on_shared_network(placed, key.name)
        if service is None:
            replica = list(self._addresses_of_replica(key)) if namespace == placed.pod.namespace else ()
            return _answer(name, kind, replica) if replica else None
        if kind in (Type.A, Type.AAAA) and (addresses := list(self._addresses(service, placed))):
            return _answer(name, kind, addresses)
        if qualified and service.namespace == namespace:
            return None
        target = (service.name, service.namespace, *self._suffix)
        return Answer(answers=(Record(name, Type.CNAME, target),), alias=target)

    def servers_of(self, client: str) -> list[str]:
        """The addresses or names of the name servers that the pod at that address has chosen."""
        placed = self.pod_at(client)
        chosen = names_in(placed.pod, DNS_SERVERS) if placed is not None else ()
        # These two lead back here.
        return [server for server in chosen if server not in (RESOLVER_ADDRESS, self._own_address)][:MAX_DNS_SERVERS]

    def _host_gateway(self, client: PlacedPod) -> Address:
        """The client's own node, unless its service on the host's network runs only on others."""
        name = client.pod.metadata.annotations.get(HOST_GATEWAY_SERVICE)
        slices = self._directory.slices(Key(client.pod.namespace, name)) if name else ()
        written = (text for each in slices for endpoint in each.endpoints for text in endpoint.addresses)
        hosts = [each for each in map(parse_any, written) if each and each.version == self._node_address.version]
        return self._node_address if self._node_address in hosts else min(hosts, key=int, default=self._node_address)

    def _addresses_of_replica(self, pod: Key) -> Iterator[Address]:
        """A replica's name is that of its service with one or two further parts, such as web-0 or web-5d9c7-x2k4q."""
        for service in {pod.name.rsplit("-", parts)[0] for parts in (1, 2)} - {pod.name}:
            for each in self._directory.slices(Key(pod.namespace, service)):
                named = (one for one in each.endpoints if one.target_ref and one.target_ref.name == pod.name)
                yield from filter(None, (parse_any(text) for endpoint in named for text in endpoint.addresses))

    def _on_shared_network(self, client: PlacedPod, name: str) -> Service | None:
        """Of several Services the oldest, so that a new project cannot take a name that is in use."""
        if not (networks := self._networks_of(client.pod)):
            return None
        found = (service for service in self._directory.shared_services(name) if networks & self._networks_of(service))
        return min(found, key=lambda service: (str(service.metadata.creation_timestamp), service.key), default=None)

    def _networks_of(self, source: Object) -> set[str]:
        """A tenant can label a pod or a Service, so the label of the Namespace decides."""
        namespace = self._namespace(Key("", source.namespace))
        allowed = shared_networks(namespace) if namespace is not None else ()
        return {label for label in allowed if source.metadata.labels.get(label) == "true"}

    def _addresses(self, service: Service, client: PlacedPod) -> Iterator[Address]:
        for name in names_in(service, STABLE_ADDRESSES):
            stable = self._directory.service(Key(service.namespace, name))
            if stable is None:
                continue
            selected = stable.spec.selector and stable.spec.selector.items() <= client.pod.metadata.labels.items()
            if selected and stable.namespace == client.pod.namespace:
                yield client.address
            elif (address := parse_any(stable.spec.cluster_ip)) is not None:
                yield address

    def _on_pod(self, _: Key) -> None:
        self._clients = None


def _answer(name: Labels, kind: int, addresses: Iterable[Address]) -> Answer:
    records = (address_record(name, address) for address in dict.fromkeys(addresses))
    return Answer(answers=tuple(record for record in records if record.type == kind))
