"""Deletes what extension servers store in a namespace that is being deleted."""

from __future__ import annotations

from collections.abc import Sequence
from urllib.parse import quote

import msgspec

from kybern.api.errors import StatusError, unavailable
from kybern.api.resources import Resource
from kybern.api.types import Object
from master.auth.users import CONTROLLERS
from master.rest.aggregation.availability import AvailabilityController


class _List(msgspec.Struct):
    items: list[Object] | None = None


async def sweep(
    extensions: AvailabilityController, namespace: str
) -> tuple[dict[Resource, Sequence[Object]], list[StatusError]]:
    """Delete the namespace's objects; the result is what is still there, and what failed."""
    left: dict[Resource, Sequence[Object]] = {}
    failures = []
    for extension in extensions.all():
        if not extension.available:
            # A server in this very namespace is deleted with it, and would be awaited forever.
            if extension.may_store and extension.service[0] != namespace:
                failures.append(unavailable(f"APIService {extension.name} does not answer: {extension.state[1]}"))
            continue
        for resource in extension.stored:
            try:
                left[resource] = await _empty(extensions, resource, namespace)
            except (StatusError, msgspec.MsgspecError) as error:
                failures.append(unavailable(f"{resource}: {error}"))
    return left, failures


async def _empty(extensions: AvailabilityController, resource: Resource, namespace: str) -> list[Object]:
    path = f"/apis/{resource.api_version}/namespaces/{namespace}/{quote(resource.plural)}"

    async def listed() -> list[Object]:
        return msgspec.json.decode(await extensions.get(CONTROLLERS, path), type=_List).items or []

    objects = await listed()
    for item in objects:
        if not item.deleting:
            await extensions.delete(CONTROLLERS, f"{path}/{quote(item.name, safe='')}")
    return objects and await listed()
