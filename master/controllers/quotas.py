"""Computes quota usage. Writes ResourceQuotas' status.

Admission charges for new objects; this releases deleted ones and counts those that predate the quota.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from datetime import datetime
from decimal import Decimal
from typing import Any

import msgspec

from kybern.api import quantity, resources
from kybern.api.kinds.core_limits import RESOURCE_QUOTAS
from kybern.api.resources import Registry, Resource
from kybern.api.types import Object
from kybern.api.usage import Usage, counted, shown, usage_of
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.kinds import Kind
from kybern.clock import seconds_until
from kybern.key import Key
from master.controllers import indices, served

Document = dict[str, Any]

# Custom resources, and changes to objects other than pods, are not watched; they are counted again this often.
_AGAIN = 30.0
# Admission charges before it stores. A charge is given back only if its object is still missing this much later.
_IN_FLIGHT = 0.5
# Seconds for which changes are gathered.
_GATHER = 0.2


class Quota(Object):
    """A ResourceQuota; its parts stay JSON."""

    spec: dict[str, Any] = {}
    status: dict[str, Any] = {}


def resources_in(hard: Mapping[str, Any], known: Iterable[Resource]) -> list[Resource]:
    """The kinds whose objects a quota counts."""
    by_name = {r.qualified: r for r in known if r.namespaced}
    names = {_counted_as(name) for name in hard}
    return [by_name[n] for n in sorted(names) if n in by_name]


def _counted_as(name: str) -> str:
    if name.startswith("count/"):
        return name.removeprefix("count/")
    if name == "requests.storage" or "storageclass.storage.k8s.io" in name:
        return "persistentvolumeclaims"
    if name.startswith("services."):
        return "services"
    known = ("configmaps", "persistentvolumeclaims", "replicationcontrollers", "resourcequotas", "secrets", "services")
    return name if name in known else "pods"


class QuotaController(Controller):
    """Reconciles one ResourceQuota per key."""

    name = "resourcequota-controller"

    def __init__(self, context: ControllerContext, registry: Registry) -> None:
        super().__init__(context)
        self._registry = registry
        self._quotas = self.watch(Kind(RESOURCE_QUOTAS, Quota), facts=lambda q: (q.spec, q.status))
        indices.by_namespace(self._quotas)
        self._definitions = self.read(kinds.CUSTOM_RESOURCE_DEFINITIONS)
        self.watch(
            kinds.PODS, self._beside, facts=lambda p: (p.finished, p.deleting, p.metadata.generation), delay=_GATHER
        )
        for resource in (r for r in registry.stored() if r.namespaced and r not in (resources.PODS, resources.EVENTS)):
            # The garbage collector keeps these caches anyway.
            self.watch(Kind(resource, Object), self._beside, facts=lambda o: o.uid, delay=_GATHER)

    def _beside(self, changed: Object) -> Iterable[Key]:
        return [q.key for q in indices.in_namespace(self._quotas, changed.namespace)]

    async def reconcile(self, key: Key) -> float | None:
        """Recount usage and update the status if it differs."""
        quota = self._quotas.get(key)
        if quota is None or quota.deleting:
            return None
        hard = quota.spec.get("hard") or {}
        used, again = await self._count(quota)
        if any(used.get(name, 0) < quantity.of(said) for name, said in (quota.status.get("used") or {}).items()):
            await asyncio.sleep(_IN_FLIGHT)
            used, again = await self._count(quota)
        texts = {name: shown(amount, hard[name]) for name, amount in used.items()}
        if (quota.status.get("hard") or {}, quota.status.get("used") or {}) != (hard, texts):
            # Use the observed version, so as not to overwrite newer charges from admission.
            meta = {"uid": quota.uid, "resourceVersion": quota.metadata.resource_version}
            gone = dict.fromkeys((quota.status.get("used") or {}).keys() - texts.keys())
            status = {"hard": {**gone, **hard}, "used": {**gone, **texts}}
            patch = {"metadata": meta, "status": status}
            await self.client.patch(RESOURCE_QUOTAS, quota.name, patch, quota.namespace, subresource="status")
        return again

    async def _count(self, quota: Quota) -> tuple[Usage, float | None]:
        """What is in use, and the seconds after which that may have changed unnoticed."""
        hard = quota.spec.get("hard") or {}
        custom = [r for d in self._definitions.all() for r in served.resources_of(d)[:1]]
        used: Usage = dict.fromkeys(hard, Decimal(0))
        waits = []
        for resource in resources_in(hard, (*self._registry.stored(), *custom)):
            if resource != resources.PODS:
                waits.append(_AGAIN)
            for item in (await self.client.list(resource, quota.namespace)).items:
                document: Document = msgspec.json.decode(item)
                if resource == resources.PODS and (deadline := document["metadata"].get("deletionTimestamp")):
                    # Past its grace period it counts as ended, or a lost node's pods could not be replaced.
                    if (left := seconds_until(datetime.fromisoformat(deadline), self.clock)) > 0:
                        waits.append(left)
                    else:
                        document["status"] = {"phase": "Failed"}
                if counted(quota.spec, resource, document):
                    used |= {k: used[k] + amount for k, amount in usage_of(resource, document).items() if k in used}
        return used, min(waits, default=None)
