"""The layout of keys in the store (docs/design/architecture.md): objects, claims, fences, live masters."""

from __future__ import annotations

from functools import lru_cache
from typing import NamedTuple

from kybern.api.resources import Resource
from kybern.client.interface import Fence

REGISTRY = b"/registry/"
CLAIMS = b"/kybern/claims/"
FENCES = b"/kybern/fences/"
MASTERS = b"/kybern/masters/"


class Claim(NamedTuple):
    """A value that only one object may hold. `kind`: `clusterip`, `nodeport`, `podcidr`."""

    kind: str
    value: str

    @property
    def key(self) -> bytes:
        """Its key; the value under it is the store key of the owner."""
        return CLAIMS + f"{self.kind}/{self.value}".encode()


def resource_prefix(resource: Resource) -> bytes:
    """The key prefix of a resource's objects."""
    # Custom resources of two groups may share a plural; the built-in ones do not.
    return _prefix(resource.group if resource.defined_by else "", resource.plural)


@lru_cache(maxsize=1024)
def _prefix(group: str, plural: str) -> bytes:
    return REGISTRY + (f"{group}/{plural}/" if group else f"{plural}/").encode()


def namespace_prefix(resource: Resource, namespace: str) -> bytes:
    """The key prefix of a resource's objects in a namespace, or in all if it is empty."""
    prefix = resource_prefix(resource)
    return prefix + f"{namespace}/".encode() if namespace else prefix


def object_key(resource: Resource, namespace: str, name: str) -> bytes:
    """The key of one object."""
    return namespace_prefix(resource, namespace if resource.namespaced else "") + name.encode()


def split_object_key(key: bytes, prefix: bytes, *, namespaced: bool) -> tuple[str, str] | None:
    """Namespace and name in a key below a resource's prefix; None when it is not the key of an object."""
    parts = key[len(prefix) :].decode("utf-8", "replace").split("/")
    if len(parts) != (2 if namespaced else 1):
        return None
    return (parts[0], parts[1]) if namespaced else ("", parts[0])


def fence_key(fence: Fence) -> bytes:
    """The key whose last change marks the start of the leader's term."""
    return lease_fence_key(fence.namespace, fence.name)


def lease_fence_key(namespace: str, name: str) -> bytes:
    """The key that is put whenever the holder of the Lease changes."""
    return FENCES + f"{namespace}/{name}".encode()
