"""Reads and changes the stored cluster settings through the API, as the user (`kybern config`)."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass

import msgspec
import yaml
from typing_extensions import override

from kybern.api.errors import StatusError
from kybern.client.rest import Api
from kybern.config import retention, settings
from kybern.document import Document

_CONFIG_MAPS = f"/api/v1/namespaces/{settings.NAMESPACE}/configmaps"
_MAX_ATTEMPTS = 5


@dataclass(frozen=True)
class StoredSettings:
    """The ConfigMap (None if there is none), and the `cluster` section of the answering master's file."""

    config_map: Document | None
    file: Document

    @property
    def text(self) -> str:
        """The stored settings as YAML."""
        return str(((self.config_map or {}).get("data") or {}).get(settings.KEY, ""))

    def effective(self, text: str | None = None) -> Document:
        """All settings, with the stored ones or those of `text`.

        Raises:
            ValueError: when the text is not a YAML mapping.
        """
        return settings.merge(self.file, settings.parse(self.text if text is None else text))


async def read(api: Api) -> StoredSettings:
    """The settings as they are stored now.

    Raises:
        StatusError: the API refuses.
    """
    file = (await api.get("/configz", {}))["file"]
    try:
        return StoredSettings(await api.get(f"{_CONFIG_MAPS}/{settings.NAME}", {}), file)
    except StatusError as error:
        if error.code != 404:
            raise
        return StoredSettings(None, file)


async def write(
    api: Api, before: StoredSettings, text: str, *, dry_run: bool = False, confirmed: Collection[str] = ()
) -> list[str]:
    """Store `text` unless somebody has written since `before`; returns the names of the settings that changed.

    The `confirmed` settings count as decided anew, even if they do not change (`kybern.config.retention`).

    Raises:
        StatusError: 409 after another write; 422 for settings that are not valid.
    """
    document = before.config_map or {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": settings.NAME}}
    metadata = dict(document["metadata"])
    if annotations := retention.confirming(metadata.get("annotations") or {}, confirmed):
        metadata["annotations"] = annotations
    body = msgspec.json.encode({**document, "metadata": metadata, "data": {settings.KEY: text}})
    method, path = ("POST", _CONFIG_MAPS) if before.config_map is None else ("PUT", f"{_CONFIG_MAPS}/{settings.NAME}")
    await api.ask(method, path, {"dryRun": "All"} if dry_run else {}, body)
    old, new = before.effective(), before.effective(text)
    # After a downgrade, the master's file has no value for a stored setting of the later version.
    return [*settings.differences(old, new), *(name for name in old if name not in new)]


async def update(
    api: Api, change: Callable[[Document], Document], *, dry_run: bool = False, confirmed: Collection[str] = ()
) -> list[str]:
    """Apply `change` to the stored settings, again if somebody else writes meanwhile; returns what changed.

    Raises:
        StatusError: the API refuses.
    """
    attempts = _MAX_ATTEMPTS
    while True:
        before = await read(api)
        stored = change(settings.parse(before.text))
        try:
            return await write(api, before, dump(stored) if stored else "", dry_run=dry_run, confirmed=confirmed)
        except StatusError as error:
            attempts -= 1
            if error.code != 409 or not attempts:
                raise


class _NoAliases(yaml.SafeDumper):
    """The API refuses the alias that PyYAML writes for a list that occurs twice."""

    @override
    def ignore_aliases(self, data: object) -> bool:
        return True


def dump(document: object) -> str:
    """Settings as YAML, in their order."""
    return yaml.dump(document, Dumper=_NoAliases, sort_keys=False, allow_unicode=True, width=1 << 20)
