"""Object lookups for admission and authorization: from the cache, falling back to the store.

The cache may lag behind another API server's writes. Before rejecting a request because of a cached object, read it
again with `fresh`.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache

from kybern.api import resources
from kybern.api.resources import Resource
from kybern.api.selectors import Selector
from master.storage.cache.cacher import Cacher
from master.storage.cache.resource import Listener
from master.storage.cache.selection import Selection, select
from master.storage.entry import Entry
from master.storage.store import Storage


class Lookup:
    """Reads objects for the API server itself, without authorization."""

    def __init__(self, cacher: Cacher, storage: Storage) -> None:
        self._cacher = cacher
        self._storage = storage

    @property
    def ready(self) -> bool:
        """Whether the cache has been filled."""
        return self._cacher.ready

    async def get(self, resource: Resource, namespace: str, name: str) -> Entry | None:
        """An object, perhaps a little old."""
        return self.cached(resource, namespace, name) or await self.fresh(resource, namespace, name)

    async def fresh(self, resource: Resource, namespace: str, name: str) -> Entry | None:
        """An object as of now."""
        return await self._storage.read(resource, namespace, name)

    async def catch_up(self) -> None:
        """Wait until the cache holds everything that was stored before this call."""
        await self._cacher.fresh()

    async def revision(self) -> int:
        """The store's revision as of now."""
        await self.catch_up()
        return self._cacher.revision

    def cached(self, resource: Resource, namespace: str, name: str) -> Entry | None:
        """An object as the cache has it."""
        return self._cacher.of(resource).get(namespace, name) if self._cacher.ready else None

    def follow(self, resource: Resource, listener: Listener) -> None:
        """Subscribe to every change to a resource's objects, starting with the existing ones."""
        self._cacher.follow(resource, listener)

    def pods_of_node(self, node: str) -> Iterable[Entry]:
        """The pods that the cache knows on a node."""
        return self._cacher.of(resources.PODS).at_index(node) if self._cacher.ready else ()

    def complete(self, resource: Resource, namespace: str = "") -> Iterable[Entry]:
        """As `all`, for guards, which must not overlook an object.

        Raises:
            StatusError: the cache is not filled, or one of the objects cannot be read.
        """
        self._cacher.of(resource).check(namespace)
        return self.all(resource, namespace)

    def custom_resources(self) -> list[Resource]:
        """The resources that CustomResourceDefinitions define, each in one version."""
        return [cache.resource for cache in self._cacher.caches if cache.resource.defined_by]

    def labelled(self, resource: Resource, namespace: str, labels: Selector) -> Iterable[Entry]:
        """Those objects of a namespace that may have some labels, going by the index; the caller checks each."""
        return self._cacher.of(resource).candidates(Selection(resource, namespace, labels))

    def all(self, resource: Resource, namespace: str = "") -> Iterable[Entry]:
        """What the cache knows of a resource, in the order of the keys; all namespaces when none is named."""
        if not self._cacher.ready:
            return ()
        cache = self._cacher.of(resource)
        # Every write asks for webhooks, policies, limits and quotas, of which there are mostly none.
        return cache.select(_everything(resource, namespace)) if cache.entries else ()


@lru_cache(maxsize=4096)
def _everything(resource: Resource, namespace: str) -> Selection:
    return select(resource, namespace, "", "")
