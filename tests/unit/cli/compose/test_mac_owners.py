"""Files from a Mac are given to the users that the containers run as. Those from Linux keep their owners."""

from __future__ import annotations

import io
import os
import sys
import tarfile
from pathlib import Path
from typing import Any

import pytest

from cli.compose.convert.storage.mac_owners import HandedOverArchive, Handover, is_from_a_mac
from cli.compose.execute import claim_import, folder_sync, handover
from cli.compose.images import inspection
from cli.compose.observe import claim_sources, folder_changes
from cli.data.volumes import archives
from tests.unit.cli.compose.converted import converted


@pytest.mark.parametrize(
    ("system", "uid", "gid", "expected"),
    [("darwin", 1234567890, 0, True), ("linux", 501, 20, True), ("linux", 1000, 20, False), ("linux", 999, 999, False)],
)
def test_which_files_are_a_macs(monkeypatch, system, uid, gid, expected):
    monkeypatch.setattr(sys, "platform", system)
    assert is_from_a_mac(os.stat_result((0, 0, 0, 0, uid, gid, 0, 0, 0, 0))) is expected


def test_an_archive_keeps_its_contents_and_holes_and_opens_no_private_file(tmp_path: Path) -> None:
    with (tmp_path / "sparse").open("wb") as file:
        for offset in (1 << 16, 1 << 18, 1 << 20):
            os.pwrite(file.fileno(), b"%d" % offset, offset)
    (tmp_path / "key").write_text("secret")
    for name, mode in ((".", 0o755), ("sparse", 0o644), ("key", 0o600)):
        (tmp_path / name).chmod(mode)
    whole = b"".join(archives.packed(tmp_path, print))
    stream = HandedOverArchive(Handover(os.getuid(), 3_000_000, is_shared=True))
    changed = b"".join(stream.feed(whole[at : at + 700]) for at in range(0, len(whole), 700))
    with tarfile.open(fileobj=io.BytesIO(changed)) as archive:
        found = {member.name: (member.uid, member.mode) for member in archive}
        assert found == {".": (3_000_000, 0o777), "./sparse": (3_000_000, 0o666), "./key": (3_000_000, 0o600)}
        assert (archive.extractfile("./sparse") or io.BytesIO()).read() == (tmp_path / "sparse").read_bytes()
    assert Handover(501, 1000, is_shared=True).of(999, 0o644) == (999, 0o644)


class Cluster:
    """Takes imports and single files, and notes their owners."""

    project = namespace = "shop"

    def __init__(self) -> None:
        self.api = self
        self.owners: dict[str, int] = {}

    async def ask(self, _method: str, _path: str, query: dict[str, str], *_body: object) -> None:
        self.owners[query["path"]] = int(query["uid"])

    async def apply(self, *_arguments: object, **_options: object) -> None:
        pass

    async def run_together(self, requests: Any, _claims: Any, pieces: Any, *_rest: Any, **_options: Any) -> Any:
        with tarfile.open(fileobj=io.BytesIO(b"".join(pieces))) as archive:
            self.owners |= {member.name: member.uid for member in archive}
        return dict.fromkeys(requests, type("Result", (), {"phase": "Completed", "warnings": ()}))


@pytest.mark.parametrize(
    ("keys", "owner"),
    [
        ("", None),
        ("cap_drop: [ALL]", 0),
        ("cap_drop: [ALL], cap_add: [DAC_OVERRIDE]", None),
        ("cap_drop: [KILL]", None),
    ],
)
async def test_root_gets_the_files_only_if_it_cannot_override_their_modes(tmp_path, monkeypatch, keys, owner):
    monkeypatch.setattr(handover, "is_from_a_mac", lambda _: True)
    (folder := tmp_path / "data").mkdir()
    project = converted(tmp_path, f"services: {{app: {{image: a, user: '0:0', volumes: ['./data:/data'], {keys}}}}}")
    client: Any = Cluster()
    found = await handover.for_claim(client, project, "folder-data", folder, print)
    assert (found.new if found else None) == owner


@pytest.mark.parametrize(
    ("is_mac", "user", "owner"), [(True, 4321, 4321), (True, 0, None), (True, None, None), (False, 4321, None)]
)
async def test_an_empty_folder_and_its_later_files_go_to_the_services_user(tmp_path, monkeypatch, is_mac, user, owner):
    async def user_of(*_arguments: object) -> object:
        return user

    cluster: Any = Cluster()
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(archives, "find_tar", lambda: ("/bin/tar", False))
    monkeypatch.setattr(handover, "is_from_a_mac", lambda _: is_mac)
    monkeypatch.setattr(inspection, "user_of", user_of)
    monkeypatch.setattr(claim_import, "VolumeRequests", lambda *_, **__: cluster)
    (folder := tmp_path / "data").mkdir()
    project, said = converted(tmp_path, "services: {app: {image: a, volumes: ['./data:/data']}}"), list[str]()
    await claim_import.fill(cluster, project, claim_sources.Copy("folder-data", folder, 0), print, said.append)
    assert ["no node tells" in line for line in said] == [True] * (user is None)
    (folder / "new").write_text("1")
    changes = {"new": (folder_changes.Version("digest"), "")}
    await folder_sync.send_changes(
        cluster, folder_changes.Update("folder-data", folder, folder_changes.Sent("", {}), changes, project), print
    )
    assert cluster.owners == dict.fromkeys((".", "new"), owner or os.getuid())
