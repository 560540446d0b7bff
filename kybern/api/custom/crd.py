"""Defaults, initial status and validation of CustomResourceDefinitions."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from kybern.api import wellknown
from kybern.api.cel import BudgetError
from kybern.api.custom import structural_validation
from kybern.api.custom.cel_rules import check_cost, compile_rules
from kybern.api.custom.jsonpath import Path, PathError
from kybern.api.custom.structural import slim
from kybern.api.field_errors import IMMUTABLE, Causes, forbidden, invalid, not_supported, one_of, required
from kybern.api.syntax import names
from kybern.document import Document

FINALIZER = wellknown.FINALIZER_CRD_CLEANUP
_APPROVED = "api-approved.kubernetes.io"
_PROTECTED = (".k8s.io", ".kubernetes.io")
_NAMES = ("plural", "singular", "kind", "listKind")
_SCOPES = frozenset({"Cluster", "Namespaced"})
_COLUMN_TYPES = frozenset({"boolean", "date", "integer", "number", "string"})
_MAX_SELECTABLE_FIELDS = 8


def default(document: Document) -> None:
    """Fill in a definition's defaults."""
    spec = document.setdefault("spec", {})
    crd_names = spec.setdefault("names", {})
    kind = crd_names.get("kind") or ""
    if kind:
        crd_names["singular"] = crd_names.get("singular") or kind.lower()
        crd_names["listKind"] = crd_names.get("listKind") or f"{kind}List"
    conversion = spec.setdefault("conversion", {"strategy": "None"})
    service = ((conversion.get("webhook") or {}).get("clientConfig") or {}).get("service")
    if service is not None:
        service.setdefault("port", 443)
    if not (document.get("status") or {}).get("storedVersions") and (stored := storage_version(spec)):
        document["status"] = {**(document.get("status") or {}), "storedVersions": [stored]}


def storage_version(spec: Mapping[str, Any]) -> str:
    """The version in which objects are stored."""
    return next((str(v.get("name")) for v in spec.get("versions") or () if v.get("storage")), "")


def initial_status(document: Mapping[str, Any]) -> Document:
    """The status of a new definition; a controller accepts its names."""
    stored = storage_version(document.get("spec") or {})
    return {"conditions": [], "acceptedNames": {"kind": "", "plural": ""}, "storedVersions": [stored] if stored else []}


def carry_over(new: Document, old: Mapping[str, Any]) -> None:
    """Add the current storage version to the versions that stored objects may have."""
    stored = storage_version(new.get("spec") or {})
    status = new.setdefault("status", {})
    stored_versions = list((old.get("status") or {}).get("storedVersions") or ())
    if stored and stored not in stored_versions:
        status["storedVersions"] = [*stored_versions, stored]


# --- rules


def validate(document: Mapping[str, Any], out: Causes) -> None:
    """Hold a definition to its rules."""
    spec, metadata = document.get("spec") or {}, document.get("metadata") or {}
    crd_names, group = spec.get("names") or {}, spec.get("group") or ""
    expected_name = f"{crd_names.get('plural')}.{group}"
    if metadata.get("name") != expected_name:
        out.append(invalid("metadata.name", metadata.get("name"), 'must be spec.names.plural+"."+spec.group'))
    _group(group, metadata.get("annotations") or {}, out)
    one_of("spec.scope", spec.get("scope"), _SCOPES, out)
    if spec.get("preserveUnknownFields"):
        out.append(invalid("spec.preserveUnknownFields", True, "must be false"))
    out += [required(f"spec.names.{key}") for key in _NAMES if not crd_names.get(key)]
    _names(crd_names, "spec.names", out)
    _versions(spec.get("versions") or [], out)
    _conversion(spec.get("conversion") or {}, out)
    version_names = {v.get("name") for v in spec.get("versions") or ()}
    for index, version in enumerate((document.get("status") or {}).get("storedVersions") or ()):
        if version not in version_names:
            out.append(invalid(f"status.storedVersions[{index}]", version, "must appear in spec.versions"))


def validate_status(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Validate the accepted names."""
    del old
    _names((new.get("status") or {}).get("acceptedNames") or {}, "status.acceptedNames", out)


def validate_schemas(document: Document, old: Document | None, limit: int) -> Causes:
    """Validate the schemas of a definition. A large one takes a fraction of a second.

    Raises:
        BudgetError: when the cost limit is too low to start.
    """
    versions, before = ((d or {}).get("spec", {}).get("versions") or [] for d in (document, old))
    if versions == before:
        return []
    if limit < len(msgspec.json.encode(versions)):
        raise BudgetError("definitions are validated in a thread")
    out: Causes = []
    for index, version in enumerate(versions):
        schema = (version.get("schema") or {}).get("openAPIV3Schema") or {}
        path = f"spec.versions[{index}].schema.openAPIV3Schema"
        if any(schema == (old_version.get("schema") or {}).get("openAPIV3Schema") for old_version in before):
            # It was accepted once, possibly under older rules.
            continue
        causes = structural_validation.check(schema, path)
        out += causes or check_cost(compile_rules(slim(schema)), path)
    return out


def validate_change(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Refuse changes that would leave objects behind."""
    after, before = new.get("spec") or {}, old.get("spec") or {}
    fixed = ["group", "names.plural"]
    if any(
        c["type"] == "Established" and c["status"] == "True" for c in (old.get("status") or {}).get("conditions") or ()
    ):
        fixed += ["scope", "names.kind"]
    for path in fixed:
        value, old_value = (_at(spec, path) for spec in (after, before))
        if value != old_value:
            out.append(invalid(f"spec.{path}", value, IMMUTABLE))


def _at(value: Any, path: str) -> Any:
    for key in path.split("."):
        value = (value or {}).get(key)
    return value


def _group(group: str, annotations: Mapping[str, str], out: Causes) -> None:
    complaints = names.subdomain(group) if group else ()
    if not group:
        out.append(required("spec.group"))
    elif complaints:
        out.append(invalid("spec.group", group, ",".join(complaints)))
    elif "." not in group:
        out.append(invalid("spec.group", group, "should be a domain with at least one dot"))
    if f".{group}".endswith(_PROTECTED) and not annotations.get(_APPROVED):
        text = f'protected groups must have approval annotation "{_APPROVED}", see https://github.com/kubernetes/enhancements/pull/1111'
        out.append(required(f"metadata.annotations[{_APPROVED}]", text))


def _names(crd_names: Mapping[str, Any], path: str, out: Causes) -> None:
    for key in _NAMES:
        value = crd_names.get(key)
        if not value:
            continue
        complaints = names.label_1035(value.lower() if key in ("kind", "listKind") else value)
        if complaints:
            hint = "may have mixed case, but should otherwise match: " if key in ("kind", "listKind") else ""
            out.append(invalid(f"{path}.{key}", value, hint + ",".join(complaints)))
    if crd_names.get("kind") and crd_names.get("kind") == crd_names.get("listKind"):
        out.append(invalid(f"{path}.listKind", crd_names["listKind"], "kind and listKind may not be the same"))
    for key in ("shortNames", "categories"):
        for index, value in enumerate(crd_names.get(key) or ()):
            complaints = names.label_1035(value)
            if complaints:
                out.append(invalid(f"{path}.{key}[{index}]", value, ",".join(complaints)))


def _versions(versions: list[Document], out: Causes) -> None:
    version_names = [v.get("name") or "" for v in versions]
    if len(set(version_names)) != len(version_names):
        out.append(invalid("spec.versions", version_names, "must contain unique version names"))
    if sum(bool(v.get("storage")) for v in versions) != 1:
        out.append(invalid("spec.versions", version_names, "must have exactly one version marked as storage version"))
    for index, version in enumerate(versions):
        path = f"spec.versions[{index}]"
        complaints = names.label_1035(version.get("name") or "")
        if complaints:
            out.append(invalid(f"{path}.name", version.get("name"), ",".join(complaints)))
        _version(version, path, out)


def _version(version: Mapping[str, Any], path: str, out: Causes) -> None:
    schema = (version.get("schema") or {}).get("openAPIV3Schema")
    if schema is None:
        out.append(required(f"{path}.schema.openAPIV3Schema", "schemas are required"))
        return
    _scale((version.get("subresources") or {}).get("scale"), f"{path}.subresources.scale", out)
    for index, column in enumerate(version.get("additionalPrinterColumns") or ()):
        where = f"{path}.additionalPrinterColumns[{index}]"
        if column.get("type") not in _COLUMN_TYPES:
            out.append(not_supported(f"{where}.type", column.get("type"), _COLUMN_TYPES))
        _path(column.get("jsonPath") or "", f"{where}.jsonPath", out)
    selectable = version.get("selectableFields") or ()
    if len(selectable) > _MAX_SELECTABLE_FIELDS:
        out.append(
            invalid(f"{path}.selectableFields", len(selectable), f"must have at most {_MAX_SELECTABLE_FIELDS} items")
        )
    for index, field in enumerate(selectable):
        _selectable(schema, field.get("jsonPath") or "", f"{path}.selectableFields[{index}].jsonPath", out)


def _path(text: str, path: str, out: Causes) -> None:
    try:
        Path(text)
    except PathError as error:
        out.append(invalid(path, text, str(error)))


def _scale(scale: Mapping[str, Any] | None, path: str, out: Causes) -> None:
    if scale is None:
        return
    for key, below in (("specReplicasPath", ".spec."), ("statusReplicasPath", ".status."), ("labelSelectorPath", "")):
        value = scale.get(key) or ""
        if not value:
            if below:
                out.append(required(f"{path}.{key}"))
        elif not value.startswith(below or (".spec.", ".status.")) or "[" in value:
            text = f"should be a json path under {(below.strip('.') and '.' + below.strip('.')) or '.status or .spec'}"
            out.append(invalid(f"{path}.{key}", value, text))


def _selectable(schema: Mapping[str, Any], text: str, path: str, out: Causes) -> None:
    node: Mapping[str, Any] | None = schema
    for key in text.lstrip(".").split("."):
        node = ((node or {}).get("properties") or {}).get(key)
    if not text.startswith(".") or node is None or text.startswith(".metadata"):
        out.append(invalid(path, text, "is an invalid path: does not refer to a valid field"))
    elif node.get("type") not in ("string", "boolean", "integer"):
        out.append(invalid(path, text, "must point to a field of type string, boolean or integer"))


def _conversion(conversion: Mapping[str, Any], out: Causes) -> None:
    strategy, webhook = conversion.get("strategy"), conversion.get("webhook")
    one_of("spec.conversion.strategy", strategy, frozenset({"None", "Webhook"}), out)
    if strategy != "Webhook":
        if webhook:
            out.append(forbidden("spec.conversion.webhook", "should not be set when strategy is not set to Webhook"))
        return
    if not webhook or not webhook.get("clientConfig"):
        text = "required when strategy is set to Webhook"
        out.append(required("spec.conversion.webhook.clientConfig", text))
        return
    config, where = webhook["clientConfig"], "spec.conversion.webhook.clientConfig"
    if bool(config.get("url")) == bool(config.get("service")):
        out.append(required(where, "exactly one of url or service is required"))
    elif config.get("url") and not config["url"].startswith("https://"):
        out.append(invalid(f"{where}.url", config["url"], "'https' is the only allowed URL scheme"))
    if not {"v1", "v1beta1"} & set(webhook.get("conversionReviewVersions") or ()):
        text = "must include at least one of v1, v1beta1"
        out.append(
            invalid("spec.conversion.webhook.conversionReviewVersions", webhook.get("conversionReviewVersions"), text)
        )
