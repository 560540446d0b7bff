"""Reads the settings for a migration, since its master may not follow the stored ones yet."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from kybern.api import resources
from kybern.api.types import ConfigMap
from kybern.client.interface import Client
from kybern.config import settings


async def read_settings(file: Mapping[str, Any], client: Client) -> dict[str, Any]:
    """Return the stored settings on top of those of the master's `file`. Raises StatusError."""
    listed = await client.list(resources.CONFIG_MAPS, settings.NAMESPACE, fields=f"metadata.name={settings.NAME}")
    texts = (msgspec.json.decode(item, type=ConfigMap).data.get(settings.KEY, "") for item in listed.items)
    return {**file, **settings.parse("".join(texts))}
