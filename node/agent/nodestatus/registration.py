"""Creates this node's object and keeps its labels and status up to date.

The Lease is renewed by a task of its own (`node.agent.nodestatus.lease`), so that nothing here can delay the sign of
life.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from kybern.api import resources, wellknown
from kybern.api.errors import Reason, StatusError
from kybern.api.types import Node
from kybern.api.types.base import decode
from kybern.api.types.cluster import CLOUD_UNINITIALIZED
from kybern.api.types.ingresses import AUTOSTART, PORT_LABELS, SERVING, is_autostarted
from kybern.api.types.network import PORT_ERRORS
from kybern.client.coalescing import LARGE_CLUSTER_SIZE, coalesce
from kybern.client.informer import Informer
from kybern.client.interface import Client, WriteOptions
from kybern.clock import Clock
from kybern.config import thresholds
from kybern.config.models import NodeConfig
from kybern.key import Key
from kybern.version import git_version
from node.agent.nodestatus import machine_info
from node.agent.nodestatus.status import (
    NetworkHealth,
    NodeHealth,
    conditions_of,
    extended_resources,
    resources_of,
    without_heartbeats,
)

log = logging.getLogger(__name__)

KUBERNETES_VERSION = "1.37.0"
# Seconds between checks for changes, and between writes when nothing has changed.
CHECK_INTERVAL = 10.0
WRITE_INTERVAL = 60.0
# In a large cluster the second grows, to keep to this many writes a second, up to the kubelet's interval.
_WRITES_PER_SECOND, _MAX_WRITE_INTERVAL = 4, 300.0
_OPTIONS = WriteOptions(field_manager="kybern-node")


def write_interval(nodes: int) -> float:
    """Seconds between two writes of an unchanged status, in a cluster of so many nodes."""
    return min(max(WRITE_INTERVAL, nodes / _WRITES_PER_SECOND), _MAX_WRITE_INTERVAL)


class NodeRegistration:
    """`run` keeps the object; `registered` is set once it exists."""

    def __init__(
        self,
        config: NodeConfig,
        client: Client,
        clock: Clock,
        nodes: Informer[Node],
        health: Callable[[], NodeHealth],
        runtime_version: Callable[[], str],
    ) -> None:
        self._config = config
        self._client = client
        self._clock = clock
        self._health = health
        self._thresholds = thresholds.parse("eviction", config.eviction)
        self._runtime_version = runtime_version
        self.registered = asyncio.Event()
        # Set by whoever runs a real network.
        self.network_health: Callable[[], NetworkHealth | None] = lambda: None
        # Capacity and allocatable amount of the resources that device plugins advertise.
        self.devices: Callable[[], Mapping[str, tuple[int, int]]] = dict
        # Set by the agent: the eviction signals that are low, and the images on this node.
        self.low_signals: Callable[[], frozenset[str]] = frozenset
        self.images: list[dict[str, Any]] | None = None
        # The node's uid, for the Lease's owner.
        self.uid = ""
        self._written: dict[str, Any] = {}
        self._written_at = float("-inf")
        self._cached_node: Node | None = None
        self._wake = asyncio.Event()
        self._nodes = nodes
        nodes.on_change(self._node_changed)

    def check(self) -> None:
        """Something about the node's health has changed: do not wait for the next interval."""
        self._wake.set()

    async def node(self) -> Node:
        """The newest known version of the Node object; waits until there is one."""
        while self._cached_node is None:
            await self.registered.wait()
        return self._cached_node

    async def run(self) -> None:
        """Register and report until cancelled."""
        retry = min(2.0, self._config.cluster.node_lease_interval)
        while True:
            self._wake.clear()
            wait = CHECK_INTERVAL
            try:
                async with asyncio.timeout(10.0):
                    if not self.registered.is_set():
                        await self._register()
                    await self._report()
            except StatusError as error:
                if error.reason == Reason.NOT_FOUND:
                    self.registered.clear()
                log.warning("the node's object could not be written: %s", error)
                wait = retry
            except TimeoutError:
                log.warning("the node's object could not be written: no answer within 10 s")
                wait = retry
            try:
                async with asyncio.timeout(wait):
                    await self._wake.wait()
            except TimeoutError:
                pass

    def labels(self) -> dict[str, str]:
        """The labels that this agent answers for."""
        return {
            wellknown.LABEL_HOSTNAME: self._config.name,
            wellknown.LABEL_OS: "linux",
            wellknown.LABEL_ARCH: machine_info.architecture(),
            wellknown.LABEL_OS_BETA: "linux",
            wellknown.LABEL_ARCH_BETA: machine_info.architecture(),
            **self._proxy_labels(),
            **self._config.labels,
        }

    def _proxy_labels(self) -> dict[str, str]:
        proxy = self._config.ingress
        if proxy is None:
            return {}
        return {SERVING: "true", PORT_LABELS["HTTP"]: str(proxy.http_port), PORT_LABELS["HTTPS"]: str(proxy.https_port)}

    async def _register(self) -> None:
        name = self._config.name
        try:
            document = await self._client.get(resources.NODES, name)
            node = decode(document, Node)
            # A node whose proxy was turned off must not be sent any more clients. The masters' labels are theirs.
            labels = dict.fromkeys(() if is_autostarted(node) else (SERVING, *PORT_LABELS.values())) | self.labels()
            if any(node.metadata.labels.get(k) != v for k, v in labels.items()):
                patch = {"metadata": {"labels": labels}}
                document = await self._client.patch(resources.NODES, name, patch, options=_OPTIONS)
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
            document = await self._create(name)
        self._update_cache(decode(document, Node))
        # Overwrite the status that an earlier agent wrote.
        self._written = {}
        self.registered.set()

    async def _create(self, name: str) -> bytes:
        # The taint keeps pods off until the cloud provider has initialized the node.
        cloud = bool(self._config.cluster.cloud_provider)
        taints = [{"key": CLOUD_UNINITIALIZED, "value": "true", "effect": "NoSchedule"}] if cloud else []
        node = {
            "apiVersion": "v1",
            "kind": "Node",
            "metadata": {"name": name, "labels": self.labels()},
            "spec": {"taints": taints} if taints else {},
            "status": self._status(),
        }
        try:
            created = await self._client.create(resources.NODES, node, options=_OPTIONS)
        except StatusError as error:
            if error.reason != Reason.ALREADY_EXISTS:
                raise
            return await self._client.get(resources.NODES, name)
        log.info("registered node %s", name)
        return created

    async def _report(self) -> None:
        status = self._status()
        now = self._clock.monotonic()
        changed = without_heartbeats(status) != self._written or self._differs_from_api(status)
        if not changed and now - self._written_at < write_interval(len(self._nodes)):
            return
        if not changed and len(self._nodes) > LARGE_CLUSTER_SIZE:
            await coalesce(self._clock)
            status = self._status()
        response = await self._client.patch(
            resources.NODES, self._config.name, {"status": status}, subresource="status", options=_OPTIONS
        )
        self._written, self._written_at = without_heartbeats(status), now
        self._update_cache(decode(response, Node))

    def _differs_from_api(self, status: dict[str, Any]) -> bool:
        """Whether the API says otherwise: a node that was cut off is marked by others."""
        if self._cached_node is None:
            return False
        reported = {c.type: c.status for c in self._cached_node.status.conditions}
        return any(reported.get(c["type"]) != c["status"] for c in status["conditions"])

    def _status(self) -> dict[str, Any]:
        config = self._config
        host_capacity = machine_info.capacity(config.data_dir)
        capacity, allocatable = resources_of(config, host_capacity)
        for name, (total, healthy) in self.devices().items():
            capacity[name], allocatable[name] = str(total), str(healthy)
        extended = extended_resources(self._cached_node) if self._cached_node is not None else {}
        before = self._cached_node.status.conditions if self._cached_node is not None else ()
        addresses = self._cached_node.status.addresses if self._cached_node is not None else ()
        pressure = replace(machine_info.pressure(config.data_dir), low=self.low_signals())
        return {
            "capacity": capacity,
            "allocatable": {**extended, **allocatable},
            "addresses": [
                {"type": "InternalIP", "address": config.address},
                {"type": "Hostname", "address": config.name},
                # Added by the cloud provider.
                *(
                    {"type": a.type, "address": a.address}
                    for a in addresses
                    if a.type not in ("InternalIP", "Hostname")
                ),
            ],
            **({"images": self.images} if self.images is not None else {}),
            "daemonEndpoints": {"kubeletEndpoint": {"Port": int(config.agent_address.rpartition(":")[2] or 0)}},
            "declaredFeatures": [PORT_ERRORS, *([AUTOSTART] if config.network else [])],
            "nodeInfo": machine_info.node_info(self._runtime_version(), git_version(KUBERNETES_VERSION)),
            "conditions": conditions_of(
                self._health(), pressure, before, self._clock.now(), self._thresholds, self.network_health()
            ),
        }

    def _node_changed(self, old: Node | None, new: Node | None) -> None:
        state = new or old
        if state is None or state.key != Key("", self._config.name):
            return
        if new is None:
            self.registered.clear()
            self._cached_node = None
            self.check()
        elif self._cached_node is None or new.revision > self._cached_node.revision:
            self._update_cache(new)
            if self._written and self._differs_from_api(self._status()):
                self.check()

    def _update_cache(self, node: Node) -> None:
        if (
            self._cached_node is None
            or node.revision >= self._cached_node.revision
            or node.uid != self._cached_node.uid
        ):
            self._cached_node = node
            self.uid = node.uid
