"""Serves the Gateway API once its definitions are installed. Writes the class, statuses and the routing table."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Iterable
from typing import Any, TypeVar

import msgspec

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.cloud import PROXY_SERVICE
from kybern.api.types import acme
from kybern.api.types.base import Object
from kybern.api.types.gateways import (
    CONTROLLER,
    ENTRY,
    GROUP,
    TABLE,
    Gateway,
    GatewayClass,
    HttpRoute,
    ReferenceGrant,
    Reported,
    RoutingTable,
)
from kybern.api.types.ingresses import AUTOSTART, OWN_CLASS, PORT_LABELS, proxy_listens, proxy_ports
from kybern.client import kinds
from kybern.client.controller import CACHE_WAIT, Controller, ControllerContext
from kybern.client.interface import PatchType
from kybern.client.kinds import Kind
from kybern.key import Key
from kybern.tls_secrets import key_pair_pem
from master.controllers.network.gateways.routing_table import Facts, key_of, resolve
from master.controllers.network.proxy_service import front_of
from master.controllers.util.served_resources import resources_of

T = TypeVar("T", bound=Object)

_VIEWS: dict[str, type[Object]] = {
    "gatewayclasses": GatewayClass,
    "gateways": Gateway,
    "httproutes": HttpRoute,
    "referencegrants": ReferenceGrant,
}
_BATCH = 0.1


class GatewayController(Controller):
    """There is one key: all Gateways share the nodes' proxies, so they are resolved together."""

    name = "gateway-controller"
    workers = 1

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._kinds: dict[type[Object], Kind[Any]] = {}
        # For each referenced Secret: the revision checked and any problem found.
        self._checked: dict[Key, tuple[int, str]] = {}
        self._definitions = self.watch(
            kinds.CUSTOM_RESOURCE_DEFINITIONS,
            lambda d: [TABLE] if d.spec.group == GROUP or d.key == acme.CERT_MANAGER else [],
        )
        self._nodes = self.watch(
            kinds.NODES,
            self._if_installed,
            facts=lambda n: (n.metadata.labels, proxy_listens(n), n.visitor_ips, n.status.declared_features),
            delay=_BATCH,
        )
        self._services = self.watch(
            kinds.SERVICES, self._if_installed, facts=lambda s: (s.spec, front_of(s)), delay=_BATCH
        )
        self._namespaces = self.watch(kinds.NAMESPACES, self._if_installed, delay=_BATCH)
        self._secrets = self.watch(Kind(resources.SECRETS, Object), lambda s: [TABLE] if s.key in self._checked else [])
        self._maps = self.watch(Kind(resources.CONFIG_MAPS, Object), lambda m: [TABLE] if m.key == TABLE else [])
        self.watch(
            self._maps.kind, lambda m: self._if_installed(m) if m.key == acme.TABLE else [], facts=lambda _: None
        )

    def _if_installed(self, _: Object) -> list[Key]:
        return [TABLE] if self._kinds else []

    async def reconcile(self, key: Key) -> float | None:
        """Publish the routing table, then update the statuses."""
        if not await self._follow():
            return CACHE_WAIT
        classes = {c.name: c for c in self._all(GatewayClass) if c.spec.controller_name == CONTROLLER}
        gateways = [g for g in self._all(Gateway) if g.spec.gateway_class_name in classes]
        secrets, proxies = await self._certificates(gateways), self._proxies()
        labels = {n.name: n.metadata.labels for n in self._namespaces.all()}
        grants, automatic = self._all(ReferenceGrant), self._automatic(gateways)
        facts = Facts(self.clock.now(), grants, labels, self._services.get, secrets, proxies, automatic)
        table, statuses = await resolve(classes.values(), gateways, self._all(HttpRoute), facts)
        await self._publish(table if gateways else None)
        able = proxies or any(AUTOSTART in node.status.declared_features for node in self._nodes.all())
        if able and GatewayClass in self._kinds and all(c.name != OWN_CLASS for c in self._all(GatewayClass)):
            own = {"metadata": {"name": OWN_CLASS}, "spec": {"controllerName": CONTROLLER}}
            await self.client.create(self._kinds[GatewayClass].resource, own)
        await self._report(statuses)
        return None

    async def _follow(self) -> bool:
        """Watch the kinds that are defined; returns whether all their objects are known."""
        for plural, view in _VIEWS.items():
            definition = self._definitions.get(Key("", f"{plural}.{GROUP}"))
            served = resources_of(definition) if definition is not None and not definition.deleting else []
            if view in self._kinds and self._kinds[view].resource not in served:
                self.context.informers.drop(self._kinds.pop(view))
            if served and view not in self._kinds:
                self._kinds[view] = Kind(served[0], view)
                informer = self.context.informers.of(self._kinds[view])
                self._endings.append(informer.on_change(lambda old, new: self.queue.add_after(TABLE, _BATCH)))
        try:
            async with asyncio.timeout(CACHE_WAIT):
                for kind in self._kinds.values():
                    await self.context.informers.of(kind).synced()
        except TimeoutError:
            return False
        return True

    def _all(self, view: type[T]) -> list[T]:
        return list(self.context.informers.of(self._kinds[view]).all()) if view in self._kinds else []

    def _automatic(self, gateways: Iterable[Gateway]) -> set[Key]:
        if self._maps.get(acme.TABLE) is None:
            return set()
        installed = self._definitions.get(acme.CERT_MANAGER) is not None
        return {g.key for g in gateways if acme.wants_certificates(g.metadata.annotations, cert_manager=installed)}

    def _proxies(self) -> dict[tuple[str, int], list[str]]:
        addresses: dict[tuple[str, int], list[str]] = defaultdict(list)
        front = [entry.ip or entry.hostname for entry in front_of(self._services.get(PROXY_SERVICE))]
        # Agents that report no ports predate Gateway support.
        for node in (n for n in self._nodes.all() if PORT_LABELS["HTTP"] in n.metadata.labels):
            for door in proxy_ports(node).items():
                addresses[door] += (front or node.visitor_ips) if proxy_listens(node) else ()
        return dict(addresses)

    async def _certificates(self, gateways: Iterable[Gateway]) -> dict[Key, str]:
        secret_keys = {
            key_of(ref, g) for g in gateways for listener in g.spec.listeners for ref in listener.tls.certificate_refs
        }
        self._checked = {key: self._checked.get(key, (0, "")) for key in secret_keys}
        present = [secret for secret in map(self._secrets.get, secret_keys) if secret is not None]
        for secret in (s for s in present if s.revision != self._checked[s.key][0]):
            problem = ""
            try:
                key_pair_pem(
                    kinds.SECRETS.read(await self.client.get(resources.SECRETS, secret.name, secret.namespace))
                )
            except StatusError as error:
                if error.reason != Reason.NOT_FOUND:
                    raise
                problem = f"Secret {secret.key} does not exist"
            except ValueError as error:
                problem = str(error)
            self._checked[secret.key] = (secret.revision, problem)
        return {secret.key: self._checked[secret.key][1] for secret in present}

    async def _publish(self, table: RoutingTable | None) -> None:
        """Even an empty table has the nodes start their proxies, without which no listener is valid."""
        maps = resources.CONFIG_MAPS
        if table is not None:
            # Applying what is stored already writes nothing.
            data = {ENTRY: msgspec.json.encode(table).decode()}
            document = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": TABLE.name}, "data": data}
            await self.client.patch(maps, TABLE.name, document, TABLE.namespace, type=PatchType.APPLY, force=True)
        elif self._maps.get(TABLE) is not None:
            await self.client.delete(maps, TABLE.name, TABLE.namespace)

    async def _report(self, statuses: Iterable[tuple[Reported, dict[str, Any]]]) -> None:
        """One status that is refused does not hold up the others."""
        refusals = []
        for owner, status in statuses:
            if owner.status | status == owner.status:
                continue
            # Other controllers write into the same list of parents.
            patch = {"metadata": {"resourceVersion": owner.metadata.resource_version}, "status": status}
            resource = self._kinds[type(owner)].resource
            try:
                await self.client.patch(resource, owner.name, patch, owner.namespace, subresource="status")
            except StatusError as error:
                if error.reason != Reason.NOT_FOUND:
                    refusals.append(error)
        if refusals:
            raise refusals[0]
