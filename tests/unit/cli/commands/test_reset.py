"""`kybern reset` deletes what Kybern created, and nothing else."""

import io
import os
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from cli.cluster.host import cleanup, reset_steps
from cli.commands import reset
from kybern.api import errors, resources
from kybern.client.fake import FakeClient
from kybern.clock import SystemClock
from kybern.errors import UserError
from kybern.formats.trash import Removal
from kybern.host import drain
from node.volumes.trash import Trash
from tests.unit.cli.cluster.fleet.volumes import CLAIMS, VOLUMES, claim, node, volume
from tests.unit.node.volumes.fs.trees import nest

VOLUME = "volumes/pvc-0f8fad5b-d9cb-469f-a165-70867728950e_default_db"
OURS = [
    "etc/pki/ca.key",
    "etc/admin.kubeconfig",
    "data/store/lock",
    "data/store/log/1",
    f"data/{VOLUME}/rows",
    f"data/{VOLUME.replace('/', '/.')}.identity",
]
THEIRS = ["etc/audit.yaml", "etc/pki/web.key", "data/photos/1", "data/volumes/static/rows", "data/node/package.json"]


@pytest.fixture
def run(tmp_path, monkeypatch):
    class NoServices:
        def stop(self, names):
            return []

    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(reset_steps, "service_manager", lambda _: NoServices())

    def run(names, *, yes=True, **options):
        for name in names:
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).touch()
        reset.reset(yes=yes, folder=tmp_path / "etc", data=tmp_path / "data", **options)

    return run


def files(root):
    return sorted(str(path.relative_to(root)) for path in root.rglob("*") if path.is_file())


def test_reset_leaves_nothing_of_its_own(tmp_path, run):
    run(OURS)
    assert list(tmp_path.iterdir()) == []


def test_reset_removes_a_volume_of_any_depth(tmp_path, run):
    (tmp_path / "data" / VOLUME).mkdir(parents=True)
    nest(tmp_path / "data" / VOLUME, 1500)
    run(OURS)
    assert list(tmp_path.iterdir()) == []


def test_reset_keeps_and_names_what_it_did_not_create(tmp_path, run, capsys):
    run(OURS + THEIRS)
    assert files(tmp_path) == sorted(THEIRS)
    assert "node, photos, volumes" in capsys.readouterr().out


def test_reset_does_not_descend_into_a_mount(tmp_path, run, monkeypatch):
    share = f"data/{VOLUME}/share"
    monkeypatch.setattr(cleanup, "mount_points", lambda: [tmp_path.resolve() / share])
    with pytest.raises(UserError, match="share is mounted"):
        run([*OURS, f"{share}/rows"])
    assert {f"{share}/rows", "etc/pki/ca.key"} <= set(files(tmp_path))


def test_reset_asks_before_it_deletes_data_without_a_configuration(tmp_path, run, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO())
    with pytest.raises(UserError, match="not confirmed"):
        run(OURS, yes=False)
    assert files(tmp_path) == sorted(OURS)


@pytest.fixture
def api(monkeypatch):
    """Makes the machine the node n1 of a cluster."""
    client = FakeClient(clock=SystemClock())
    for name in ("n1", "n2"):
        client.put(resources.NODES, node(name))
    monkeypatch.setattr(reset_steps, "load_config", lambda *_: SimpleNamespace(name="n1", tls=None))
    monkeypatch.setattr(reset_steps, "connect_to_masters", lambda *_: nullcontext(client))
    monkeypatch.setattr(reset_steps, "subprocess", SimpleNamespace(run=lambda *_, **__: SimpleNamespace(returncode=0)))
    return client


def test_reset_names_the_claims_before_it_asks(run, api, monkeypatch, capsys):
    stored = volume("db", "n1")
    stored["metadata"]["name"] = VOLUME.removeprefix("volumes/").partition("_")[0]
    stored["spec"]["hostPath"]["path"] = f"/data/{VOLUME}"
    api.put(VOLUMES, stored)
    api.put(CLAIMS, claim("db"))
    monkeypatch.setattr("sys.stdin", io.StringIO())
    with pytest.raises(UserError, match="not confirmed"):
        run([*OURS, f"data/{VOLUME}_older/rows"], yes=False)
    said = capsys.readouterr().err
    assert "default/db (1Gi, last backup 30d ago)" in said
    assert f"{VOLUME}_older" in said


def test_keep_volumes_leaves_all_that_is_in_their_folder(tmp_path, run):
    names = [*OURS, "data/volumes/.aside/copy/rows"]
    run(names, keep_volumes=True)
    assert files(tmp_path) == sorted(name for name in names if name.startswith("data/volumes/"))


def test_reset_deletes_no_replica_while_the_api_does_not_answer(tmp_path, run, api, monkeypatch):
    async def silent(*_, **__):
        raise errors.unavailable("no master answers")

    monkeypatch.setattr(api, "list", silent)
    run([f"data/{VOLUME.replace('_db', '_replicated')}/rows"])
    replica = f"data/{VOLUME.replace('default_db', 'replicated')}/data"
    with pytest.raises(UserError, match="whether another node has a current copy"):
        run([replica])
    run([], keep_volumes=True)
    assert files(tmp_path) == [replica]
    run([], drain=False)
    assert files(tmp_path) == []


@pytest.mark.usefixtures("api")
def test_reset_stops_if_its_copy_became_the_last_during_the_drain(tmp_path, run, monkeypatch):
    async def evict(client, *_):
        client.put(VOLUMES, volume("db", "n1", standing="Stale"))

    monkeypatch.setattr(drain, "evict", evict)
    with pytest.raises(UserError, match="only current copy of default/db"):
        run(OURS)
    assert files(tmp_path) == sorted(OURS)


def discard(root, disk, reason):
    """Put a volume into the trash; returns its file there."""
    (path := root / disk / VOLUME).mkdir(parents=True)
    (path / "rows").touch()
    entry = Trash(root / "data/node", SystemClock()).discard(path, reason)
    return entry / path.name / "rows"


@pytest.mark.parametrize("keep_volumes", [False, True])
@pytest.mark.parametrize("disk", ["data", "other disk"])
def test_reset_keeps_and_names_data_that_is_set_aside(tmp_path, run, capsys, disk, keep_volumes):
    rows = discard(tmp_path, disk, Removal.UNKNOWN)
    run([*OURS, "data/node/agent.lock"], keep_volumes=keep_volumes)
    said = capsys.readouterr().out
    assert rows.exists()
    assert f"note: {rows.parent} stays" in said
    assert "did not create" not in said


def test_reset_removes_a_trash_without_data_and_the_marks_of_transfers(tmp_path, run):
    run(["data/volumes/.trash/20260101-0123abcd/record.json", f"data/{VOLUME.replace('/', '/.')}_0123abcd.unconfirmed"])
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("keep_volumes", [False, True])
def test_reset_names_deleted_claims_and_treats_them_as_the_volumes(tmp_path, run, capsys, keep_volumes):
    rows = discard(tmp_path, "data", Removal.DELETED)
    run([*OURS, "data/node/agent.lock"], keep_volumes=keep_volumes)
    assert str(rows.parent) in "".join(capsys.readouterr())
    assert rows.exists() == any(tmp_path.iterdir()) == keep_volumes


@pytest.mark.usefixtures("api")
def test_reset_sets_aside_a_directory_that_no_volume_names(tmp_path, run, capsys):
    run(OURS, drain=False)
    run([], drain=False)
    (rows,) = tmp_path.rglob("rows")
    said = capsys.readouterr()
    assert f"note: {rows.parent} stays" in said.out
    assert "will be deleted" not in said.err
    assert "B on the disk" in said.err


def test_reset_without_the_api_gives_sizes_and_a_warning(run, capsys):
    run(OURS)
    assert "B on the disk; it may be a claim's only copy" in capsys.readouterr().err


def test_reset_marks_a_retained_volume(run, api, capsys):
    stored = volume("db", "n1")
    stored["metadata"]["name"] = VOLUME.removeprefix("volumes/").partition("_")[0]
    stored["spec"] |= {"hostPath": {"path": f"/data/{VOLUME}"}, "persistentVolumeReclaimPolicy": "Retain"}
    api.put(VOLUMES, stored)
    run(OURS, drain=False)
    assert "reclaim policy Retain" in capsys.readouterr().err
