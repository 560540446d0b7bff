"""A claim is read from its backup on the user's own computer, as root."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from cli.data.moving import sources
from cli.data.volumes import targets
from cli.data.volumes.exports import Receiver
from kybern.backups import restic
from kybern.clock import SystemClock
from master.controllers.backups.repository import Destinations
from tests.integration.moving.other_cluster import Said
from tests.integration.moving.rig import Site, fill, listing

pytestmark = [pytest.mark.needs("namespaces"), pytest.mark.slow]

# Stands in for a restic that a forged backup has made follow one of its own links.
MISLED = """#!/bin/sh
for word; do
  case $word in --target=*) ln -s VICTIM "${word#*=}/link"; echo forged >"${word#*=}/link";; esac
done
exec RESTIC "$@"
"""


async def test_restic_cannot_write_outside_its_folder(site: Site, out: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    uid = (await site.namespace("shop"))["metadata"]["uid"]
    fill(volume := await site.claim("shop", "data"))
    (backup,) = await site.back_up("shop", "data", uid)
    opener = Destinations(site.world.client, site.settings, SystemClock(), lambda _, step: site.steps.run(step))
    source: Any = Mock(destination=await opener.open(), cache=out / "cache")
    (victim := out / "victim").write_text("mine")
    script = MISLED.replace("VICTIM", str(victim)).replace("RESTIC", str(restic.find_program()))
    (misled := out / "restic").write_text(script)
    misled.chmod(0o755)
    monkeypatch.setattr(restic, "find_program", lambda: misled)
    saved = sources.Saved(source, "shop", "", out / "scratch", Said())
    saved.backup_ids = {"data": backup.id}
    with Receiver(targets.Folder(out / "data"), lambda *_: None) as receiver:
        await saved.read_claim("data", receiver)
    assert victim.read_text() == "mine"
    assert listing(out / "data") == listing(volume)
