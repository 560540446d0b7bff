"""The caches of API objects that the backup controller reads."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from kybern.api.records.backups import namespace_uids
from kybern.api.types import Namespace, Node, Pod
from kybern.api.types.workloads import StatefulSet
from kybern.client.informer import Informer
from kybern.key import Key
from master.controllers.util import indices
from master.controllers.util.volumes import Item


@dataclass(frozen=True, slots=True)
class ClusterCaches:
    """The shared informers that backups read, with lookups between claims, volumes and pods."""

    claims: Informer[Item]
    volumes: Informer[Item]
    classes: Informer[Item]
    nodes: Informer[Node]
    pods: Informer[Pod]
    namespaces: Informer[Namespace]
    sets: Informer[StatefulSet]

    def __post_init__(self) -> None:
        indices.by_claim(self.pods)
        indices.by_namespace(self.sets)

    def lineage(self, name: str) -> frozenset[str]:
        """Return the namespace UIDs whose data the namespace with this name owns; empty if it does not exist.

        These are its own UID, and those of deleted namespaces of that name from which it was restored.
        """
        namespace = self.namespaces.get(Key("", name))
        return namespace_uids.lineage_of(namespace) if namespace is not None else frozenset()

    def claims_in(self, namespace: str) -> list[Item]:
        """Return a namespace's claims, in the order of their last change."""
        return sorted((c for c in self.claims.all() if c.namespace == namespace), key=lambda c: c.revision)

    def sets_in(self, namespace: str) -> Collection[StatefulSet]:
        """Return a namespace's StatefulSets."""
        return indices.in_namespace(self.sets, namespace)

    def volume_of(self, claim: Item) -> Item | None:
        """Return the volume that is bound to a claim, or None.

        The volume must refer back to the claim, because a tenant can write any volume's name into a claim.
        """
        volume = self.volumes.get(Key("", claim.spec.get("volumeName") or ""))
        return volume if volume is not None and (volume.spec.get("claimRef") or {}).get("uid") == claim.uid else None

    def pods_of(self, claim: Key) -> list[Pod]:
        """Return the unfinished pods that use a claim or wait for it."""
        return [pod for pod in indices.with_claim(self.pods, claim) if not pod.finished]
