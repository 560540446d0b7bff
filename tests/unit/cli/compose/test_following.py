"""Which changes of a writable folder reach its claim. The master's parameters and the node's files are real."""

from __future__ import annotations

import shutil
import socket
from pathlib import Path
from typing import Any, cast
from unittest.mock import AsyncMock

import msgspec
import pytest

from cli.compose.cluster.objects import ObjectName, ProjectClient, name_of
from cli.compose.cluster.state import State
from cli.compose.convert.storage import local_files
from cli.compose.execute import folder_sync
from cli.compose.observe import folder_changes
from kybern.backups.errors import BackupError
from kybern.formats.small_folders import opened
from kybern.formats.tar import PIECE_BYTES
from master.rest.volume_files import _Writing
from node.backup import single_files
from tests.unit.cli.compose.projects import claims, fake_docker, project, write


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

    async def follow(self, choice: str = "", *, with_data: bool = True, mounts: str = "./inbox:/inbox") -> str:
        """Send the folder's changes to its claim as `up` does, and return the notes."""
        state, client = State("shop", self.owned, self.claims), cast("ProjectClient", self)
        chosen = {str(self.local): choice} if choice else {}
        converted = project(self.local.parent, mounts, mounted=state.mounted(), chosen=chosen)
        updates, notes = await folder_changes.plan_updates(client, converted, state, with_data=with_data)
        for update in updates:
            await folder_sync.send_changes(client, update, print)
        self.claims = claims(converted)
        return "\n".join(note.text for note in notes)


@pytest.fixture(autouse=True)
def _without_docker(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "")


@pytest.fixture
async def cluster(tmp_path: Path) -> Cluster:
    cluster = Cluster(tmp_path)
    write(cluster.local, "edited", "consumed", "removed")
    assert not await cluster.follow("follow")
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
    assert await cluster.follow() == ""
    assert list(await cluster.get()) == ["edited"]


@pytest.mark.parametrize("name", ["volume/edited", "volume/consumed", "volume/added", "inbox/app.db"])
async def test_a_folder_of_data_gets_nothing(cluster: Cluster, tmp_path: Path, name: str) -> None:
    write(tmp_path, name, content="rows")
    before = await cluster.get()
    assert "do not reach" in await cluster.follow("follow")
    assert await cluster.get() == before


@pytest.mark.parametrize("name", ["dump.rdb", "journal"])
async def test_a_local_run_does_not_change_the_data_that_has_moved_in(tmp_path: Path, name: str) -> None:
    cluster = Cluster(tmp_path)
    write(tmp_path, "inbox/dump.rdb", "volume/dump.rdb")
    await cluster.follow()
    await cluster.follow()
    before = await cluster.get()
    write(cluster.local, name, content="rows of a test")
    notes = await cluster.follow()
    assert await cluster.get() == before
    assert "--mount ./inbox=follow" in notes


async def test_data_that_was_fetched_from_the_claim_stays_data(cluster: Cluster, tmp_path: Path) -> None:
    await cluster.follow()
    write(tmp_path, "volume/rows", "inbox/rows", content="real")
    await cluster.follow()
    write(cluster.local, "rows", content="rows of a test")
    await cluster.follow()
    assert (cluster.volume / "rows").read_text() == "real"


async def test_nothing_is_sent_while_a_local_container_may_write(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake_docker(tmp_path, monkeypatch, {"Source": str(cluster.local)})
    assert "docker compose stop" in await cluster.follow()
    assert (cluster.volume / "edited").read_text() == "x"


@pytest.mark.parametrize("at_first", [[], [".gitkeep"], ["src/main.py", "settings"]])
async def test_an_empty_folder_and_tracked_files_need_no_option(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, at_first: list[str]
) -> None:
    monkeypatch.setattr(local_files, "tracked_files", lambda _: {"src/main.py"} & set(at_first))
    cluster = Cluster(tmp_path)
    for folder in (cluster.local, cluster.volume):
        folder.mkdir()
        write(folder, *at_first)
    await cluster.follow()
    for content in ("new", "newer"):
        write(cluster.local, "src/main.py", content=content)
        assert not await cluster.follow()
        assert (cluster.volume / "src/main.py").read_text() == content


async def test_a_folder_is_declared_to_be_data_with_no_data_too(cluster: Cluster) -> None:
    await cluster.follow(with_data=False)
    assert cluster.owned
    await cluster.follow("data", with_data=False)
    await cluster.follow()
    assert (cluster.volume / "edited").read_text() == "x"


async def test_only_the_chosen_checkout_is_followed(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: "colleague")
    assert "--mount ./inbox=follow" in await cluster.follow()
    assert (cluster.volume / "edited").read_text() == "x"
    assert not await cluster.follow("follow")
    write(cluster.local, "edited", content="newer")
    await cluster.follow("data")
    await cluster.follow()
    assert (cluster.volume / "edited").read_text() == "new"


async def test_tracked_code_follows_although_a_service_writes_beside_it(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(local_files, "tracked_files", lambda _: {"edited"})
    write(cluster.volume, "generated")
    assert not await cluster.follow()
    assert (cluster.volume / "edited").read_text() == "new"


async def test_a_folder_that_was_data_can_follow_later(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    write(tmp_path, "inbox/index.js", "volume/index.js")
    await cluster.follow("data")
    write(cluster.local, "index.js", content="new")
    assert not await cluster.follow("follow")
    assert (cluster.volume / "index.js").read_text() == "new"


async def test_no_data_says_that_it_holds_an_edit_back_and_does_not_cancel_follow(cluster: Cluster) -> None:
    assert "--no-data holds them back" in await cluster.follow(with_data=False)
    assert not await cluster.follow("follow", with_data=False)
    assert (cluster.volume / "edited").read_text() == "new"


@pytest.fixture
async def site(tmp_path, monkeypatch):
    """A folder that needs no option, of which git tracks all but `upload`."""
    site, names = Cluster(tmp_path), ("index", "dump", "edited-there", "upload")
    monkeypatch.setattr(local_files, "tracked_files", lambda folder: {each.name for each in folder.glob("[ide]*")})
    write(site.local, *names)
    write(site.volume, *names)
    await site.follow()
    write(site.volume, "page.cache", "edited-there", content="theirs")
    return site


async def test_tracked_files_follow_beside_a_cache_and_go_when_they_are_deleted(site):
    write(site.local, "index", content="new")
    for name in ("dump", "edited-there", "upload"):
        (site.local / name).unlink()
    assert "keeps edited-there and upload" in await site.follow()
    assert sorted(await site.get()) == ["edited-there", "index", "page.cache", "upload"]
    assert (site.volume / "index").read_text() == "new"


async def test_a_missing_folder_deletes_nothing(site):
    shutil.rmtree(site.local)
    await site.follow()
    assert len(await site.get()) == 5


async def test_a_file_that_a_service_writes_just_before_its_deletion_stays(site, monkeypatch):
    (site.local / "dump").unlink()
    listed = await site.get()
    write(site.volume, "dump", content="rows")
    monkeypatch.setattr(site, "get", AsyncMock(return_value=listed))
    with pytest.raises(BackupError, match="has changed in the volume meanwhile"):
        await site.follow()
    assert (site.volume / "dump").read_text() == "rows"


async def test_an_edit_that_is_held_back_stops_a_service_that_would_be_set_up_with_the_old_file(site):
    write(site.local, "upload", content="new")
    assert "would be set up" not in await site.follow()
    assert "would be set up with the old files" in await site.follow(mounts="./inbox:/inbox db:/db")
