"""Reads objects with a user's rights, and notes what that user may not see."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeVar

from kybern.api import offload, resources
from kybern.api.errors import Reason, StatusError
from kybern.api.resources import Resource
from kybern.api.types import ConfigMap, Object, decode
from kybern.struct import replace
from master.apiserver.local_client import LocalClient
from master.interface import Handlers, User

T = TypeVar("T", bound=Object)


class Reader:
    """Reads for one request. Methods raise StatusError."""

    def __init__(self, handlers: Handlers, user: User) -> None:
        self.user = user
        # The plurals of the kinds, and the names of the ConfigMaps, that were refused.
        self.unseen: list[str] = []
        self.client = LocalClient(handlers, user)

    async def all(self, resource: Resource, view: type[T], namespace: str = "", fields: str = "") -> list[T]:
        """The objects of a kind."""
        items = (await self.client.list(resource, namespace, fields=fields)).items
        return await offload.run(lambda: [replace(decode(i, view), kind=resource.kind) for i in items], documents=items)

    async def visible(self, resource: Resource | None, view: type[T], namespace: str = "") -> list[T]:
        """As `all`, but empty if the kind is not served or the user may not list it."""
        if resource is None:
            return []
        try:
            return await self.all(resource, view, namespace)
        except StatusError as error:
            if error.reason != Reason.FORBIDDEN:
                raise
            self.unseen.append(resource.plural)
            return []

    async def record(self, name: str) -> Mapping[str, str]:
        """The data of a ConfigMap in kube-system; empty if there is none or the user may not read it."""
        try:
            return decode(await self.client.get(resources.CONFIG_MAPS, name, "kube-system"), ConfigMap).data
        except StatusError as error:
            if error.reason == Reason.FORBIDDEN:
                self.unseen.append(name)
            elif error.reason != Reason.NOT_FOUND:
                raise
            return {}
