"""Quotas on a served cluster, and what they have counted."""

from __future__ import annotations

from typing import Any

from kybern.api.kinds.core.limits import RESOURCE_QUOTAS
from tests.integration.control.served import ServedWorld
from tests.unit.master.cluster import NAMESPACE


def used(world: ServedWorld, quota: str = "q") -> dict[str, str]:
    document = world.client.read(RESOURCE_QUOTAS, quota, NAMESPACE) or {}
    return dict((document.get("status") or {}).get("used") or {})


async def limit(world: ServedWorld, name: str, hard: dict[str, str], *scopes: str) -> None:
    spec: dict[str, Any] = {"hard": hard, **({"scopes": list(scopes)} if scopes else {})}
    await world.client.create(RESOURCE_QUOTAS, {"metadata": {"name": name}, "spec": spec}, NAMESPACE)
    await world.until(lambda: set(used(world, name)) == set(hard))
