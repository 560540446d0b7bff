"""Mounted files keep their modes and owners, but another checkout's owner and umask replace no pod."""

from __future__ import annotations

import io
import os
import stat
import tarfile
from pathlib import Path

import msgspec
import pytest

from cli.compose.cluster.objects import name_of
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.convert.storage import local_files
from cli.compose.draft import support, unchanged
from cli.compose.load.project import LoadOptions, load
from cli.compose.mounted import Mounted, locations_of
from cli.compose.notes import Weight
from kybern.api.records.compose.docker_extras import FileAttributes, Owner
from tests.unit.cli.compose.converted import converted, texts

FILE = "services: {db: {image: a, %s}}\nsecrets: {key: {file: certs/key}}\nconfigs: {text: {content: a}}"
AS_FILE, AS_FOLDER, AS_SECRET = "volumes: ['./certs/key:/key:ro']", "volumes: ['./certs:/certs:ro']", "secrets: [key]"


class Checkout:
    """A project with the file certs/key. The owners of its files are faked, so that the tests need no root."""

    def __init__(self, folder):
        self.folder, self.key, self.user, self.key_owner = folder, folder / "certs/key", 0, None
        self.key.parent.mkdir()
        self.key.parent.chmod(0o755)
        self.key.write_text("secret")
        self.key.chmod(0o600)

    def pretend(self, status):
        owner = self.key_owner if self.key_owner is not None and stat.S_ISREG(status.st_mode) else self.user
        times = {name: getattr(status, name) for name in ("st_mtime", "st_mtime_ns", "st_blocks")}
        return os.stat_result((*status[:4], owner, owner, *status[6:]), times)

    def convert(self, service, after=None, **settings):
        if after is not None:
            mounted = Mounted(services=locations_of(after.workloads[0].document))
            settings |= {"applied": {name_of(each): each for each in after.manifests()}, "mounted": mounted}
        return converted(self.folder, FILE % service, ConvertOptions(**settings))

    def stamp(self, service):
        result = self.convert(service)
        project = load(LoadOptions([self.folder / "compose.yaml"], name="shop"))
        return unchanged.stamps_of(project, ConvertOptions(), result)["db"]


@pytest.fixture
def checkout(tmp_path, monkeypatch):
    made, real_stat, real_walk = Checkout(tmp_path), Path.stat, local_files.walk
    with monkeypatch.context() as patch:
        patch.setattr(Path, "stat", lambda path, **more: made.pretend(real_stat(path, **more)))
        patch.setattr(local_files, "walk", lambda *words: ((n, made.pretend(s)) for n, s in real_walk(*words)))
        yield made


def asked(result):
    extras = support.extras_of(result.workloads[0].document)
    return [each for files in extras.files.values() for each in files.values()]


@pytest.mark.parametrize("service", [AS_FILE, AS_FOLDER, AS_SECRET])
@pytest.mark.parametrize("mode", [0o600, 0o640, 0o400, 0o644])
def test_a_file_of_the_services_user_keeps_mode_and_owner(checkout, service, mode):
    checkout.key_owner = 999
    checkout.key.chmod(mode)
    assert asked(checkout.convert(service)) == [FileAttributes(mode, Owner(999, 999))]


def test_a_copy_in_a_claim_keeps_them_too(checkout):
    checkout.key_owner = 999
    (checkout.key.parent / "empty").mkdir(0o700)
    (tree,) = checkout.convert(AS_FOLDER).origins.values()
    with tarfile.open(fileobj=io.BytesIO(b"".join(tree.archive()))) as archive:
        listed = {each.name: (each.mode, each.uid, each.gid) for each in archive}
    assert listed == {".": (0o755, 0, 0), "empty": (0o700, 0, 0), "key": (0o600, 999, 999)}


def test_one_config_at_two_paths_gets_the_owner_of_each(checkout):
    result = checkout.convert("configs: [{source: text, target: /a, uid: '7'}, {source: text, gid: '8', mode: 0440}]")
    assert set(asked(result)) == {FileAttributes(0o444, Owner(7, 0)), FileAttributes(0o440, Owner(0, 8))}


@pytest.mark.parametrize("service", [AS_FILE, AS_FOLDER, AS_SECRET])
@pytest.mark.parametrize(("here", "there"), [(0o644, 0o664), (0o600, 0o600)])
def test_a_colleagues_checkout_gives_the_same_manifests(checkout, service, here, there):
    checkout.user = 1000
    checkout.key.chmod(here)
    first = checkout.convert(service)
    checkout.user = 501
    checkout.key.chmod(there)
    assert checkout.convert(service, after=first).manifests() == first.manifests()


def test_a_secret_stays_private_when_a_checkout_lacks_its_file(checkout):
    first = checkout.convert(AS_SECRET)
    checkout.key.unlink()
    assert asked(first) == [FileAttributes(0o600)]
    assert checkout.convert(AS_SECRET, after=first).manifests() == first.manifests()


def test_the_containers_user_gets_a_persons_file_and_one_that_it_could_read_before(checkout):
    checkout.key.chmod(0o644)
    readable = checkout.convert(AS_SECRET)
    checkout.key.chmod(0o600)
    results = [checkout.convert(AS_SECRET, after=readable)]
    checkout.user = 501
    for result in (*results, checkout.convert(AS_SECRET)):
        assert asked(result)[0].owner.yields
        assert "keep their modes" in texts(result, Weight.DATA)[0]


@pytest.mark.parametrize("in_claim", [False, True])
def test_a_chmod_is_an_edit_but_the_upgrade_from_0_4_is_none(checkout, in_claim):
    if in_claim:
        (checkout.key.parent / "empty").mkdir()
    private = checkout.stamp(AS_FOLDER)
    checkout.key.chmod(0o644)
    public = checkout.stamp(AS_FOLDER)
    assert not private.follows(public)
    assert private.follows(msgspec.structs.replace(public, rules=1, attributes=""))


def test_older_nodes_are_named_and_do_not_stop_a_strict_apply(checkout):
    notes = list(support.ignored_extras(checkout.convert(f"{AS_SECRET}, init: true"), ["n2"]))
    assert [note.field for note in notes if note.harmless and "n2" in note.text] == ["volumes", "init"]


@pytest.mark.parametrize(
    ("keys", "mode", "owner"),
    [
        ("gid: '101'", 0o640, Owner(999, 101)),
        ("uid: '5'", 0o640, Owner(5, 999)),
        ("uid: '0'", 0o640, Owner(0, 999)),
        ("gid: '101', mode: 0440", 0o440, Owner(0, 101)),
    ],
)
def test_a_secrets_uid_or_gid_alone_leaves_the_other_as_the_file_has_it(checkout, keys, mode, owner):
    checkout.key_owner = 999
    checkout.key.chmod(0o640)
    assert asked(checkout.convert(f"secrets: [{{source: key, {keys}}}]")) == [FileAttributes(mode, owner)]


@pytest.mark.parametrize("keys", ["mode: 0400", "mode: 0400, uid: postgres, gid: postgres"])
def test_a_mode_without_an_owner_does_not_lock_the_containers_user_out(checkout, keys):
    checkout.key.chmod(0o644)
    service = f"secrets: [{{source: key, {keys}}}]"
    first = checkout.convert(service)
    assert asked(first) == [FileAttributes(0o400, Owner(yields=True))]
    checkout.key.unlink()
    assert checkout.convert(service, after=first).manifests() == first.manifests()


@pytest.mark.parametrize(
    ("of_file", "keys", "user", "is_noted"),
    [
        (0o644, "mode: 0400", "root", True),
        (0o644, "mode: 0400, uid: '5'", "root", False),
        (0o640, "gid: '5'", "root", True),
        (0o600, "gid: '5'", "root", False),
        (0o644, "gid: '5'", "root", False),
        (0o600, "mode: 0400", "root", False),
        (0o644, "mode: 0400", "'7'", True),
    ],
)
def test_a_secret_with_fewer_readers_than_under_compose_gets_a_note(checkout, of_file, keys, user, is_noted):
    checkout.key_owner = 999 if of_file != 0o644 else 0
    checkout.key.chmod(of_file)
    result = checkout.convert(f"user: {user}, secrets: [{{source: key, {keys}}}]")
    assert any("fewer users" in text for text in texts(result, Weight.DIFFERENCE)) == is_noted
    assert all(note.harmless for note in result.notes)
