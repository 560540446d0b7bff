"""The two fields that clients select pods by all the time. Each is read once per version of a pod, and indexed."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from functools import lru_cache

import msgspec

from kybern.api.field_selectors import selectable
from kybern.api.resources import PODS
from kybern.api.selectors import Selector
from master.storage.entry import Entry

NODE_NAME = "spec.nodeName"
PHASE = "status.phase"
PATHS = frozenset({NODE_NAME, PHASE})


class _Spec(msgspec.Struct, rename="camel"):
    node_name: str = ""


class _Status(msgspec.Struct):
    phase: str = ""


class _Pod(msgspec.Struct):
    spec: _Spec = msgspec.field(default_factory=_Spec)
    status: _Status = msgspec.field(default_factory=_Status)


_decode = msgspec.json.Decoder(_Pod).decode


# A node's pods share a few mappings. This is enough for 5,000 nodes.
@lru_cache(maxsize=16_384)
def _shared(node_name: str, phase: str) -> Mapping[str, str]:
    return {NODE_NAME: sys.intern(node_name), PHASE: sys.intern(phase)}


def of(entry: Entry) -> Mapping[str, str]:
    """A pod's values under `PATHS`."""
    if entry.indexed_fields is None:
        try:
            pod = _decode(entry.raw)
            entry.indexed_fields = _shared(pod.spec.node_name, pod.status.phase)
        except msgspec.ValidationError:
            fields = selectable(PODS, entry.document())
            entry.indexed_fields = {path: fields[path] for path in PATHS}
    return entry.indexed_fields


class PhaseIndex:
    """The keys of all namespaces' pods by phase."""

    def __init__(self) -> None:
        self._keys: dict[str, set[bytes]] = {}

    def update(self, key: bytes, old: Entry | None, new: Entry | None) -> None:
        """A pod has changed; None is one that does not exist."""
        before, after = (None if entry is None else of(entry)[PHASE] for entry in (old, new))
        if before == after:
            return
        if before is not None:
            self._keys[before].discard(key)
        if after is not None:
            self._keys.setdefault(after, set()).add(key)

    def candidates(self, fields: Selector, limit: int) -> set[bytes] | None:
        """The keys that may match; None if the selector does not narrow them down to `limit` or fewer."""
        by_phase = Selector(tuple(requirement for requirement in fields.requirements if requirement.key == PHASE))
        if by_phase.empty:
            return None
        groups = [keys for phase, keys in self._keys.items() if by_phase.matches({PHASE: phase})]
        return set().union(*groups) if sum(map(len, groups)) <= limit else None
