"""Keeps the Node's labels, status and findings up to date, while this machine holds its claim (`claimant`).

The Lease is renewed by a task of its own (`node.agent.nodestatus.lease`), so that nothing here can delay the sign of
life.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections.abc import Callable, Mapping
from dataclasses import replace
from datetime import datetime
from typing import Any

from kybern import reasons
from kybern.api import resources, wellknown
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.cloud import AGENT_ADDRESS_TYPES, PROVIDED_NODE_IP
from kybern.api.helpers.node_labels import is_restricted_label
from kybern.api.records import replication
from kybern.api.records.compose import docker_extras, finished_pods, like_docker
from kybern.api.records.nodes import node_findings
from kybern.api.types import Node
from kybern.api.types.cluster import CLOUD_UNINITIALIZED
from kybern.api.types.ingresses import AUTOSTART, PORT_LABELS, SERVING, is_autostarted
from kybern.api.types.network import PORT_ERRORS
from kybern.client.informer import Informer
from kybern.client.interface import Client
from kybern.clock import Clock, rfc3339, until_tick
from kybern.config.cloud import has_external_cloud
from kybern.config.models import Cluster, NodeConfig
from kybern.config.rules import thresholds
from kybern.findings import Finding, Next
from kybern.formatting import command_line, sentence, several
from kybern.problems import problems
from kybern.timing import timing
from kybern.version import git_version
from node.agent.nodestatus import machine_info
from node.agent.nodestatus.claim_rules import was_restored
from node.agent.nodestatus.claimant import OPTIONS, Claimant, Standing
from node.agent.nodestatus.publication import Publication
from node.agent.nodestatus.status import (
    NetworkHealth,
    NodeHealth,
    conditions_of,
    extended_resources,
    resources_of,
    without_heartbeats,
)
from node.findings import see_log, warning

log = logging.getLogger(__name__)

KUBERNETES_VERSION = "1.37.0"
# Seconds between checks for changes.
CHECK_INTERVAL = 10.0
_CONFLICT_RETRY_INTERVAL = 0.2
_SHUTDOWN_TIMEOUT = 3.0
# Seconds for the labels, so that a webhook that hangs leaves time for the status.
_LABELS_TIMEOUT = 5.0
# Legacy (0.6.0): its masters and clients take a node without these, or `finished_pods.FEATURE`, for an older one.
_FEATURES = (PORT_ERRORS, node_findings.FEATURE, wellknown.LOCAL_SOURCE_FEATURE)


class NodeRegistration:
    """`run` keeps the object; `registered` is set while this machine is the node."""

    def __init__(
        self,
        config: NodeConfig,
        client: Client,
        clock: Clock,
        nodes: Informer[Node],
        claimant: Claimant,
        health: Callable[[], NodeHealth],
        runtime_version: Callable[[], str],
    ) -> None:
        self._config = config
        self._client = client
        self._clock = clock
        self._claimant = claimant
        self._nodes = nodes
        self._publication = Publication(config.name)
        self._health = health
        self._thresholds = thresholds.parse("eviction", config.eviction)
        self._runtime_version = runtime_version
        # As `RuntimeVersion.reads_images`.
        self.reads_images = True
        self.registered = asyncio.Event()
        # Set by whoever runs a real network.
        self.network_health: Callable[[], NetworkHealth | None] = lambda: None
        # Capacity and allocatable amount of the resources that device plugins advertise.
        self.devices: Callable[[], Mapping[str, tuple[int, int]]] = dict
        # Set by the agent: the eviction signals that are low, and the images on this node.
        self.low_signals: Callable[[], frozenset[str]] = frozenset
        self.has_drbd: Callable[[], bool] = lambda: False
        self.images: list[dict[str, Any]] | None = None
        # Seconds between two writes of an unchanged status.
        self.refresh_interval: Callable[[], float] = lambda: timing(config.cluster, len(nodes)).refresh_interval
        # Called when the Node may lack what this machine wrote: it is new, restored, or was another machine's.
        self.on_registered: Callable[[Node], None] = lambda node: None
        # Set by the agent: the settings in force.
        self.settings: Callable[[], Cluster] = lambda: config.cluster
        # The Node's uid; empty unless this machine is the node.
        self.uid = ""
        self._outdated = False
        self._is_described = False
        self._certificate_expires = ""
        self._written: dict[str, Any] = {}
        self._written_at = -math.inf
        self._answer = Node()
        self._wake = asyncio.Event()
        nodes.on_change(self._node_changed)
        claimant.on_change(self._claim_changed)

    def check(self) -> None:
        """Something about the node's health has changed: do not wait for the next interval."""
        self._wake.set()

    def note_certificate_expiry(self, end: datetime) -> None:
        """Have the Node say when this machine's certificate expires."""
        self._certificate_expires = rfc3339(end)

    async def node(self) -> Node:
        """The newest known version of the Node object; waits until there is one."""
        while (node := self._claimant.node) is None or not self.uid:
            await (asyncio.sleep(1.0) if self.registered.is_set() else self.registered.wait())
        return node

    async def run(self) -> None:
        """Register and report until cancelled."""
        retry = min(2.0, self._config.cluster.node_lease_interval)
        while True:
            self._wake.clear()
            try:
                async with asyncio.timeout(10.0):
                    await self._sync()
                wait = retry if self._claimant.standing is Standing.UNDECIDED else until_tick(CHECK_INTERVAL)
            except StatusError as error:
                if error.reason in (Reason.CONFLICT, Reason.ALREADY_EXISTS):
                    wait = _CONFLICT_RETRY_INTERVAL
                else:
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
            **{key: value for key, value in self._config.labels.items() if not is_restricted_label(key)},
        }

    def _proxy_labels(self) -> dict[str, str]:
        proxy = self._config.ingress
        if proxy is None:
            return {}
        return {SERVING: "true", PORT_LABELS["HTTP"]: str(proxy.http_port), PORT_LABELS["HTTPS"]: str(proxy.https_port)}

    async def _sync(self) -> None:
        node = await self._claimant.settle(self._new_node)
        if node is None:
            return
        if node.uid != self.uid or self._outdated:
            await self._register(node)
        elif not self._is_described:
            await self._describe(node)
        try:
            await self._report()
        except StatusError as error:
            if error.transient or error.reason == Reason.CONFLICT:
                raise
            cause = f"The node's status is out of date, because the API refuses it: {sentence(str(error))}."
            problems().report(Finding(reasons.NODE_STATUS_REFUSED, cause, see_log()), after=CHECK_INTERVAL)
            await self._publish()
            raise
        problems().resolve(reasons.NODE_STATUS_REFUSED)
        await self._publish()

    async def announce_shutdown(self) -> None:
        """Mark the Node, if a master answers, so that its silence is not taken for a fault."""
        if self.uid:
            # A further attempt would take the mark away again.
            self._is_described = True
            with contextlib.suppress(StatusError, TimeoutError):
                async with asyncio.timeout(_SHUTDOWN_TIMEOUT):
                    await self._annotate(wellknown.NODE_SHUTDOWN, "true")

    async def _publish(self) -> None:
        # A node's watch leaves out changes of findings, so the answer to the last write may be the newer one.
        node = max(self._claimant.node or Node(), self._answer, key=lambda version: version.revision)
        annotations, now = node.metadata.annotations, self._clock.monotonic()
        value = self._publication.value(problems().current(), annotations, now, len(self._nodes))
        if value != annotations.get(node_findings.ANNOTATION):
            await self._annotate(node_findings.ANNOTATION, value)
            self._publication.written(now)
        if self._certificate_expires not in ("", annotations.get(wellknown.NODE_CERTIFICATE_EXPIRES)):
            await self._annotate(wellknown.NODE_CERTIFICATE_EXPIRES, self._certificate_expires)

    async def _annotate(self, name: str, value: str | None) -> None:
        await self._patch({"metadata": {"annotations": {name: value}}})

    async def _describe(self, node: Node) -> None:
        """Write the Node's metadata, or report why that fails. Pods do not wait for it."""
        missing = [f"{k}={v}" for k, v in self._config.labels.items() if node.metadata.labels.get(k) != v]
        restricted = [label for label in missing if is_restricted_label(label.partition("=")[0])]
        self._is_described = False
        try:
            async with asyncio.timeout(_LABELS_TIMEOUT):
                await self._write_metadata(node)
        except (StatusError, TimeoutError) as error:
            if isinstance(error, StatusError) and error.reason in (Reason.CONFLICT, Reason.NOT_FOUND):
                raise
            why = sentence(str(error) or "no answer")
            cause, step = f"The node's labels are out of date, because the API refuses them: {why}.", see_log()
        else:
            if not restricted:
                self._is_described = True
                problems().resolve(reasons.NODE_LABELS_REFUSED)
                return
            cause = f"The node runs without {several(restricted)} of its node.yaml, which a node may not give itself."
            line = command_line("kubectl", "label", "node", node.name, *restricted, "--overwrite")
            step = Next("Take that out of node.yaml, and set it as an administrator", line)
        problems().report(warning(reasons.NODE_LABELS_REFUSED, cause, step), after=CHECK_INTERVAL)

    async def _write_metadata(self, node: Node) -> None:
        # A node whose proxy was turned off must not be sent any more clients. The masters' labels are theirs.
        labels = dict.fromkeys(() if is_autostarted(node) else (SERVING, *PORT_LABELS.values())) | self.labels()
        if any(node.metadata.labels.get(k) != v for k, v in labels.items()):
            await self._patch({"metadata": {"labels": labels}})
        if wellknown.NODE_SHUTDOWN in node.metadata.annotations:
            await self._annotate(wellknown.NODE_SHUTDOWN, None)

    async def _register(self, node: Node) -> None:
        await self._describe(node)
        if self._claimant.replaces and (devices := [name for name in node.status.capacity if "/" in name]):
            # They were the other machine's. A kubelet does the same.
            await self._patch({"status": {"capacity": dict.fromkeys(devices, "0")}}, "status")
        # Overwrite the status that an earlier agent wrote.
        self._written, self.uid, self._outdated = {}, node.uid, False
        self.registered.set()
        self.on_registered(node)
        self._claimant.replaces = False

    def _new_node(self) -> dict[str, Any]:
        # The taint keeps pods off until the cloud provider has initialized the node.
        cluster = self.settings()
        taint = {"key": CLOUD_UNINITIALIZED, "value": "true", "effect": "NoSchedule"}
        annotations = {PROVIDED_NODE_IP: self._config.address} if has_external_cloud(cluster) else {}
        return {
            "apiVersion": "v1",
            "kind": "Node",
            "metadata": {"name": self._config.name, "labels": self.labels(), "annotations": annotations},
            "spec": {"taints": [taint]} if cluster.cloud_provider else {},
            "status": self._status(),
        }

    async def _report(self) -> None:
        status = self._status()
        now = self._clock.monotonic()
        changed = without_heartbeats(status) != self._written or self._differs_from_api(status)
        if changed or now - self._written_at >= self.refresh_interval():
            await self._patch({"status": self._without_known_addresses(status)}, "status")
            self._written, self._written_at = without_heartbeats(status), now

    def _without_known_addresses(self, status: dict[str, Any]) -> dict[str, Any]:
        """A patch replaces the whole list, and would erase an address that a cloud has added a moment ago."""
        stored = [{"type": a.type, "address": a.address} for a in (self._claimant.node or Node()).status.addresses]
        return {field: value for field, value in status.items() if field != "addresses" or value != stored}

    async def _patch(self, patch: dict[str, Any], subresource: str = "") -> None:
        name = self._config.name
        self._answer = self._claimant.note(
            await self._client.patch(resources.NODES, name, patch, subresource=subresource, options=OPTIONS)
        )

    def _differs_from_api(self, status: dict[str, Any]) -> bool:
        """Whether the API says otherwise: a node that was cut off is marked by others."""
        node = self._claimant.node
        reported = {c.type: c.status for c in node.status.conditions} if node is not None else {}
        return any(reported.get(c["type"]) != c["status"] for c in status["conditions"])

    def _status(self) -> dict[str, Any]:
        config = self._config
        host_capacity = machine_info.capacity(config.data_dir)
        capacity, allocatable = resources_of(config, host_capacity)
        for name, (total, healthy) in self.devices().items():
            capacity[name], allocatable[name] = str(total), str(healthy)
        node = self._claimant.node or Node()
        extended, before, addresses = extended_resources(node), node.status.conditions, node.status.addresses
        pressure = replace(machine_info.pressure(config.data_dir), low=self.low_signals())
        return {
            "capacity": capacity,
            "allocatable": {**extended, **allocatable},
            "addresses": [
                {"type": "InternalIP", "address": config.address},
                {"type": "Hostname", "address": config.name},
                # Added by the cloud provider.
                *({"type": a.type, "address": a.address} for a in addresses if a.type not in AGENT_ADDRESS_TYPES),
            ],
            **({"images": self.images} if self.images is not None else {}),
            "daemonEndpoints": {"kubeletEndpoint": {"Port": int(config.agent_address.rpartition(":")[2] or 0)}},
            "declaredFeatures": [
                *_FEATURES,
                finished_pods.FEATURE,
                *([AUTOSTART] if config.network else []),
                *([replication.FEATURE] if self.has_drbd() else []),
                *([like_docker.FEATURE, docker_extras.FEATURE] if self.reads_images else []),
            ],
            "nodeInfo": machine_info.node_info(self._runtime_version(), git_version(KUBERNETES_VERSION)),
            "conditions": conditions_of(
                self._health(), pressure, before, self._clock.now(), self._thresholds, self.network_health()
            ),
        }

    def _claim_changed(self) -> None:
        if self._claimant.standing is not Standing.HOLDS:
            self.uid = ""
            self.registered.clear()

    def _node_changed(self, old: Node | None, new: Node | None) -> None:
        state = new or old
        if state is None or state.name != self._config.name:
            return
        if old is not None and new is not None and was_restored(old.revision, new.revision):
            self._outdated = True
        self.check()
