"""Follows a table that the masters keep in a ConfigMap, and keeps the last good one on disk."""

from __future__ import annotations

import asyncio
import logging
from typing import Generic, TypeVar

import msgspec

from kybern import reasons
from kybern.api.types.base import View
from kybern.api.types.ingresses import REPORT_INTERVAL
from kybern.client import kinds
from kybern.client.informer import Informer
from kybern.client.interface import Client
from kybern.findings import Next, Ref
from kybern.formatting import kubectl
from kybern.key import Key
from kybern.problems import problems
from node.findings import warning
from node.proxy.ingress.haproxy.files import ConfigDirectory

log = logging.getLogger(__name__)

T = TypeVar("T", bound=View)


class FollowedTable(Generic[T]):
    """The caller runs `informer`. `file` is the name of the copy on disk."""

    def __init__(self, client: Client, key: Key, entry: str, view: type[T], folder: ConfigDirectory, file: str) -> None:
        self.informer = Informer(client, kinds.CONFIG_MAPS, namespace=key.namespace, fields=f"metadata.name={key.name}")
        self._key = key
        self._entry = entry
        self._view = view
        self._folder = folder
        self._file = file

    async def read(self) -> T:
        """The table; the last good one while it cannot be read."""
        if self.informer.has_synced:
            about = Ref("ConfigMap", self._key.name, self._key.namespace)
            stored = self.informer.get(self._key)
            text = "{}" if stored is None else stored.data.get(self._entry, "")
            try:
                table = await asyncio.to_thread(self._decode, text)
            except msgspec.DecodeError as error:
                log.warning("ConfigMap %s cannot be read, so its last good version is served: %s", self._key, error)
                cause = f"Proxies serve an older version of ConfigMap {self._key}, which they cannot read: {error}."
                step = Next(
                    "Have the masters write it anew", kubectl(about.namespace, "delete", "configmap", about.name)
                )
                problems().report(warning(reasons.PROXY_TABLE_UNREADABLE, cause, step, about), ttl=REPORT_INTERVAL)
            else:
                problems().resolve(reasons.PROXY_TABLE_UNREADABLE, about)
                await asyncio.to_thread(self._folder.save_table, self._file, text)
                return table
        try:
            return self._decode(await asyncio.to_thread(self._folder.saved_table, self._file))
        except msgspec.DecodeError:
            return self._view()

    def _decode(self, text: str) -> T:
        return msgspec.json.decode(text, type=self._view)
