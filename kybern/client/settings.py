"""Keeps a daemon's `LiveSettings` in step with the settings that are stored in the API."""

from __future__ import annotations

import asyncio
import logging
import shlex
from collections.abc import Callable, Collection, Coroutine, Mapping
from pathlib import Path
from typing import Any

import msgspec

from kybern import atomic_file, reasons
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.types import ConfigMap
from kybern.client import kinds
from kybern.client.informer import Informer
from kybern.client.interface import Client
from kybern.config import retention, settings
from kybern.config.agent_files import RETENTION_FILE
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster
from kybern.document import Document
from kybern.findings import Finding, Next, Severity
from kybern.key import Key
from kybern.problems import problems
from kybern.struct import replace

log = logging.getLogger(__name__)

# How long a daemon waits for the API before it starts with its file alone, and with its saved copy.
_FIRST_READ_TIMEOUT = 2.0
_REFRESH_TIMEOUT = 1.0
# Another daemon may have told this one of a decision a moment before the API does.
_UNCONFIRMED_DELAY = 5.0


class SettingsFollower:
    """Lays the stored settings over those of the file. Settings that cannot be used leave the last good ones in force.

    With `saved`, a copy is kept in that file, so that a start without the API does not fall back to the file's values.
    The latest decisions about retention are kept beside it, because they must outlast a restore of the store.
    """

    def __init__(self, client: Client, base: Cluster, live: LiveSettings, saved: Path | None = None) -> None:
        self.synced = asyncio.Event()
        self._client = client
        self._base = base
        self._live = live
        self._saved = saved
        self._text: str | None = None
        self._pinned: Collection[str] = ()
        self._saved_decisions = ""
        self._migrated: Callable[[Document], Document] | None = None
        live.retention.on_change = self._report_retention

    async def start(self, pinned: Collection[str]) -> None:
        """Put the API's settings in force, or else the saved ones. The `pinned` ones then keep their values."""
        text = _load(self._saved)
        if text is not None and self._apply(text, {}):
            self._text = text
        if self._saved is not None:
            self._saved_decisions = _load(self._saved.with_name(RETENTION_FILE)) or ""
            self._live.retention.remember(retention.decode(self._saved_decisions))
        # They may have changed while the host was off.
        if (stored := await self._read(_FIRST_READ_TIMEOUT if text is None else _REFRESH_TIMEOUT)) is not None:
            await self._follow(*stored)
        self._pinned = pinned

    def anticipate(self, migrated: Callable[[Document], Document]) -> None:
        """Use the stored settings as `migrated` changes them, until settings arrive that it leaves as they are."""
        self._migrated = migrated
        if self._text is not None:
            self._apply(self._text, {name: one.stamp for name, one in self._live.retention.stored.items()})
            # These settings may be from before a restore, so they do not show that the migration is done.
            self._migrated = migrated

    async def run(self) -> None:
        """Follow the API until cancelled."""
        informer = Informer(
            self._client, kinds.CONFIG_MAPS, namespace=settings.NAMESPACE, fields=f"metadata.name={settings.NAME}"
        )
        changed = asyncio.Event()
        informer.on_change(lambda old, new: changed.set())
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(informer.run(), name="settings-informer")
            await informer.synced()
            while True:
                changed.clear()
                await self._follow(*_content_of(informer.get(Key(settings.NAMESPACE, settings.NAME))))
                self.synced.set()
                await changed.wait()

    async def _follow(self, text: str, stamps: Mapping[str, int]) -> None:
        if text == self._text:
            self._live.set(self._live.current, stamps)
        elif not self._apply(text, stamps):
            return
        problems().resolve(reasons.SETTINGS_UNUSABLE)
        has_changed, self._text = text != self._text, text
        if self._saved is None:
            return
        decisions = retention.encode(self._live.retention.latest)
        if decisions != self._saved_decisions and await _save(self._saved.with_name(RETENTION_FILE), decisions):
            self._saved_decisions = decisions
        if has_changed:
            await _save(self._saved, text)

    def _report_retention(self) -> None:
        known = self._live.retention
        if not (names := known.waiting):
            problems().resolve(reasons.RETENTION_UNCONFIRMED)
            return
        stored = [f"{name}={known.stored[name].value:.15g}" for name in names]
        kept = [f"{name}={known.in_force(name):.15g}" for name in names]
        cause = (
            f"The stored settings have gone back to {', '.join(stored)}, as after a restore of the store. "
            f"Until you set them again, data is kept as under {', '.join(kept)}."
        )
        text = f"To let data go by the shorter values, run `kybern config set {' '.join(stored)}`. To keep the longer"
        step = Next(text, shlex.join(["kybern", "config", "set", *kept]))
        finding = Finding(reasons.RETENTION_UNCONFIRMED, cause, step, severity=Severity.WARNING)
        problems().report(finding, after=_UNCONFIRMED_DELAY)

    def _apply(self, text: str, stamps: Mapping[str, int]) -> bool:
        try:
            stored = settings.parse(text)
            if self._migrated is not None and (migrated := self._migrated(stored)) != stored:
                stored = migrated
            else:
                self._migrated = None
            cluster = settings.overlay(self._base, settings.known(stored))
        except ValueError as error:
            log.warning("the stored cluster settings cannot be used on this host: %s", error)
            cause = f"This host keeps its last good settings, because it cannot use the stored ones: {error}."
            step = Next("Correct them", f"kubectl -n {settings.NAMESPACE} edit configmap {settings.NAME}")
            problems().report(Finding(reasons.SETTINGS_UNUSABLE, cause, step, severity=Severity.WARNING))
            return False
        current = self._live.current
        pending = [name for name in self._pinned if getattr(cluster, name) != getattr(current, name)]
        if pending:
            log.warning("these settings take effect when this daemon is restarted: %s", ", ".join(pending))
            cause = f"The new value of {', '.join(pending)} is not in force until the node's agent is restarted."
            step = Next("On the node, restart the agent; its pods keep running", "sudo systemctl restart kybern-node")
            problems().report(Finding(reasons.SETTINGS_PENDING, cause, step, severity=Severity.WARNING))
        else:
            problems().resolve(reasons.SETTINGS_PENDING)
        self._live.set(replace(cluster, **{name: getattr(current, name) for name in pending}), stamps)
        return True

    async def _read(self, seconds: float) -> tuple[str, Mapping[str, int]] | None:
        try:
            async with asyncio.timeout(seconds):
                document = await self._client.get(resources.CONFIG_MAPS, settings.NAME, settings.NAMESPACE)
            return _content_of(msgspec.json.decode(document, type=ConfigMap))
        except StatusError as error:
            return _content_of(None) if error.reason == Reason.NOT_FOUND else None
        except (TimeoutError, msgspec.MsgspecError):
            return None


def _content_of(config_map: ConfigMap | None) -> tuple[str, Mapping[str, int]]:
    """The text of the settings, and the stamps of those about retention."""
    if config_map is None:
        return "", {}
    return config_map.data.get(settings.KEY, ""), retention.stamps_of(config_map.metadata.annotations)


def _load(path: Path | None) -> str | None:
    try:
        return None if path is None else path.read_text(encoding="utf-8")
    except FileNotFoundError:
        return None
    except (OSError, ValueError) as error:
        log.warning("%s cannot be read and will be rewritten: %s", path, error)
        return None


async def _save(path: Path, text: str) -> bool:
    try:
        await asyncio.to_thread(atomic_file.write, path, text.encode(), mode=0o600)
    except OSError as error:
        log.warning("%s cannot be written: %s", path, error)
        return False
    return True


async def restart_on_change(
    live: LiveSettings, names: Collection[str], run: Callable[[Cluster], Coroutine[Any, Any, None]]
) -> None:
    """Run a component that reads the named settings only once, and restart it when one of them changes."""
    while True:
        started = current = live.current
        async with asyncio.TaskGroup() as tasks:
            component = tasks.create_task(run(started), name="component")
            while all(getattr(current, name) == getattr(started, name) for name in names):
                current = await live.changed(current)
            component.cancel()
