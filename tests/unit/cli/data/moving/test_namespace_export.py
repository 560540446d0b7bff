"""An export has each claim's last files, or says what it lacks, however often it is interrupted."""

import io
import tarfile

import pytest

from cli.data.moving import folder, namespace_export, objects
from cli.data.moving.sources import Snapshot
from kybern.api import resources
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.batch import CRON_JOBS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS as CLAIMS
from kybern.api.kinds.core.volumes import VOLUME_HOLD
from kybern.api.records.routes.volume_exports import Note
from kybern.errors import UserError
from tests.integration.moving.other_cluster import Said


def stored(resource, name, metadata=None, **spec):
    return objects.stored(resource, {"metadata": {"name": name, "namespace": "shop", **(metadata or {})}, "spec": spec})


def owned_by(kind):
    return {"ownerReferences": [{"apiVersion": "v1", "kind": kind, "name": "x", "uid": "x", "controller": True}]}


class Source:
    """A namespace with a Deployment, and the claims `one` and `two`. Each has a file that is named after `rows`."""

    def __init__(self, path):
        self.path, self.rows, self.failing, self.unused = path, "old", "", ""
        self.checked, self.writers = list[str](), list[str]()
        self.web = stored(resources.DEPLOYMENTS, "web", {"managedFields": [{"manager": "helm"}]}, replicas=2)
        claims = [*(stored(CLAIMS, name, volumeName=name) for name in ("one", "two")), stored(CLAIMS, "unbound")]
        namespace = objects.stored(resources.NAMESPACES, {"metadata": {"name": "shop"}})
        self.snapshot = Snapshot("namespace 1", namespace, [*claims, self.web])

    async def read_snapshot(self, _lighten):
        return self.snapshot

    async def check_claim(self, claim):
        self.checked.append(claim)

    async def read_claim(self, claim, receiver):
        if claim == self.failing:
            raise UserError("the disk has failed")
        if claim == self.unused:
            return False
        with tarfile.open(fileobj=(data := io.BytesIO()), mode="w") as archive:
            archive.addfile(tarfile.TarInfo(self.rows))
        for part in (Note(begins=0), data.getvalue(), Note(complete=data.tell(), warnings=(f"{self.rows} rows",))):
            receiver.take(part)
        return True

    def read_image(self, image):
        raise AssertionError(image)

    async def stop(self, own):
        assert self.web in own
        self.web.spec["replicas"] = 0
        return self.writers

    async def export(self, *, stop=False, skip=()):
        await namespace_export.export(self, self.path, said := Said(), skip=skip, stop=self.stop if stop else None)
        return said.text

    async def interrupt(self, **options):
        self.failing = "two"
        with pytest.raises(UserError, match="the disk has failed"):
            await self.export(**options)
        self.failing = ""
        assert not folder.read_index(self.path).complete

    def exported(self):
        index, rows = folder.read_index(self.path), {}
        assert index.complete
        for claim, archive in index.volumes.items():
            assert archive is not None
            folder.verify(self.path, archive, lambda *_: None)
            with tarfile.open(self.path / archive.file) as reader:
                (rows[claim],) = reader.getnames()
        assert {file.stem for file in (self.path / folder.VOLUMES).iterdir()} == rows.keys()
        return rows


@pytest.fixture
def source(tmp_path):
    return Source(tmp_path / "export")


@pytest.mark.parametrize(
    ("stopped", "writers", "replicas", "stops", "first"),
    [
        (True, [], 0, True, "old"),
        (True, [], 2, True, "new"),
        (True, ["job"], 0, True, "new"),
        (False, [], 0, True, "new"),
        (False, [], 2, False, "old"),
    ],
)
async def test_stop_keeps_an_archive_only_if_nothing_has_run_since(source, stopped, writers, replicas, stops, first):
    source.writers = writers
    await source.interrupt(stop=stopped)
    source.rows, source.web.spec["replicas"] = "new", replicas
    said = await source.export(stop=stops)
    assert source.exported() == {"one": first, "two": "new"}
    assert [line for line in said.splitlines() if line.startswith("Claim one")] == [f"Claim one: {first} rows"]
    assert said.count("kubectl -n shop scale deployment/web --replicas=2\n") == stopped
    assert ("--stop does not end job" in said) == bool(writers)
    assert folder.read_index(source.path).stopped == (stops and not writers)


async def test_an_export_has_the_manifests_from_before_the_stop_and_names_what_it_lacks(source):
    source.snapshot.objects += [stored(CLAIMS, "fresh", volumeName="v"), stored(STATEFUL_SETS, "idle", replicas=0)]
    source.snapshot.objects.append(stored(CRON_JOBS, "dump", suspend=True))
    source.unused = "fresh"
    said = await source.export(stop=True, skip=["two"])
    assert source.exported() == {"one": "old"}
    assert source.checked == ["one", "fresh"]
    manifests = {each["metadata"]["name"]: each for _, each in folder.read_manifests(source.path)}
    assert list(manifests) == ["shop", "one", "unbound", "fresh", "web", "idle", "dump"]
    assert manifests["web"]["spec"] == {"replicas": 2}
    assert manifests["one"]["spec"] == {}
    assert folder.read_index(source.path).managers == {"Deployment.apps/web": [{"manager": "helm"}]}
    report = (source.path / folder.REPORT).read_text()
    for text in (
        "claim two with its data",
        "fresh: it has no archive",
        "0 replicas: statefulset/idle.",
        "`: cronjob/dump.",
    ):
        assert text in said
        assert text in report
    with pytest.raises(UserError, match="overwrites nothing"):
        await source.export()


async def test_a_resumed_export_misses_no_claim_and_mixes_no_sources(source):
    await source.interrupt()
    await source.interrupt()
    source.snapshot.origin = "namespace 2"
    with pytest.raises(UserError, match="another source"):
        await source.export()
    source.snapshot.origin = "namespace 1"
    source.snapshot.objects[2] = stored(CLAIMS, "unbound", volumeName="v")
    source.snapshot.objects.append(stored(CLAIMS, "three", volumeName="v"))
    with pytest.raises(UserError, match="three has got data"):
        await source.export()
    for name in ("one", "two"):
        (source.path / f"volumes/{name}.tar.partial-1").mkdir()
    (source.path / "volumes/two.tar").touch()
    await source.export(skip=["one", "two", "three"])
    assert source.exported() == {"one": "old", "unbound": "old"}
    assert folder.read_index(source.path).skipped == ["three", "two"]


@pytest.mark.parametrize(
    ("obstacle", "message"),
    [
        (stored(CLAIMS, "raw", volumeName="v", volumeMode="Block"), "raw cannot be exported: it is a block device"),
        (stored(CLAIMS, "lost", {"annotations": {VOLUME_HOLD: "x"}}), "lost cannot be exported: no backup"),
        (stored(CLAIMS, "going", {"deletionTimestamp": "2027-01-01T00:00:00Z"}), "going is being deleted"),
        (
            stored(STATEFUL_SETS, "db", persistentVolumeClaimRetentionPolicy={"whenScaled": "Delete"}),
            "delete its claims",
        ),
    ],
)
async def test_an_export_that_would_lose_data_changes_nothing(source, obstacle, message):
    ephemeral = stored(CLAIMS, "scratch", {"deletionTimestamp": "2027-01-01T00:00:00Z", **owned_by("Pod")})
    source.snapshot.objects += [ephemeral, obstacle]
    source.snapshot.unreadable["lost"] = "no backup"
    with pytest.raises(UserError, match=message) as refusal:
        await source.export(stop=True)
    assert source.web.spec["replicas"] == 2
    assert not source.path.exists()
    assert refusal.value.hint


async def test_skip_must_name_a_claim(source):
    with pytest.raises(UserError, match="there is no claim web"):
        await source.export(skip=["web"])
