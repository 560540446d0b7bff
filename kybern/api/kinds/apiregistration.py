"""The group `apiregistration.k8s.io`: APIServices, which register extension API servers."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from kybern.api.field_errors import in_range, invalid, required
from kybern.api.kind import STATUS, Causes, Kind, Resource
from kybern.api.kinds.validators import status
from kybern.api.printers.base import AGE, NAME, Cell, Column, table
from kybern.api.syntax import names
from kybern.document import Document

AVAILABLE = "Available"
LOCAL = {
    "type": AVAILABLE, "status": "True", "reason": "Local", "message": "Local APIServices are always available",
}  # fmt: skip


def _default(document: Document) -> None:
    service = (document.get("spec") or {}).get("service")
    if service:
        service.setdefault("port", 443)


def _validate(document: Mapping[str, Any], out: Causes) -> None:
    spec, name = document.get("spec") or {}, (document.get("metadata") or {}).get("name") or ""
    expected = f"{spec.get('version', '')}.{spec.get('group', '')}"
    if name != expected:
        out.append(invalid("metadata.name", name, f'must be `spec.version+"."+spec.group`: {expected}'))
    if not spec.get("version"):
        out.append(required("spec.version"))
    for field, maximum in (("groupPriorityMinimum", 20000), ("versionPriority", 1000)):
        in_range(f"spec.{field}", spec.get(field) or 0, 1, maximum, out)
    service = spec.get("service")
    if service:
        out += [required(f"spec.service.{f}") for f in ("namespace", "name") if not service.get(f)]
        in_range("spec.service.port", service.get("port") or 443, 1, 65535, out)
        if spec.get("insecureSkipTLSVerify") and spec.get("caBundle"):
            out.append(invalid("spec.insecureSkipTLSVerify", True, "may not be true if caBundle is present"))
    elif spec.get("caBundle") or spec.get("insecureSkipTLSVerify"):
        out.append(invalid("spec.service", None, "caBundle and insecureSkipTLSVerify require a service"))


def _first_status(document: Mapping[str, Any]) -> Document:
    """A local API is available immediately; an extension server is probed first."""
    local = {**LOCAL, "lastTransitionTime": document["metadata"]["creationTimestamp"]}
    return {} if (document.get("spec") or {}).get("service") else {"conditions": [local]}


def _row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    service = (obj.get("spec") or {}).get("service")
    conditions = (obj.get("status") or {}).get("conditions") or ()
    condition: Mapping[str, Any] = next((c for c in conditions if c.get("type") == AVAILABLE), {})
    state = condition.get("status", "Unknown")
    available = state if state == "True" else f"{state} ({condition.get('reason', '')})"
    return f"{service['namespace']}/{service['name']}" if service else "Local", available


API_SERVICES = Resource(
    "apiregistration.k8s.io", "v1", "APIService", "apiservices", namespaced=False, categories=("api-extensions",),
    status_isolated=True, subresources=(STATUS,),
    definition=Kind(
        name=names.path_segment, default=_default, validate=_validate, first_status=_first_status,
        validate_status=status.api_service, status_metadata=(),
        printer=table((NAME, Column("Service"), Column("Available"), AGE), _row),
    ),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (API_SERVICES,)
