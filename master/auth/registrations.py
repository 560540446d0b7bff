"""Tells the machine that holds a Node's claim from others with the same certificate or name. Reads the watch cache."""

from __future__ import annotations

import msgspec

from kybern.api import resources
from kybern.api.helpers import node_claims
from master.storage.entry import Entry
from master.storage.lookup import Lookup


class _Annotations(msgspec.Struct, frozen=True):
    claim: str | None = msgspec.field(default=None, name=node_claims.CLAIM)


class _Metadata(msgspec.Struct):
    uid: str = ""
    annotations: _Annotations | None = None


class _Node(msgspec.Struct):
    metadata: _Metadata


# Skips all but two fields, because every heartbeat asks.
_decode = msgspec.json.Decoder(_Node).decode


def holds(lookup: Lookup, node: str, registration: str) -> bool:
    """Whether a registration speaks for a node, going by the cache. Any does while there is no Node or no claim."""
    return not registration or _matches(lookup.cached(resources.NODES, "", node), registration)


def _matches(node: Entry | None, registration: str) -> bool:
    if node is None:
        return True
    metadata = _decode(node.raw).metadata
    claim = node_claims.parse(metadata.annotations.claim if metadata.annotations else None)
    return node_claims.is_current(registration, metadata.uid, claim)
