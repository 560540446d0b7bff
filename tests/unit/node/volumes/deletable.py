"""A volume whose data may be deleted."""

from __future__ import annotations

from typing import Any

import msgspec

from kybern.api.helpers.volume_binding import StorageObject


def volume(name: str, status: Any = None, metadata: Any = None, **spec: Any) -> StorageObject:
    document = {"metadata": {"name": name, "uid": name, **(metadata or {})}, "spec": spec, "status": status or {}}
    return msgspec.convert(document, StorageObject)
