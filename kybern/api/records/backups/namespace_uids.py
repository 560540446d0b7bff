"""Decides which namespace owns a backup, a trash entry or a volume. Pure.

A deleted namespace's name can be given to another tenant, who must not get the old data. So the UID decides.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from kybern.api.types import Object

# An annotation on a Namespace: the comma-separated UIDs of earlier namespaces of its name whose data it owns too.
EARLIER_UIDS = "kybern.io/earlier-uids"
# An annotation on a volume of a built-in class: the UID of its claim's namespace. It is recorded in advance, because
# the namespace may no longer exist when the volume is deleted.
NAMESPACE_UID = "kybern.io/namespace-uid"
# The tag of a backup that holds the UID of its namespace.
TAG = "namespace-uid"


def lineage(uid: str, annotations: Mapping[str, str]) -> frozenset[str]:
    """Return the UIDs whose data a namespace owns: its own UID, and those in its `EARLIER_UIDS` annotation."""
    return frozenset({uid, *map(str.strip, annotations.get(EARLIER_UIDS, "").split(","))} - {""})


def lineage_of(namespace: Object) -> frozenset[str]:
    """Return the `lineage` of a Namespace object."""
    return lineage(namespace.uid, namespace.metadata.annotations)


def belongs(uid: str, uids: Collection[str] | None) -> bool:
    """Return whether data that records this namespace UID belongs to the namespace with the lineage `uids`.

    If `uids` is None, any data belongs to it.

    Stored (0.3.0): its data has no UID, and belongs to whichever namespace has the name.
    """
    return not uid or uids is None or uid in uids
