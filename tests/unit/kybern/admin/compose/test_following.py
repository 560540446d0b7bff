"""Which changes of a writable folder reach its claim. The master's parameters and the node's files are real."""

from __future__ import annotations

import shutil
import socket
from pathlib import Path
from typing import Any, cast

import msgspec
import pytest

from kybern.admin.compose.applying import following
from kybern.admin.compose.applying.objects import ObjectName, ProjectClient, name_of
from kybern.admin.compose.applying.state import State
from kybern.formats.small_folders import opened
from kybern.formats.tar import PIECE_BYTES
from master.rest.volume_files import _Writing
from node.backup import single_files
from tests.unit.kybern.admin.compose.test_storage import claims, project, write


class Cluster:
    """Stands in for the client of a project that mounts `./inbox`."""

    project = namespace = "shop"

    def __init__(self, folder: Path) -> None:
        self.api = self
        self.local, self.volume = folder / "inbox", folder / "volume"
        self.owned: dict[ObjectName, Any] = {}
        self.claims: dict[str, Any] = {}

    async def get(self, *_: object) -> dict[str, str]:
        with opened(None, str(self.volume)) as root:
            return single_files.digests(root)

    async def ask(self, _method: str, _path: str, query: dict[str, str], data: bytes, _type: str) -> None:
        step = msgspec.convert(query, _Writing, strict=False).step(data)
        with opened(None, str(self.volume)) as root:
            single_files.write(root, step.file, step.piece)

    async def apply(self, document: Any, **_: object) -> None:
        self.owned[name_of(document)] = document

    async def delete(self, name: ObjectName) -> None:
        del self.owned[name]

    async def follow(self, choice: str = "") -> str:
        """Do that part of an apply. Returns the notes."""
        state, client = State("shop", self.owned, self.claims), cast("ProjectClient", self)
        chosen = {str(self.local): choice} if choice else {}
        converted = project(self.local.parent, "./inbox:/inbox", mounted=state.mounted(), chosen=chosen)
        updates, notes = await following.plan_updates(client, converted, state)
        for update in updates:
            await following.carry_out(client, update, print)
        self.claims = claims(converted)
        return "\n".join(note.text for note in notes)


@pytest.fixture
async def cluster(tmp_path: Path) -> Cluster:
    cluster = Cluster(tmp_path)
    write(cluster.local, "edited", "consumed", "removed")
    assert not await cluster.follow()
    shutil.copytree(cluster.local, cluster.volume)
    write(cluster.local, "edited", content="new")
    return cluster


async def test_changes_follow_once_and_nothing_is_deleted(cluster: Cluster) -> None:
    write(cluster.local, "a/b/large", content="x" * (PIECE_BYTES + 1))
    write(cluster.volume, "__pycache__/edited.pyc")
    (cluster.volume / "consumed").unlink()
    (cluster.local / "removed").unlink()
    assert "keeps removed" in await cluster.follow()
    assert sorted(await cluster.get()) == ["a/b/large", "edited", "removed"]
    assert (cluster.volume / "edited").read_text() == "new"
    (cluster.volume / "a/b/large").unlink()
    (cluster.volume / "removed").unlink()
    assert (await cluster.follow(), list(await cluster.get())) == ("", ["edited"])


@pytest.mark.parametrize("name", ["volume/edited", "volume/consumed", "volume/added", "inbox/app.db"])
async def test_a_folder_of_data_gets_nothing(cluster: Cluster, tmp_path: Path, name: str) -> None:
    write(tmp_path, name, content="rows")
    before = await cluster.get()
    assert "do not reach" in await cluster.follow("follow")
    assert await cluster.get() == before


async def test_only_the_chosen_checkout_is_followed(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: "colleague")
    assert "--mount ./inbox=follow" in await cluster.follow()
    assert (cluster.volume / "edited").read_text() == "x"
    assert not await cluster.follow("follow")
    write(cluster.local, "edited", content="newer")
    await cluster.follow("data")
    await cluster.follow()
    assert (cluster.volume / "edited").read_text() == "new"
