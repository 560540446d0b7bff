"""Server-side apply: merges a manager's full configuration into an object."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import datetime
from itertools import islice
from typing import Any, NamedTuple

from kybern.api.codec.pruning import prune
from kybern.api.errors import Cause, CauseType, Reason, StatusError, bad_request
from kybern.api.managed_fields import entries, fieldset, last_applied, merge
from kybern.api.managed_fields.compare import Comparison, compare, fields_of
from kybern.api.managed_fields.entries import APPLY, UPDATE, Entry, Manager
from kybern.api.managed_fields.fieldset import Fields
from kybern.api.managed_fields.path_elements import format_path
from kybern.api.managed_fields.update import ignored_fields
from kybern.api.metadata import copy_json
from kybern.api.schema import Schema
from kybern.clock import rfc3339

# Owns the fields that an object had before ownership was tracked.
_BEFORE_FIRST_APPLY = "before-first-apply"
# What one refusal reports.
_MAX_CONFLICTS = 1000
_MAX_PATH_LENGTH = 2048
# The object is named in metadata, which therefore stays.
ALWAYS_KEPT: Fields = {"f:metadata": {"f:name": {}}}


class AcrossVersions(NamedTuple):
    """The merged and pruned object, and how it differs from the live one in the other versions that managers use."""

    result: dict[str, Any]
    compared: Mapping[str, Comparison]


def apply(
    schema: Schema,
    live: dict[str, Any] | None,
    applied: dict[str, Any],
    *,
    manager: str,
    api_version: str,
    subresource: str,
    force: bool,
    now: datetime,
    status_isolated: bool = True,
    default: Callable[[dict[str, Any]], object] = lambda _: None,
    across: AcrossVersions | None = None,
) -> dict[str, Any]:
    """The object after a manager has applied its configuration; the arguments are not changed.

    What the manager applied before and leaves out now is removed, unless somebody else owns it too. Setting a field
    that another manager owns to another value is a conflict; with `force` the field changes hands.

    Args:
        schema: Schema of the object.
        live: The stored object; None when there is none.
        applied: The configuration, pruned (`kybern.api.codec.pruning.conform` with `partial`); it need not be complete.
        manager: Name of the field manager.
        api_version: API version of the configuration.
        subresource: Subresource that is applied to; empty for the object itself.
        force: Whether to take over fields that others own.
        now: Time of the write.
        status_isolated: Whether the object has a `status` subresource.
        default: Fills in a document's defaults.
        across: What `versions.across_versions` has found, if managers use other versions.

    Raises:
        StatusError: 400 when the configuration sets managedFields, or has list items that cannot be told apart; 409
            when it conflicts with other managers.
    """
    ignored = ignored_fields(subresource, status_isolated=status_isolated)
    configuration = configuration_of(schema, applied, ignored)
    applier = Manager(manager, APPLY, "", subresource)
    fields = fields_of(schema, configuration)
    if live is None:
        result: dict[str, Any] = copy_json(configuration)
        prune(schema, result)
        entries.store(result, [entries.make(applier, api_version, fields, now)])
        return result
    managed = _listed(schema, live, api_version, now)
    last = next((e for e in managed if entries.manager_of(e) == applier), None)
    others = [e for e in managed if e is not last]
    result = copy_json(across.result) if across else _merged(schema, live, configuration, last, fields, others)
    prune(schema, result)
    compared = compare(schema, live, result, ignored)
    if not fields and last is None and not compared.changed and not compared.removed:
        # An empty configuration claims no fields.
        return result
    by_kubectl = manager == last_applied.MANAGER and not subresource
    inherited = last_applied.inherited(schema, live) if by_kubectl else {}
    effective = _effective(schema, live, configuration, result, compared, default)
    others = _others_after(others, effective, across.compared if across else {}, inherited, force=force)
    if by_kubectl and (compared.changed or compared.removed):
        last_applied.record(result, applied)
    entries.store(result, [*others, _own_entry(applier, api_version, fields, last, compared, now)])
    return result


def configuration_of(schema: Schema, applied: dict[str, Any], ignored: frozenset[str]) -> dict[str, Any]:
    """What is applied, without the `ignored` top-level fields.

    Raises:
        StatusError: 400 when it sets managedFields, or has list items that cannot be told apart.
    """
    if (applied.get("metadata") or {}).get("managedFields"):
        raise bad_request("metadata.managedFields must be nil")
    configuration = {k: v for k, v in applied.items() if k not in ignored}
    try:
        merge.check(schema, configuration)
    except merge.NotMergeableError as error:
        raise bad_request(f"failed to create typed patch object: {error}") from None
    return configuration


def _effective(
    schema: Schema,
    live: dict[str, Any],
    configuration: dict[str, Any],
    result: dict[str, Any],
    compared: Comparison,
    default: Callable[[dict[str, Any]], object],
) -> Comparison:
    """Without the changes that defaults undo: an atomic value, such as a fieldRef, may be applied incomplete."""
    if not compared.changed and not compared.removed:
        return compared
    complete = copy_json(result)
    default(complete)
    lasting = compare(schema, live, complete, frozenset())
    changed = fieldset.intersection(compared.changed, lasting.changed)
    if lasting.removed:
        # An applied `[]` or `false` is pruned, but it still overwrites what another manager has set.
        undefaulted = compare(schema, live, merge.merge(schema, live, configuration), frozenset()).changed
        changed = fieldset.union(changed, fieldset.intersection(undefaulted, lasting.removed))
    return Comparison(changed, compared.removed)


def _listed(schema: Schema, live: dict[str, Any], api_version: str, now: datetime) -> list[Entry]:
    present = (live.get("metadata") or {}).get("managedFields") or []
    if present:
        return list(present) if entries.valid(present) else []
    fields = compare(schema, {}, live, frozenset()).changed
    return [entries.make(Manager(_BEFORE_FIRST_APPLY, UPDATE, api_version, ""), api_version, fields, now)]


def _merged(
    schema: Schema,
    live: Mapping[str, Any],
    applied: Mapping[str, Any],
    last: Entry | None,
    fields: Fields,
    others: list[Entry],
) -> dict[str, Any]:
    """The live object with the configuration merged in, and without what the manager does not apply any more."""
    result: dict[str, Any] = merge.merge(schema, live, applied)
    if last is not None:
        owned = fieldset.union_all([fields, ALWAYS_KEPT, *(e.get("fieldsV1") or {} for e in others)])
        merge.remove(schema, result, last.get("fieldsV1") or {}, owned)
    return result


def _others_after(
    others: list[Entry], compared: Comparison, by_version: Mapping[str, Comparison], inherited: Fields, *, force: bool
) -> list[Entry]:
    """The entries of the other managers after the change; `inherited` fields change hands without a conflict.

    Raises:
        StatusError: 409 when fields of theirs are changed without `force`.
    """
    seen = [(e, by_version.get(e.get("apiVersion") or "", compared)) for e in others]
    overlaps = [(e, fieldset.intersection(e.get("fieldsV1") or {}, c.changed), c.removed) for e, c in seen]
    if not force:
        conflicts = (
            (entries.manager_of(e), format_path(path)[:_MAX_PATH_LENGTH])
            for e, common, _ in overlaps
            for path in fieldset.members(fieldset.difference(common, inherited))
        )
        if reported := list(islice(conflicts, _MAX_CONFLICTS)):
            raise conflict(reported)
    return [_without(entry, common, removed) for entry, common, removed in overlaps]


def _without(entry: Entry, transferred: Fields, removed: Fields) -> Entry:
    before = entry.get("fieldsV1") or {}
    after = fieldset.without_subtrees(fieldset.difference(before, transferred), removed)
    return entry if after is before else {**entry, "fieldsV1": after}


def _own_entry(
    applier: Manager, api_version: str, fields: Fields, last: Entry | None, compared: Comparison, now: datetime
) -> Entry:
    entry = entries.make(applier, api_version, fields, now)
    if last is not None and not compared.changed and not compared.removed:
        entry["time"] = last.get("time") or rfc3339(now)
    return entry


def conflict(conflicts: list[tuple[Manager, str]]) -> StatusError:
    """409: fields that an apply would change belong to other managers."""
    causes = [
        Cause(path, f"conflict with {manager.shown}", CauseType.FIELD_MANAGER_CONFLICT) for manager, path in conflicts
    ]
    return StatusError(409, Reason.CONFLICT, _message(conflicts), causes=tuple(causes))


def _message(conflicts: list[tuple[Manager, str]]) -> str:
    if len(conflicts) == 1:
        manager, path = conflicts[0]
        return f"Apply failed with 1 conflict: conflict with {manager.shown}: {path}"
    lines = []
    for manager in sorted({m for m, _ in conflicts}):
        lines.append(f"conflicts with {manager.shown}:")
        lines += [f"- {path}" for other, path in conflicts if other == manager]
    return f"Apply failed with {len(conflicts)} conflicts: " + "\n".join(lines)
