"""Rules for access reviews and token reviews."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kybern.api.field_errors import Causes, invalid, required

_ATTRIBUTES = ("nonResourceAttributes", "resourceAttributes")


def access(document: Mapping[str, Any], out: Causes) -> None:
    """Require either resource or non-resource attributes."""
    spec = document.get("spec") or {}
    present = [a for a in _ATTRIBUTES if spec.get(a) is not None]
    if len(present) == 2:
        detail = "cannot be specified in combination with resourceAttributes"
        out.append(invalid("spec.nonResourceAttributes", spec[present[0]], detail))
    elif not present:
        detail = "exactly one of nonResourceAttributes or resourceAttributes must be specified"
        out.append(invalid("spec.resourceAttributes", None, detail))


def subject_access(document: Mapping[str, Any], out: Causes) -> None:
    """Require a user or a group."""
    access(document, out)
    spec = document.get("spec") or {}
    if not spec.get("user") and not spec.get("groups"):
        out.append(invalid("spec.user", "", "at least one of user or group must be specified"))


def local_subject_access(document: Mapping[str, Any], out: Causes) -> None:
    """Reject a review that goes beyond its namespace."""
    subject_access(document, out)
    spec, namespace = document.get("spec") or {}, (document.get("metadata") or {}).get("namespace")
    if spec.get("nonResourceAttributes") is not None:
        out.append(
            invalid("spec.nonResourceAttributes", spec["nonResourceAttributes"], "disallowed on this kind of request")
        )
    elif (reviewed_namespace := (spec.get("resourceAttributes") or {}).get("namespace")) != namespace:
        out.append(invalid("spec.resourceAttributes.namespace", reviewed_namespace, "must match metadata.namespace"))


def rules(document: Mapping[str, Any], out: Causes) -> None:
    """Reject a review for rules without a namespace."""
    if not (document.get("spec") or {}).get("namespace"):
        out.append(required("spec.namespace", "no namespace on request"))


def token(document: Mapping[str, Any], out: Causes) -> None:
    """Require a token."""
    if not (document.get("spec") or {}).get("token"):
        out.append(required("spec.token"))
