"""What the files, folders and volumes of a project become."""

from __future__ import annotations

import io
import os
import shutil
import subprocess
import tarfile
from collections.abc import Iterable
from pathlib import Path

import msgspec
import pytest

from cli.compose.cluster.state import State, record_name, record_object
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.convert.storage import local_files
from cli.compose.convert.storage.local_files import Tree
from cli.compose.draft.container_data import protect
from cli.compose.draft.options import Consent
from cli.compose.errors import ComposeError
from cli.compose.mounted import Kind, Location, Mounted, Record, locations_of
from cli.compose.notes import Note, Weight
from cli.compose.observe.claim_sources import plan_copies, volumes_left_behind
from cli.compose.plan.guards.claim_changes import judge
from kybern.api.helpers.volume_binding import SAME_NODE_AS, StorageObject
from kybern.claims.whereabouts import Facts
from tests.unit.cli.compose.converted import converted, service, texts
from tests.unit.cli.compose.projects import claims, fake_docker, project, write

COPY = "a read-only copy"
NEW = State("shop", {}, {})


def mounted(result: ConvertedProject) -> dict[str, str]:
    services = (mounts for workload in result.workloads for mounts in locations_of(workload.document).values())
    return {target: str(at).removeprefix("the volume ") for mounts in services for target, at in mounts.items()}


@pytest.mark.parametrize(
    ("mounts", "expected"),
    [
        (["./data:/a"], {"/a": "folder-data"}),
        (["./data:/a:ro"], {"/a": COPY}),
        (["./data:/a:ro", "./data:/b"], {"/a": "folder-data", "/b": "folder-data"}),
        (["./data/db:/a", "./data:/b"], {"/a": "folder-data/db", "/b": "folder-data"}),
        (["./data/db:/a", "./data:/b:ro"], {"/a": "folder-data-db", "/b": COPY, "/b/db": "folder-data-db"}),
        (["./app.conf:/a ./app.db:/b"], {"/a": COPY, "/b": "folder-app-db/app.db"}),
    ],
)
def test_what_a_path_becomes(tmp_path: Path, mounts: list[str], expected: dict[str, str]) -> None:
    write(tmp_path, "data/db/table", "app.conf", "app.db")
    assert mounted(project(tmp_path, *mounts)) == expected


def test_a_claim_is_filled_from_its_outermost_folder_and_similar_names_stay_apart(tmp_path: Path) -> None:
    write(tmp_path, "a_b/inner/file", "a-b/file")
    origins = project(tmp_path, "./a_b/inner:/a ./a_b:/b ./a-b:/c").origins
    assert list(origins.values()) == [tmp_path / "a_b", tmp_path / "a-b"]


def test_a_writable_folder_follows_only_if_git_tracks_all_of_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = {"code": (b"a/main.py\0", b"a/__pycache__/\0"), "used": (b"seed\0", b"row\0"), "kept": (b".gitkeep\0", b"")}

    def git(command: list[str], cwd: Path, **_: object) -> subprocess.CompletedProcess[bytes]:
        return subprocess.CompletedProcess(command, 0, files[cwd.name]["--others" in command], b"")

    monkeypatch.setattr(subprocess, "run", git)
    write(tmp_path, "code/a/main.py", "used/seed", "kept/.gitkeep")
    result = project(tmp_path, "./code:/a ./used:/b ./kept:/c")
    assert mounted(result) == {"/a": COPY, "/b": "folder-used", "/c": "folder-kept"}


@pytest.mark.parametrize("folders_on", ["", "n1"])
def test_another_checkout_without_data_and_options_gives_the_same_manifests(tmp_path: Path, folders_on: str) -> None:
    ours, theirs = tmp_path / "ours", tmp_path / "ci/theirs"
    write(ours, "data/row", "app.db", "conf/a/b.conf", "../outside/row", "films/one")
    shutil.copytree(ours / "conf", theirs / "conf")
    mounts = f"./data:/a ./app.db:/b ./conf:/c:ro {tmp_path}/outside:/d ./films:/e /proc:/f db:/g"
    options = {"chosen": {f"{ours}/films": "n1:/srv/films"}, "skipped": frozenset(["/proc"]), "volume_size": "2Gi"}
    first = project(ours, mounts, folders_on=folders_on, **options)
    second = project(theirs, mounts, mounted=Mounted(dict.fromkeys(claims(first), "2Gi"), record=first.record))
    assert second.manifests() == first.manifests()
    assert second.record == first.record
    assert mounted(first)["/c"] == COPY
    assert mounted(first)["/e"] == "n1:/srv/films"


def test_a_project_without_a_record_keeps_what_it_mounts(tmp_path: Path) -> None:
    write(tmp_path, "a/file", "a/inner/file", "app.conf")
    present = {
        "/a": Location(Kind.DATA, "folder-a"),
        "/b": Location(Kind.DATA, "folder-a-inner"),
        "/c": Location(Kind.NODE, node="n1", path=f"{tmp_path}/app.conf"),
    }
    cluster = Mounted({"folder-a": "1Gi", "folder-a-inner": "1Gi"}, {"s0": present})
    result = project(tmp_path, "./a:/a:ro ./a/inner:/b ./app.conf:/c /var/run/docker.sock:/d", mounted=cluster)
    assert locations_of(result.workloads[0].document) == {"s0": present}
    assert result.origins == {}
    assert all(note.weight is not Weight.BLOCKS for note in result.notes)


def test_a_large_folder_of_code_gets_a_claim_for_each_version(tmp_path: Path) -> None:
    write(tmp_path, "app/lib/big", "app/.git/config", "app/uploads/row", content="x" * 1_100_000)
    (tmp_path / "app/lib/link").symlink_to("big")

    def copy() -> tuple[str, Tree]:
        origins = project(tmp_path, "./app:/app:ro ./app/uploads:/app/uploads").origins
        return next((claim, tree) for claim, tree in origins.items() if isinstance(tree, Tree))

    claim, tree = copy()
    with tarfile.open(fileobj=io.BytesIO(b"".join(tree.archive()))) as archive:
        assert archive.getnames() == [".", "lib", "lib/big", "lib/link", "uploads"]
    write(tmp_path, "app/uploads/row")
    assert copy()[0] == claim
    write(tmp_path, "app/lib/big")
    assert copy()[0] != claim
    with pytest.raises(OSError, match="changed during the apply"):
        b"".join(tree.archive())


def test_services_that_share_volumes_are_placed_together(tmp_path: Path) -> None:
    result = project(tmp_path, "./a:/a", "./b:/b", "./a:/a ./b:/b /n:/n", "./c:/c", chosen={"/n": "n2:/n"})
    neighbours = {name: c["metadata"].get("annotations", {}).get(SAME_NODE_AS) for name, c in claims(result).items()}
    assert neighbours == {"folder-a": "folder-b", "folder-b": "folder-a", "folder-c": None}
    selectors = [workload.document["spec"]["template"]["spec"].get("nodeSelector") for workload in result.workloads]
    assert selectors == [{"kubernetes.io/hostname": "n2"}] * 3 + [None]


def test_x_kybern_sets_class_size_and_backup_hooks(tmp_path: Path) -> None:
    text = """
    services: {db: {image: a, volumes: ['db:/db'], x-kybern: {backup: {pre: lock, post: [un, lock], timeout: 2m}}}}
    volumes: {db: {x-kybern: {class: replicated, size: 50Gi}}}
    """
    result = converted(tmp_path, text)
    spec = claims(result)["db"]["spec"]
    assert spec["storageClassName"] == "replicated"
    assert spec["resources"]["requests"]["storage"] == "50Gi"
    annotations = result.workloads[0].document["spec"]["template"]["metadata"]["annotations"]
    hooks = [annotations[f"backup.kybern.io/{key}"] for key in ("pre-hook", "post-hook", "timeout")]
    assert hooks == ["lock", '["un", "lock"]', "120s"]
    for wrong in ("prae: x", "timeout: 2h", "pre: {a: b}"):
        with pytest.raises(ComposeError, match=r"services\.web\.x-kybern\.backup\."):
            service(tmp_path, f"x-kybern: {{backup: {{{wrong}}}}}")


@pytest.mark.parametrize(
    ("keys", "annotation"), [("pause: true", "true"), ("pause: false", "false"), ("post: x", None)]
)
def test_a_service_demands_or_refuses_the_backups_pause(tmp_path: Path, keys: str, annotation: str | None) -> None:
    result = converted(tmp_path, f"services: {{db: {{image: a, x-kybern: {{backup: {{{keys}}}}}}}}}")
    annotations = result.workloads[0].document["spec"]["template"]["metadata"]["annotations"]
    assert annotations.get("backup.kybern.io/pause") == annotation


@pytest.mark.parametrize("writable", [False, True])
def test_data_that_a_container_writes_to_is_not_copied(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, writable: bool
) -> None:
    write(tmp_path, "data/inner/row")
    folder = {"Source": f"{tmp_path}/data/inner", "RW": writable}
    fake_docker(tmp_path, monkeypatch, folder, {"Name": "shop_db", "RW": writable})
    result = project(tmp_path, "./data:/a db:/b")
    copies, notes = plan_copies(result, NEW, with_data=True)
    assert [copy.claim for copy in copies] == ["folder-data", "db"]
    assert [note.weight for note in notes] == [Weight.BLOCKS] * 2 * writable
    assert plan_copies(result, NEW, with_data=False) == ([], [])
    assert plan_copies(result, State("shop", {}, claims(result)), with_data=True) == ([], [])


@pytest.mark.parametrize(
    ("info", "mounted_folder", "by_engine"),
    [("{} name=rootless", "data", True), ("{} name=rootless", "other", False), ("{} name=seccomp", "data", False),
     ("not-{} name=rootless", "data", False)],
)  # fmt: skip
def test_only_this_computers_rootless_docker_reads_the_folders_that_it_has_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, info: str, mounted_folder: str, by_engine: bool
) -> None:
    write(tmp_path, "data/row")
    fake_docker(tmp_path, monkeypatch, {"Source": f"{tmp_path}/{mounted_folder}", "RW": True})
    docker = tmp_path / "bin/docker"
    docker.write_text(docker.read_text().replace("esac", f"info) echo {info.format(os.uname().nodename)};; esac"))
    (copy,), _ = plan_copies(project(tmp_path, "./data:/a"), NEW, with_data=True)
    assert copy.by_engine == by_engine


@pytest.mark.parametrize(("offset", "mode", "warnings"), [(1, 0o755, 1), (0, 0o755, 0), (1, 0o777, 0)])
def test_a_folder_whose_copy_the_service_cannot_write_to_gets_a_warning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, offset: int, mode: int, warnings: int
) -> None:
    write(tmp_path, "data/row")
    (tmp_path / "data").chmod(mode)
    fake_docker(tmp_path, monkeypatch)
    text = f"services: {{s0: {{image: a, user: '{os.getuid() + offset}', volumes: ['./data:/a']}}}}"
    _, notes = plan_copies(converted(tmp_path, text), NEW, with_data=True)
    assert ["its copy keeps that owner" in note.text for note in notes] == [True] * warnings


def test_an_anonymous_volume_gets_the_data_of_its_container(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fake_docker(tmp_path, monkeypatch, {"Name": "shop_db", "Destination": "/a", "RW": False})
    result = project(tmp_path, "/a /b")
    (copy,), _ = plan_copies(result, NEW, with_data=True)
    assert copy.claim == mounted(result)["/a"]
    assert copy.source == "Docker's volume shop_db"


def test_data_that_is_missing_or_unreadable_blocks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fake_docker(tmp_path, monkeypatch)
    write(tmp_path, "data/.gitkeep")
    interrupted = State("shop", {record_name("shop"): record_object("shop", Record(filled=("folder-data",)))}, {})
    result = project(tmp_path, "./data:/a")
    copies, _ = plan_copies(result, interrupted, with_data=True)
    (note,) = judge(result, interrupted.mounted(), Facts("shop"), copies, removed=(), consent=Consent()).notes
    assert note.weight == Weight.BLOCKS
    assert "does not have its data" in note.text
    # Root may read everything.
    monkeypatch.setattr(os, "access", lambda *_: False)
    (note,) = plan_copies(result, NEW, with_data=True)[1]
    assert note.weight == Weight.BLOCKS
    assert "cannot be read whole" in note.text


def blockers(notes: Iterable[Note]) -> str:
    return "\n".join(note.text for note in notes if note.weight is Weight.BLOCKS)


def as_released() -> State:
    """The service s0, which an earlier release has started without its mounts."""
    spec = {"replicas": 1, "template": {"metadata": {}, "spec": {"containers": [{"name": "s0", "image": "old"}]}}}
    return State("shop", {("Deployment", "s0"): {"kind": "Deployment", "metadata": {"name": "s0"}, "spec": spec}}, {})


def test_upgrade_does_not_replace_a_containers_data_by_the_local_folder(tmp_path: Path) -> None:
    write(tmp_path, "data/stale")
    state = as_released()
    result = project(tmp_path, "./data:/a", mounted=state.mounted())
    assert "kybern volume import shop/folder-data" in blockers(protect(result, state).notes)
    assert not blockers(protect(result, State("shop", state.owned, claims(result))).notes)


@pytest.mark.parametrize("mount", [".:/app", "./src:/app", "/lib/modules:/m", "/var/log:/logs:ro"])
def test_upgrade_leaves_a_service_without_its_source_code_and_system_folders(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mount: str
) -> None:
    write(tmp_path, "src/main.py", "data/row")
    monkeypatch.setattr(local_files, "is_committed", lambda folder: folder.name == "src")
    text = f"services: {{s0: {{build: ., volumes: ['{mount}', './data:/data']}}}}"
    result = converted(tmp_path, text, ConvertOptions(mounted=as_released().mounted()))
    assert mounted(result) == {"/data": "folder-data"}
    assert blockers(result.notes) == ""


def test_source_code_that_is_copied_only_once_is_reported(tmp_path: Path) -> None:
    notes = converted(tmp_path, "services: {s0: {build: ., volumes: ['.:/app']}}").notes
    assert any("hides the code of each new build" in note.text for note in notes)
    assert all("if it holds no data" in note.text for note in notes if "--skip-mount" in note.text)


@pytest.mark.parametrize("is_chosen", [False, True])
def test_a_checkout_with_an_empty_folder_does_not_empty_the_copy(tmp_path: Path, is_chosen: bool) -> None:
    write(tmp_path, "rules/.gitkeep", "rules/deny")
    chosen = {f"{tmp_path}/rules": "files"}
    cluster = Mounted(record=project(tmp_path, "./rules:/a:ro", chosen=chosen if is_chosen else {}).record)
    (tmp_path / "rules/deny").unlink()
    assert "is empty on this computer" in blockers(project(tmp_path, "./rules:/a:ro", mounted=cluster).notes)
    emptied = project(tmp_path, "./rules:/a:ro", mounted=cluster, chosen=chosen)
    later = project(tmp_path, "./rules:/a:ro", mounted=Mounted(record=emptied.record))
    assert not blockers([*emptied.notes, *later.notes])


def test_committed_files_do_not_stand_in_for_an_interrupted_copy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake_docker(tmp_path, monkeypatch)
    write(tmp_path, "data/seed")
    record = Record(project(tmp_path, "./data:/a").record.entries, filled=("folder-data",))
    state = State("shop", {record_name("shop"): record_object("shop", record)}, {})
    monkeypatch.setattr(local_files, "list_git_files", lambda _, *options: [] if options else ["seed"])
    result = project(tmp_path, "./data:/a", mounted=state.mounted())
    copies, _ = plan_copies(result, state, with_data=True)
    verdict = judge(result, state.mounted(), Facts("shop"), copies, removed=(), consent=Consent())
    assert "does not have its data" in blockers(verdict.notes)


def test_sudo_does_not_turn_the_users_data_into_an_empty_volume(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(tmp_path, "ann/data/row")
    monkeypatch.setattr(os.path, "expanduser", {"~": f"{tmp_path}/root", "~ann": f"{tmp_path}/ann"}.get)
    text = f"services: {{s0: {{image: a, volumes: ['{tmp_path}/root/data:/a']}}}}"
    assert not blockers(converted(tmp_path, text).notes)
    assert "sudo --preserve-env=HOME" in blockers(converted(tmp_path, text, environment={"SUDO_USER": "ann"}).notes)


def test_a_missing_folder_may_end_in_d(tmp_path: Path) -> None:
    assert mounted(project(tmp_path, "./conf.d:/etc/conf.d")) == {"/etc/conf.d": "folder-conf-d"}


def test_a_missing_folder_blocks_without_create_host_path(tmp_path: Path) -> None:
    mount = "{type: bind, source: ./nas, target: /a, bind: {create_host_path: false}}"
    result = converted(tmp_path, f"services: {{s0: {{image: a, volumes: [{mount}]}}}}")
    assert "create_host_path" in blockers(result.notes)


def test_a_docker_that_hangs_does_not_leave_volumes_empty(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def hang(command: list[str], **_: object) -> None:
        raise subprocess.TimeoutExpired(command, 60)

    fake_docker(tmp_path, monkeypatch)
    monkeypatch.setattr(subprocess, "run", hang)
    assert "has not answered" in blockers(plan_copies(project(tmp_path, "db:/a"), NEW, with_data=True)[1])


@pytest.mark.parametrize("error", ["Is the docker daemon running?", "permission denied"])
def test_a_docker_that_cannot_be_asked_blocks_and_no_docker_does_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: str
) -> None:
    fake_docker(tmp_path, monkeypatch)
    write(tmp_path, "bin/docker", content=f"#!/bin/sh\necho '{error}' >&2; exit 1")
    result = project(tmp_path, "db:/a")
    assert "may have the data of db" in blockers(plan_copies(result, NEW, with_data=True)[1])
    assert plan_copies(result, State("shop", {}, claims(result)), with_data=True) == ([], [])
    assert blockers(volumes_left_behind(result, NEW))
    # A project that has moved in from Docker gets a further service and volume, from a CI job without its data.
    grown = project(tmp_path, "", "db:/a")
    notes = [*plan_copies(grown, as_released(), with_data=True)[1], *volumes_left_behind(grown, as_released())]
    assert [note.weight for note in notes] == [Weight.DATA, Weight.DATA]
    (tmp_path / "bin/docker").unlink()
    copies, (note,) = plan_copies(result, NEW, with_data=True)
    assert copies == []
    assert note.weight == Weight.DATA
    assert "these start empty, because there is no `docker` command to ask: db" in str(note)


def test_the_data_of_an_uninspected_volume_is_not_left_behind(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fake_docker(tmp_path, monkeypatch, {"Name": "0123", "Destination": "/a"})
    assert "data for /a" in blockers(volumes_left_behind(project(tmp_path, ""), NEW))
    assert not volumes_left_behind(project(tmp_path, "/a"), NEW)


def test_a_claim_that_a_failed_import_has_left_is_filled_by_the_next_apply(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake_docker(tmp_path, monkeypatch)
    write(tmp_path, "data/row")
    result = project(tmp_path, "./data:/a")
    state = State("shop", {}, claims(result))
    claim = state.claims["folder-data"]
    claim["metadata"]["annotations"] = {"kybern.io/volume-hold": "it waits for its import"}
    result = project(tmp_path, "./data:/a", mounted=state.mounted())
    copies, notes = plan_copies(result, state, with_data=True)
    assert [copy.claim for copy in copies] == ["folder-data"]
    assert notes == []
    assert "waits for an import" in blockers(plan_copies(result, state, with_data=False)[1])
    claim["spec"]["volumeName"] = "has-the-data"
    assert plan_copies(result, state, with_data=True) == ([], [])


def test_another_projects_claim_does_not_stand_in_for_a_local_folder(tmp_path: Path) -> None:
    write(tmp_path, "data/row")
    others = converted(tmp_path, "services: {db: {image: a, volumes: ['./data:/a']}}", name="blog")
    state = State("shop", {}, claims(others))
    result = project(tmp_path, "./data:/a", mounted=state.mounted())
    facts = Facts("shop", [msgspec.convert(claim, StorageObject) for claim in state.claims.values()])
    for consent, is_stopped in (
        (Consent(), True),
        (Consent(no_data=True), False),
        (Consent(share=["folder-data"]), False),
    ):
        verdict = judge(result, state.mounted(), facts, (), removed=(), consent=consent)
        assert ("belongs to the project blog" in blockers(verdict.notes)) == is_stopped


def test_a_volume_that_keeps_a_replicated_one_from_failing_over_is_reported(tmp_path: Path) -> None:
    text = "services: {db: {image: a, volumes: ['db:/db', /b]}}\nvolumes: {db: {x-kybern: {class: replicated}}}"
    assert any("cannot fail over" in note.text for note in converted(tmp_path, text).notes)
    assert not converted(tmp_path, text.replace(", /b", "")).notes


@pytest.mark.parametrize(("server", "blocks"), [("n1", False), ("n2", True)])
def test_services_on_two_servers_cannot_share_a_new_volume(tmp_path: Path, server: str, blocks: bool) -> None:
    service = "{image: a, volumes: ['data:/data'], deploy: {placement: {constraints: [node.hostname == %s]}}}"
    result = converted(tmp_path, f"services: {{a: {service % 'n1'}, b: {service % server}}}\nvolumes: {{data: }}")
    assert any("for other nodes" in text for text in texts(result, Weight.BLOCKS)) == blocks
