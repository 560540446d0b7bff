"""Validation rules by kind, with Kubernetes' wording where it is known.

Validation comes after decoding, pruning and defaulting: types are right, unknown fields are gone, defaults are set.

There are two forms of rule, for two jobs:

- A kind names functions in its definition (`kybern.api.kinds`). They start from the whole object, so they can depend
  on its kind and on the write (create, update, status, subresource).
- `struct_rules` are tables by published struct. They see that struct alone, and apply wherever the schema of a
  built-in kind has it, without a function having to walk there.

A new rule joins the function that already checks the same field, so that a field's errors come from one place.
Otherwise it goes into the tables, unless it needs more than its struct.

`warnings` has what is accepted, but is probably a mistake.

Counterpart: the `validation` package of each group in Kubernetes' pkg/apis.
"""

from __future__ import annotations

from typing import Any

from kybern.api.errors import Cause
from kybern.api.field_errors import Causes
from kybern.api.kind import Part, Resource
from kybern.api.schema import load
from kybern.api.validation import cluster, config, metadata, selectors, status, storage, structs
from kybern.api.validation.admission import configuration
from kybern.api.validation.auth import certificates, pod_certificates, rbac, reviews
from kybern.api.validation.networking import endpoints, ingresses_policies, services
from kybern.api.validation.pod import containers, pods, subresources, updates
from kybern.api.validation.workloads import apps, autoscaling, batch

__all__ = ["validate", "validate_status"]

# Kinds import these on demand. A server must not do so in a request: it would stall, or read a newer version's files.
_PRELOADED = (
    apps, autoscaling, batch, certificates, cluster, config, configuration, containers, endpoints, ingresses_policies,
    pod_certificates, pods, rbac, reviews, selectors, services, status, storage, subresources, updates,
)  # fmt: skip


def validate(
    resource: Resource, new: dict[str, Any], old: dict[str, Any] | None, part: Part | None = None
) -> list[Cause]:
    """The validation errors of a new object (`old` is None) or of an update.

    The object must be decoded, pruned, checked and defaulted. `part` is what was changed through a subresource.
    """
    out: Causes = []
    rules = resource.definition
    metadata.validate(resource, new.get("metadata") or {}, out)
    out += _new_errors(resource, new, old)
    if resource.schema is None:
        structs.validate(load(resource), new, old, out)
    if old is None:
        rules.validate_new(new, out)
        return out
    metadata.validate_update(new.get("metadata") or {}, old.get("metadata") or {}, out)
    (part or rules).validate_change(new, old, out)
    return out


def _new_errors(resource: Resource, new: dict[str, Any], old: dict[str, Any] | None) -> Causes:
    """The errors by the kind's rules that the stored object does not have already (validation ratcheting).

    An object that was stored before a rule existed must stay updatable, or its finalizers could never be removed.
    """
    causes: Causes = []
    resource.definition.validate(new, causes)
    if not causes or old is None or resource.schema is not None:
        return causes
    stored: Causes = []
    resource.definition.validate(old, stored)
    existing = {(cause.field, cause.message) for cause in stored}
    if new.get("spec") != old.get("spec"):
        # Nothing below a list that is too long was checked.
        existing -= {(cause.field, cause.message) for cause in stored if cause.reason == "FieldValueTooMany"}
    return [cause for cause in causes if (cause.field, cause.message) not in existing]


def validate_status(resource: Resource, new: dict[str, Any], old: dict[str, Any]) -> list[Cause]:
    """The validation errors of a status update."""
    out: Causes = []
    after, before = new.get("metadata") or {}, old.get("metadata") or {}
    if any(after.get(key) != before.get(key) for key in resource.definition.status_metadata):
        metadata.validate(resource, after, out)
    metadata.validate_update(after, before, out)
    resource.definition.validate_status(new, old, out)
    return out
