"""Server-side apply among managers that use different versions of a kind, in which a field may have different names.

A manager's fields mean something only in its own version, so the object is converted and examined there.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from kybern.api import offload
from kybern.api.kind import Version
from kybern.api.managed_fields import entries, fieldset, merge
from kybern.api.managed_fields.apply import ALWAYS_KEPT, AcrossVersions, configuration_of
from kybern.api.managed_fields.compare import compare, fields_of
from kybern.api.managed_fields.entries import APPLY, Entry, Manager
from kybern.api.managed_fields.fieldset import Fields
from kybern.api.managed_fields.update import ignored_fields
from kybern.api.metadata import copy_json
from kybern.api.schema import Schema
from kybern.document import Document


async def across_versions(
    versions: Mapping[str, Version],
    live: Document,
    applied: Document,
    *,
    manager: str,
    api_version: str,
    subresource: str,
    status_isolated: bool,
) -> AcrossVersions | None:
    """What `apply` needs to know, given the same arguments; None if no manager uses another one of the `versions`.

    Raises:
        StatusError: 400 when the configuration cannot be applied; 500 when a conversion fails.
    """
    managed: list[Entry] = live["metadata"].get("managedFields") or []

    def version_of(entry: Entry) -> str:
        # Nothing can be converted to a version that has been removed.
        return str(entry["apiVersion"]) if entry.get("apiVersion") in versions else api_version

    if not versions or not entries.valid(managed) or all(version_of(e) == api_version for e in managed):
        return None
    schema, ignored = versions[api_version].schema, ignored_fields(subresource, status_isolated=status_isolated)
    configuration = await offload.run(partial(configuration_of, schema, applied, ignored))
    result: Document = await offload.run(partial(merge.merge, schema, live, configuration))
    last = next((e for e in managed if entries.manager_of(e) == Manager(manager, APPLY, "", subresource)), None)
    owned = {api_version: await offload.run(partial(fields_of, schema, configuration))}
    for entry in managed:
        if entry is not last:
            name = version_of(entry)
            owned[name] = fieldset.union(owned.get(name, {}), entry.get("fieldsV1") or {})
    if last is not None:
        result = await _pruned(versions, result, version_of(last), last.get("fieldsV1") or {}, owned)
    compared = {}
    for name in owned.keys() - {api_version}:
        version = versions[name]
        before = await version.convert(live)
        after = before if result == live else await version.convert(result)
        compared[name] = await offload.run(partial(compare, version.schema, before, after, ignored))
    return AcrossVersions(result, compared)


async def _pruned(
    versions: Mapping[str, Version], merged: Document, applied_in: str, fields: Fields, owned: Mapping[str, Fields]
) -> Document:
    """`merged` without those of the `fields` that nobody owns in any version. The first of `owned` is its version."""
    version = versions[applied_in]
    whole = await version.convert(merged)
    pruned = await offload.run(partial(_without, version.schema, whole, fields, owned.get(applied_in, {})))
    if pruned == whole:
        return merged
    # Each version puts back what its managers own. That of `merged` comes last, and is the version of the result.
    for name in reversed(list(owned)):
        version = versions[name]
        whole, pruned = await version.convert(merged), await version.convert(pruned)
        pruned = await offload.run(partial(_restored, version.schema, whole, pruned, owned[name]))
    return pruned


def _restored(schema: Schema, whole: Document, pruned: Document, owned: Fields) -> Document:
    """`pruned` with the `owned` fields of `whole`."""
    return _without(schema, whole, fields_of(schema, whole), fieldset.union(owned, fields_of(schema, pruned)))


def _without(schema: Schema, document: Document, fields: Fields, kept: Fields) -> Document:
    result: Document = merge.remove(schema, copy_json(document), fields, fieldset.union(kept, ALWAYS_KEPT))
    return result
