"""Lets kubectl move between client-side and server-side apply without conflicts with itself.

Client-side apply keeps what it applied in an annotation, and is recorded as another manager.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from kybern.api.managed_fields import merging, sets
from kybern.api.managed_fields.comparing import compare, fields_of
from kybern.api.managed_fields.sets import Fields
from kybern.api.pruning import conform
from kybern.api.schema import Schema

MANAGER = "kubectl"
ANNOTATION = "kubectl.kubernetes.io/last-applied-configuration"
_MOST_BYTES = 256 * 1024


def _annotations(document: Mapping[str, Any]) -> dict[str, str]:
    return (document.get("metadata") or {}).get("annotations") or {}


def inherited(schema: Schema, live: dict[str, Any]) -> Fields:
    """The fields that still have the value that client-side apply gave them."""
    try:
        last = msgspec.json.decode(_annotations(live).get(ANNOTATION, ""), type=dict)
        if last.get("apiVersion") != live.get("apiVersion") or conform(schema, last, partial=True).causes:
            return {}
        merging.check(schema, last)
    except (msgspec.DecodeError, RecursionError, merging.NotMergeableError):
        return {}
    since = compare(schema, last, live, frozenset())
    return sets.without_subtrees(sets.difference(fields_of(schema, last), since.changed), since.removed)


def record(result: dict[str, Any], applied: Mapping[str, Any]) -> None:
    """Bring the annotation up to date where there is one, in place; it goes when it would be too large."""
    annotations = _annotations(result)
    if not annotations.get(ANNOTATION):
        return
    others = {key: value for key, value in _annotations(applied).items() if key != ANNOTATION}
    plain = {**applied, "metadata": {**(applied.get("metadata") or {}), "annotations": others}}
    annotations[ANNOTATION] = msgspec.json.encode(plain, order="sorted").decode() + "\n"
    if sum(len(key) + len(value.encode()) for key, value in annotations.items()) > _MOST_BYTES:
        del annotations[ANNOTATION]
