"""Builds and reads the ConfigMaps and Secrets that hold files or variables."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from typing import Any

from kybern.document import Document


def content_object(kind: str, name: str, files: Mapping[str, bytes]) -> Document:
    """Build a ConfigMap, keeping text readable, or a Secret.

    It avoids `stringData`: the API stores that as `data`, so each `up` would see a difference.
    """
    texts: dict[str, str] = {}
    others: dict[str, str] = {}
    for key, content in files.items():
        try:
            texts[key] = content.decode() if kind == "ConfigMap" else base64.b64encode(content).decode()
        except UnicodeDecodeError:
            others[key] = base64.b64encode(content).decode()
    parts = {"data": texts, "binaryData": others}
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **{k: v for k, v in parts.items() if v}}


def content_of(document: Mapping[str, Any], key: str) -> bytes | None:
    """Return one decoded file of a ConfigMap or Secret, or None if the object lacks that key."""
    if (text := document.get("data", {}).get(key)) is not None:
        return str(text).encode() if document["kind"] == "ConfigMap" else base64.b64decode(text)
    encoded = document.get("binaryData", {}).get(key)
    return None if encoded is None else base64.b64decode(encoded)
