"""Objects that hold files or variables."""

from __future__ import annotations

import base64
from collections.abc import Mapping

from kybern.document import Document


def content_object(kind: str, name: str, files: Mapping[str, bytes]) -> Document:
    """Build a ConfigMap, keeping text readable, or a Secret.

    Avoids `stringData`: the API stores it as `data`, so every apply would count as a change.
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
