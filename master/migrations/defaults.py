"""Stored (0.6.0): stores the settings that a cluster of that release or an earlier one keeps."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.bootstrap.settings_editor import dump
from kybern.client.interface import Client
from kybern.config import legacy_defaults, settings


async def migrate(file: Mapping[str, Any], client: Client) -> None:
    """Add to the stored settings what must outlast the change of the defaults."""
    try:
        document = msgspec.json.decode(await client.get(resources.CONFIG_MAPS, settings.NAME, settings.NAMESPACE))
    except StatusError as error:
        if error.reason != Reason.NOT_FOUND:
            raise
        document = {"metadata": {"name": settings.NAME}}
    stored = settings.parse((document.get("data") or {}).get(settings.KEY, ""))
    if (migrated := legacy_defaults.migrated(file, stored)) == stored:
        return
    document["data"] = {settings.KEY: dump(migrated)}
    if "resourceVersion" in document["metadata"]:
        await client.update(resources.CONFIG_MAPS, settings.NAME, document, settings.NAMESPACE)
    else:
        await client.create(resources.CONFIG_MAPS, document, settings.NAMESPACE)
