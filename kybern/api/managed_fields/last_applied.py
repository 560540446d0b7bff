"""Lets kubectl move between client-side and server-side apply without conflicts with itself.

Client-side apply keeps what it applied in an annotation, and is recorded as another manager.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from kybern.api import wellknown
from kybern.api.codec.pruning import conform
from kybern.api.managed_fields import fieldset, merge
from kybern.api.managed_fields.compare import compare, fields_of
from kybern.api.managed_fields.fieldset import Fields
from kybern.api.schema import Schema

MANAGER = "kubectl"
ANNOTATION = wellknown.ANNOTATION_LAST_APPLIED
_MAX_BYTES = 256 * 1024


def _annotations(document: Mapping[str, Any]) -> dict[str, str]:
    return (document.get("metadata") or {}).get("annotations") or {}


def inherited(schema: Schema, live: dict[str, Any]) -> Fields:
    """The fields that still have the value that client-side apply gave them."""
    try:
        last = msgspec.json.decode(_annotations(live).get(ANNOTATION, ""), type=dict)
        if last.get("apiVersion") != live.get("apiVersion") or conform(schema, last, partial=True).causes:
            return {}
        merge.check(schema, last)
    except (msgspec.DecodeError, RecursionError, merge.NotMergeableError):
        return {}
    since = compare(schema, last, live, frozenset())
    return fieldset.without_subtrees(fieldset.difference(fields_of(schema, last), since.changed), since.removed)


def record(result: dict[str, Any], applied: Mapping[str, Any]) -> None:
    """Bring the annotation up to date where there is one, in place; it goes when it would be too large."""
    annotations = _annotations(result)
    if not annotations.get(ANNOTATION):
        return
    others = {key: value for key, value in _annotations(applied).items() if key != ANNOTATION}
    configuration = {**applied, "metadata": {**(applied.get("metadata") or {}), "annotations": others}}
    annotations[ANNOTATION] = msgspec.json.encode(configuration, order="sorted").decode() + "\n"
    if sum(len(key) + len(value.encode()) for key, value in annotations.items()) > _MAX_BYTES:
        del annotations[ANNOTATION]
