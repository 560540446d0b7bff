"""ResourceQuotas: what a namespace may hold. A write that adds something is charged before it is stored.

Charging is a compare-and-swap on the quota's status, so concurrent masters cannot exceed the limit. If the write then
fails, the quota controller refunds the charge.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from decimal import Decimal
from typing import Any
from weakref import WeakValueDictionary

from kybern.api import errors, quantity, resources
from kybern.api.helpers.pods.pod_totals import format_amount
from kybern.api.kinds.core.limits import RESOURCE_QUOTAS
from kybern.api.metadata import encode
from kybern.api.quota_usage import Usage, matches_scopes, missing_requirements, usage_of
from master.admission import heartbeats
from master.admission.attributes import AdmissionRequest, Operation
from master.auth.users import CONTROLLERS
from master.storage.entry import Entry
from master.storage.lookup import Lookup
from master.storage.store import Change, Storage

_MAX_ATTEMPTS = 10


class ResourceQuotaAdmission:
    """Charges creates, and updates that ask for more."""

    def __init__(self, lookup: Lookup, storage: Storage) -> None:
        self._lookup = lookup
        self._storage = storage
        # By quota. Without taking turns, most of a burst of creates would lose the compare-and-swap every time.
        self._locks: WeakValueDictionary[bytes, asyncio.Lock] = WeakValueDictionary()

    async def admit(self, request: AdmissionRequest) -> None:
        """Charge every quota of the namespace that counts the object.

        Raises:
            StatusError: 403 when one would be exceeded.
        """
        if request.verb is Operation.DELETE or request.subresource not in ("", "resize") or request.document is None:
            return
        if not request.namespace or heartbeats.is_system_lease(request):
            return
        # A controller tries a pod out to learn where the namespace's pods may run, which a full quota must not hide.
        if request.dry_run and request.user.name == CONTROLLERS.name:
            return
        quotas = list(self._lookup.complete(RESOURCE_QUOTAS, request.namespace))
        if not quotas:
            return
        usage = usage_of(request.resource, request.document)
        before = usage_of(request.resource, request.old) if request.old is not None else {}
        for entry in quotas:
            spec = entry.document().get("spec") or {}
            if not matches_scopes(spec, request.resource, request.document):
                continue
            # An update that brings the object into the quota's scope adds all of it.
            counted = before if request.old and matches_scopes(spec, request.resource, request.old) else {}
            delta = {k: more for k, v in usage.items() if (more := v - counted.get(k, Decimal(0))) > 0}
            hard = spec.get("hard") or {}
            _check_required_resources(request, entry.name, hard)
            if delta.keys() & hard.keys():
                async with self._locks.setdefault(entry.key, asyncio.Lock()):
                    await self._charge(request, entry, delta)

    async def _charge(self, request: AdmissionRequest, entry: Entry, delta: Usage) -> None:
        current = self._lookup.cached(RESOURCE_QUOTAS, entry.namespace, entry.name)
        for _ in range(_MAX_ATTEMPTS):
            if current is None:
                return
            quota = current.document()
            spec = quota.get("spec") or {}
            hard = spec.get("hard") or {}
            requested = {k: v for k, v in delta.items() if k in hard}
            if not requested:
                return
            status = quota.setdefault("status", {})
            used: dict[str, Any] = dict(status.get("used") or {})
            _check(request, quota["metadata"]["name"], hard, used, requested)
            if request.dry_run:
                return
            for name, amount in requested.items():
                used[name] = format_amount(quantity.of(used.get(name)) + amount, hard[name])
            status["used"], status["hard"] = used, hard
            outcome = await self._storage.commit(Change(current.key, current.revision, encode(quota)))
            if outcome.done:
                return
            current = await self._lookup.fresh(RESOURCE_QUOTAS, request.namespace, current.name)
        raise errors.conflict("resourcequotas", "", entry.name, "too many concurrent updates")


def _check_required_resources(request: AdmissionRequest, name: str, hard: Mapping[str, Any]) -> None:
    new_pod = request.resource == resources.PODS and request.verb is Operation.CREATE
    if new_pod and (missing := missing_requirements(hard, (request.document or {}).get("spec") or {})):
        listed = "; ".join(f"{key} for: {','.join(containers)}" for key, containers in missing.items())
        raise errors.forbidden("pods", "", request.name, f"failed quota: {name}: must specify {listed}")


def _check(
    request: AdmissionRequest, name: str, hard: Mapping[str, Any], used: Mapping[str, Any], requested: Usage
) -> None:
    over = [k for k, v in requested.items() if quantity.of(used.get(k)) + v > quantity.of(hard[k])]
    if not over:
        return
    over.sort()
    parts = (
        ",".join(f"{k}={format_amount(requested[k], hard[k])}" for k in over),
        ",".join(f"{k}={used.get(k, 0)}" for k in over),
        ",".join(f"{k}={hard[k]}" for k in over),
    )
    text = f"exceeded quota: {name}, requested: {parts[0]}, used: {parts[1]}, limited: {parts[2]}"
    raise errors.forbidden(request.resource.plural, request.resource.group, request.name, text)
