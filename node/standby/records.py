"""What the cluster DNS answers from, and who the agent is, kept in a file in memory for the stand-in.

Each line is a JSON array: a table, a key, and the object, or null if it is gone. The last line for a key counts, and
one without its end does not. After an upgrade the next version reads the file, so fields may only be added.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from ipaddress import IPv4Address, IPv4Network
from typing import Any

import msgspec

from kybern import linux
from kybern.api.records.compose.docker_network import DOCKER_DNS, asks_for
from kybern.api.types import Node, NodeStatus, Object, ObjectMeta, Pod, PodStatus
from kybern.client import kinds
from kybern.client.informer import Informers
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster, ClusterDns
from kybern.key import Key
from node.network.linux.fd_store import FdStore
from node.network.local_pods import LocalPods
from node.network.settings import NetworkSettings
from node.standby.extension import Caller

log = logging.getLogger(__name__)

_RETRY_INTERVAL = 10.0
_STORED = ("records",)
_SETTINGS = "settings"
_CALLER = "caller"
# The file is written anew when it has grown to twice its size, and by this much.
_SLACK_BYTES = 1 << 20
_KINDS: tuple[kinds.Kind[Any], ...] = (kinds.SERVICES, kinds.ENDPOINT_SLICES, kinds.NODES, kinds.NAMESPACES)


class Settings(msgspec.Struct, frozen=True):
    """The settings that answers depend on. The configuration's file may have changed since the agent read it."""

    node: str
    address: str
    pods: str
    services: str
    dns: str
    domain: str
    transport: str
    upstream_dns: list[str]
    stub_domains: dict[str, list[str]]
    hosts: dict[str, list[str]]

    def network(self) -> NetworkSettings:
        """As far as DNS reads them."""
        ranges = IPv4Network(self.pods), IPv4Network(self.services)
        address, dns = IPv4Address(self.address), IPv4Address(self.dns)
        return NetworkSettings(self.node, address, *ranges, dns, self.domain, transport=self.transport)

    def cluster(self) -> Cluster:
        """As far as DNS reads them."""
        return Cluster(dns=ClusterDns(stub_domains=self.stub_domains, hosts=self.hosts))


class Recorder:
    """Writes each change as it happens, so the file is current whenever the agent is killed."""

    def __init__(
        self,
        store: FdStore,
        settings: NetworkSettings,
        upstream_dns: Sequence[str],
        live: LiveSettings,
        informers: Informers,
        pods: LocalPods,
    ) -> None:
        self._store = store
        self._settings = settings
        self._upstream_dns = list(upstream_dns)
        self._live = live
        self._pods = pods
        self._caller: Caller | None = None
        self._informers = {str(kind): informers.of(kind) for kind in _KINDS}
        # The bytes that may still be appended; None while nothing is recorded.
        self._room: int | None = None
        self._retry: asyncio.TimerHandle | None = None
        for table, informer in self._informers.items():
            informer.on_change(partial(self._on_object, table))
        pods.on_change(self._on_pod)

    def start(self) -> None:
        """Replace an earlier agent's records, and follow changes. The informers must have listed."""
        text = b"".join(self._lines())
        with linux.memory_file("kybern-dns") as file:
            descriptor = os.dup(file.fileno())
        try:
            _write(descriptor, text)
        except OSError:
            os.close(descriptor)
            raise
        self._store.put(_STORED, descriptor)
        self._room = len(text) + _SLACK_BYTES

    def stop(self) -> None:
        """Record nothing more."""
        self._room = None

    def set_caller(self, caller: Caller | None) -> None:
        """Say in whose name the stand-in asks the masters to wait; None if it must not."""
        self._caller = caller
        self._append(partial(_line, _CALLER, "", caller))

    async def follow_settings(self) -> None:
        """Record changes of the cluster's settings until cancelled."""
        while True:
            current = self._live.current
            self._append(self._settings_line)
            await self._live.changed(current)

    def _lines(self) -> Iterator[bytes]:
        yield self._settings_line()
        yield _line(_CALLER, "", self._caller)
        for table, informer in self._informers.items():
            yield from (_line(table, item.key, _essence(item)) for item in informer.all())
        yield from (self._pod_line(placed.pod.key) for placed in self._pods.all())

    def _settings_line(self) -> bytes:
        own, dns = self._settings, self._live.current.dns
        texts = map(str, (own.node, own.address, own.pods, own.services, own.dns, own.domain, own.transport))
        node, address, pods, services, server, domain, transport = texts
        settings = Settings(
            node, address, pods, services, server, domain, transport, self._upstream_dns, dns.stub_domains, dns.hosts
        )
        return _line(_SETTINGS, "", settings)

    def _pod_line(self, key: Key) -> bytes:
        placed, pod = self._pods.get(key), None
        if placed is not None and asks_for(placed.pod, DOCKER_DNS):
            pod = Pod(metadata=placed.pod.metadata, status=PodStatus(pod_ip=str(placed.address)))
        return _line(str(kinds.PODS), key, pod)

    def _on_pod(self, key: Key) -> None:
        self._append(partial(self._pod_line, key))

    def _on_object(self, table: str, old: Object | None, new: Object | None) -> None:
        if (item := new or old) is not None and _essence(old) != _essence(new):
            self._append(partial(_line, table, item.key, _essence(new)))

    def _append(self, make: Callable[[], bytes]) -> None:
        if self._room is None:
            return
        line = make()
        self._room -= len(line)
        try:
            if self._room < 0:
                self.start()
            else:
                _write(self._store.get(_STORED)[0], line)
        except OSError as error:
            log.warning("the records for the agent's stand-in cannot be written: %s", error)
            # Without any room left, the next attempt writes everything.
            self._room = -1
            if self._retry is not None:
                self._retry.cancel()
            self._retry = asyncio.get_running_loop().call_later(_RETRY_INTERVAL, self._append, bytes)


def read(store: FdStore) -> tuple[Settings, dict[str, list[bytes]]]:
    """The settings, and the documents of each kind.

    Raises:
        ValueError: when there are no records, or they cannot be decoded.
    """
    (descriptor,) = store.get(_STORED)
    with open(descriptor, "rb", closefd=False) as file:
        file.seek(0)
        *lines, _unfinished = file.read().split(b"\n")
    decoder = msgspec.json.Decoder(tuple[str, str, msgspec.Raw])
    latest = {(table, key): bytes(document) for table, key, document in map(decoder.decode, lines)}
    tables = defaultdict(list)
    for (table, _), document in latest.items():
        if document != b"null":
            tables[table].append(document)
    (settings,) = tables.pop(_SETTINGS, [])
    return msgspec.json.decode(settings, type=Settings), tables


def caller_in(tables: Mapping[str, Sequence[bytes]]) -> Caller | None:
    """The agent, if it was the node's when it ended and has not asked for time itself."""
    return next((msgspec.json.decode(document, type=Caller) for document in tables.get(_CALLER, ())), None)


def _essence(item: Object | None) -> Object | None:
    """Nodes are large and change often, and DNS reads only their addresses."""
    if isinstance(item, Node):
        return Node(metadata=ObjectMeta(name=item.name), status=NodeStatus(addresses=item.status.addresses))
    return item


def _line(table: str, key: Key | str, item: Object | Settings | Caller | None) -> bytes:
    return msgspec.json.encode((table, str(key), item)) + b"\n"


def _write(descriptor: int, data: bytes) -> None:
    with open(descriptor, "wb", closefd=False) as file:
        file.write(data)
