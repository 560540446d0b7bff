"""Has nodes start the built-in proxy, and publishes its addresses, or those of its load balancer.

Writes the IngressClass `kybern`, the labels with which nodes are told to run the proxy, `status.loadBalancer` of
Ingresses, and an event while no proxy serves one.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.cloud import PROXY_SERVICE
from kybern.api.types import Node
from kybern.api.types.base import Object
from kybern.api.types.gateways import TABLE
from kybern.api.types.ingresses import (
    AUTOSTART,
    AUTOSTARTED,
    DEFAULT_CLASS,
    DEFAULT_PORTS,
    NO_PROXY,
    OWN_CLASS,
    OWN_CONTROLLER,
    PORT_LABELS,
    REPORT_INTERVAL,
    SERVING,
    Ingress,
    is_autostarted,
    is_ours,
    proxy_listens,
    proxy_problem,
)
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.events import WARNING
from kybern.client.kinds import Kind
from kybern.config.cloud import balances_on_nodes
from kybern.key import Key
from master.controllers.network import ingress_autostart as autostart
from master.controllers.network.proxy_service import front_of

# The key for the class and the nodes' labels.
_PROXIES = Key("", OWN_CLASS)
# Index of the pods and Services that have one of the proxy's ports.
_ON_PORTS = "on-proxy-ports"
# Seconds for which a node's ports stay a pod's after it has gone: its successor may be on the way.
POD_GRACE = 60.0
_LABELS = {SERVING: AUTOSTARTED} | {PORT_LABELS[protocol]: str(port) for protocol, port in DEFAULT_PORTS.items()}
_WITH_PROXY = "with-proxy"
# Seconds before somebody else's addresses are replaced. At once, a client's next update would conflict, and another
# controller that writes the same Ingress would start a busy loop.
_FOREIGN_STATUS_PAUSE = 3.0


def _has_proxy(node: Node) -> bool:
    return SERVING in node.metadata.labels or is_autostarted(node)


class IngressController(Controller):
    """One key is one Ingress, or the proxies."""

    name = "ingress-controller"

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._settings = context.settings
        self.settings_key = _PROXIES
        self._ingresses = self.watch(kinds.INGRESSES, lambda i: [i.key, _PROXIES])
        self._nodes = self.watch(kinds.NODES, self._all_keys, facts=_facts)
        self._classes = self.watch(kinds.INGRESS_CLASSES, self._all_keys)
        # The routing table exists while there are Gateways of ours.
        self._maps = self.watch(Kind(resources.CONFIG_MAPS, Object), lambda m: [_PROXIES] if m.key == TABLE else [])
        self._pods = self.watch(kinds.PODS, lambda pod: [_PROXIES] if autostart.host_ports(pod) else [])
        self._services = self.watch(kinds.SERVICES, lambda s: [_PROXIES] if autostart.service_ports(s) else [])
        self.watch(kinds.SERVICES, lambda s: self._all_keys() if s.key == PROXY_SERVICE else [])
        self._nodes.index(_WITH_PROXY, lambda n: [_WITH_PROXY] if _has_proxy(n) else [])
        self._pods.index(_ON_PORTS, lambda pod: [_ON_PORTS] if autostart.host_ports(pod) else [])
        self._services.index(_ON_PORTS, lambda s: [_ON_PORTS] if autostart.service_ports(s) else [])
        # By node: why a pod keeps the proxy away, and since when that pod is gone.
        self._held_by_pods: dict[str, tuple[str, float | None]] = {}
        # By Ingress: since when its status has had an address that is no node's.
        self._foreign_since: dict[Key, float] = {}
        # Why no node is told to run the proxy.
        self._obstacle = ""

    def _all_keys(self, _: object = None) -> list[Key]:
        return [_PROXIES, *(ingress.key for ingress in self._ingresses.all())]

    async def reconcile(self, key: Key) -> float | None:
        """Start or stop the proxies, or write an Ingress's addresses."""
        if key == _PROXIES:
            return await self._place_proxies()
        ingress = self._ingresses.get(key)
        foreign_since = self._foreign_since.pop(key, self.clock.monotonic())
        if ingress is None or ingress.deleting or not self._needing([ingress]):
            return None
        serving = [node for node in self._nodes.all() if SERVING in node.metadata.labels]
        addresses = sorted({text for node in serving if proxy_listens(node) for text in node.visitor_ips})
        ours = is_ours(ingress, {c.name: c for c in self._classes.all()})
        present = [(entry.ip, entry.hostname) for entry in ingress.status.load_balancer.ingress]
        front = [(entry.ip, entry.hostname) for entry in front_of(self._services.get(PROXY_SERVICE))]
        desired = front if front and addresses else [(address, "") for address in addresses]
        if ours and desired != present:
            foreign = set(present) - {*front, *((text, "") for node in self._nodes.all() for text in node.serving_ips)}
            if foreign and (left := foreign_since + _FOREIGN_STATUS_PAUSE - self.clock.monotonic()) > 0:
                self._foreign_since[key] = foreign_since
                return left
            entries = [({"ip": ip} if ip else {}) | ({"hostname": name} if name else {}) for ip, name in desired]
            status = {"status": {"loadBalancer": {"ingress": entries or None}}}
            await self.client.patch(resources.INGRESSES, key.name, status, key.namespace, subresource="status")
        problems = {node.name: problem for node in serving if (problem := proxy_problem(node))}
        if addresses or not (why := autostart.summary(problems) or self._obstacle):
            return None
        self.events.record(ingress, NO_PROXY, f"no node serves it: {why}", type=WARNING)
        return REPORT_INTERVAL

    def _needing(self, ingresses: Iterable[Ingress]) -> bool:
        """Whether one of the Ingresses is ours, or will be once the class exists."""
        classes = {c.name: c for c in self._classes.all()}
        names: set[str | None] = set()
        if OWN_CLASS not in classes:
            names = {OWN_CLASS} if self._has_other_controller() else {OWN_CLASS, None}
        return any(is_ours(i, classes) or autostart.class_name(i) in names for i in ingresses)

    def _has_other_controller(self) -> bool:
        # While our proxies run, an Ingress's addresses may be theirs.
        running = any(SERVING in node.metadata.labels for node in self._nodes.all())
        return autostart.has_other_controller(() if running else self._ingresses.all(), self._classes.all())

    async def _place_proxies(self) -> float | None:
        unused = not len(self._ingresses) and self._maps.get(TABLE) is None
        held_by_pods = self._held_by_pods or self._pods.indexed(_ON_PORTS, _ON_PORTS)
        if unused and not held_by_pods and not self._nodes.indexed(_WITH_PROXY, _WITH_PROXY):
            # Otherwise each node that joins would cost a look at all others.
            self._obstacle = ""
            return None
        nodes = sorted(self._nodes.all(), key=lambda node: node.name)
        configured = any(SERVING in node.metadata.labels and not is_autostarted(node) for node in nodes)
        by_ingress = self._needing(self._ingresses.all())
        needed = by_ingress or self._maps.get(TABLE) is not None
        held = self._held_ports(nodes)
        chosen, obstacle = self._choose(nodes, held) if needed and not configured else (set(), "")
        if obstacle != self._obstacle:
            self._obstacle = obstacle
            for ingress in self._ingresses.all():
                self.queue.add(ingress.key)
        if (configured or (chosen and by_ingress)) and self._classes.get(_PROXIES) is None:
            default = any(c.metadata.annotations.get(DEFAULT_CLASS) == "true" for c in self._classes.all())
            await self._make_class(default=not default and (configured or not self._has_other_controller()))
        for node in nodes:
            if (node.name in chosen) != is_autostarted(node):
                await self._label(node, serve=node.name in chosen)
        return POD_GRACE / 4 if any(gone is not None for _, gone in self._held_by_pods.values()) else None

    def _choose(self, nodes: Sequence[Node], held: dict[str, str]) -> tuple[set[str], str]:
        """The nodes that are to run the proxy, and the reason if there are none. One that has the ports keeps them."""
        if not self._settings.current.ingress.autostart:
            return set(), "ingress.autostart is off, and no node.yaml has `ingress`"
        able = [node for node in nodes if AUTOSTART in node.status.declared_features]
        if chosen := {node.name for node in able if is_autostarted(node) or node.name not in held}:
            return chosen, ""
        if not able:
            return set(), "no node can start the proxy by itself: add a node"
        remedy = "free ports 80 and 443, or give the proxy others with `ingress` in node.yaml"
        return set(), f"{autostart.summary({node.name: held[node.name] for node in able})}; {remedy}"

    def _held_ports(self, nodes: Sequence[Node]) -> dict[str, str]:
        """Why each node cannot have the proxy, for those whose ports are in use."""
        now = self.clock.monotonic()
        since = {name: (why, now if gone is None else gone) for name, (why, gone) in self._held_by_pods.items()}
        self._held_by_pods = {name: (why, gone) for name, (why, gone) in since.items() if now - gone < POD_GRACE}
        for pod in self._pods.indexed(_ON_PORTS, _ON_PORTS):
            self._held_by_pods[pod.spec.node_name] = (f"pod {pod.key} has port {min(autostart.host_ports(pod))}", None)
        own = balances_on_nodes(self._settings.current)
        held = autostart.held_by_services(nodes, self._services.indexed(_ON_PORTS, _ON_PORTS), balancers_use_nodes=own)
        return held | {name: why for name, (why, _) in self._held_by_pods.items()}

    async def _label(self, node: Node, *, serve: bool) -> None:
        # The agent writes the same labels if its own file has `ingress`.
        metadata = {
            "resourceVersion": node.metadata.resource_version,
            "labels": _LABELS if serve else dict.fromkeys(_LABELS),
        }
        await self.client.patch(resources.NODES, node.name, {"metadata": metadata})

    async def _make_class(self, *, default: bool) -> None:
        annotations = {DEFAULT_CLASS: "true"} if default else {}
        document = {
            "metadata": {"name": OWN_CLASS, "annotations": annotations},
            "spec": {"controller": OWN_CONTROLLER},
        }
        try:
            await self.client.create(resources.INGRESS_CLASSES, document)
        except StatusError as error:
            if error.reason != Reason.ALREADY_EXISTS:
                raise


def _facts(node: Node) -> object:
    serving = node.metadata.labels.get(SERVING)
    return serving, proxy_listens(node), proxy_problem(node), node.serving_ips, node.status.declared_features
