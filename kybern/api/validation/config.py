"""Rules for ConfigMaps, Secrets and ServiceAccounts."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from typing import Any

import msgspec

from kybern.api import wellknown
from kybern.api.field_errors import IMMUTABLE, Causes, forbidden, invalid, required, too_long
from kybern.api.syntax import names

# Bytes of all values together: what fits a transaction of the store.
_DATA_LIMIT = 1024 * 1024
_FROZEN = "field is immutable when `immutable` is set"


def config_map(document: Mapping[str, Any], out: Causes) -> None:
    """Validate a ConfigMap."""
    text, binary = document.get("data") or {}, document.get("binaryData") or {}
    size = 0
    for field, values in (("data", text), ("binaryData", binary)):
        for key, value in values.items():
            out += [invalid(f"{field}[{key}]", key, w) for w in names.config_key(key)]
            size += len(value.encode()) if field == "data" else _decoded_size(value)
    out += [
        invalid(f"data[{key}]", key, "duplicate of key present in binaryData") for key in sorted(text.keys() & binary)
    ]
    if size > _DATA_LIMIT:
        out.append(too_long("", _DATA_LIMIT))


def config_map_update(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Reject changes to immutable data."""
    _immutable(new, old, ("data", "binaryData"), out)


def _immutable(new: Mapping[str, Any], old: Mapping[str, Any], fields: tuple[str, ...], out: Causes) -> None:
    if not old.get("immutable"):
        return
    if not new.get("immutable"):
        out.append(forbidden("immutable", _FROZEN))
    out += [forbidden(field, _FROZEN) for field in fields if (new.get(field) or {}) != (old.get(field) or {})]


def _decoded_size(text: str) -> int:
    return len(text) * 3 // 4 - text[-2:].count("=")


# Keys that secrets of a type must have.
_TYPE_KEYS: Mapping[str, tuple[str, ...]] = {
    wellknown.SECRET_TYPE_DOCKERCFG: (".dockercfg",),
    wellknown.SECRET_TYPE_DOCKER_CONFIG_JSON: (".dockerconfigjson",),
    "kubernetes.io/ssh-auth": ("ssh-privatekey",),
    "kubernetes.io/tls": ("tls.crt", "tls.key"),
}
_JSON_KEYS = frozenset({".dockercfg", ".dockerconfigjson"})
_ACCOUNT_NAME = wellknown.ANNOTATION_SERVICE_ACCOUNT_NAME


def secret(document: Mapping[str, Any], out: Causes) -> None:
    """Validate a Secret."""
    data = document.get("data") or {}
    size = 0
    for key, value in data.items():
        out += [invalid(f"data[{key}]", key, w) for w in names.config_key(key)]
        size += _decoded_size(value)
    if size > _DATA_LIMIT:
        out.append(too_long("data", _DATA_LIMIT))
    _secret_type(document, data, out)


def _secret_type(document: Mapping[str, Any], data: Mapping[str, str], out: Causes) -> None:
    kind = document.get("type") or "Opaque"
    if kind == wellknown.SECRET_TYPE_SERVICE_ACCOUNT_TOKEN:
        annotations = (document.get("metadata") or {}).get("annotations") or {}
        if not annotations.get(_ACCOUNT_NAME):
            out.append(required(f"metadata.annotations[{_ACCOUNT_NAME}]"))
    elif kind == "kubernetes.io/basic-auth" and "username" not in data and "password" not in data:
        out += [required("data[username]"), required("data[password]")]
    for key in _TYPE_KEYS.get(kind, ()):
        # Tools create a TLS Secret empty, and fill it later.
        if key not in data or (key == "ssh-privatekey" and not data[key]):
            out.append(required(f"data[{key}]"))
        elif key in _JSON_KEYS and not _is_json_object(data[key]):
            out.append(invalid(f"data[{key}]", "<secret contents redacted>", "must be valid json"))


def _is_json_object(encoded: str) -> bool:
    try:
        msgspec.json.decode(base64.b64decode(encoded), type=dict[str, Any] | None)
    except (msgspec.DecodeError, ValueError, RecursionError):
        return False
    return True


def secret_update(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Reject changes to the type and to immutable data."""
    if new.get("type") != old.get("type"):
        out.append(invalid("type", new.get("type"), IMMUTABLE))
    _immutable(new, old, ("data",), out)
