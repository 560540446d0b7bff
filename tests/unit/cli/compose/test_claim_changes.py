"""What an edit of a project does to its claims. The real code decides, and a dictionary stands in for the cluster."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import msgspec
import pytest
import yaml

from cli.compose import naming
from cli.compose.cluster.objects import CLAIM, ObjectName, name_of
from cli.compose.cluster.state import State, record_name, record_object
from cli.compose.convert.conversion import convert
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.convert.storage import local_files
from cli.compose.draft import renames
from cli.compose.draft.options import Consent
from cli.compose.errors import ComposeError
from cli.compose.load.project import LoadOptions, Project, load
from cli.compose.mounted import Entry, Kind, Location, Record
from cli.compose.notes import Weight
from cli.compose.observe.claim_sources import Copy, record_after
from cli.compose.observe.leftovers import removals
from cli.compose.plan.deletions import Deletion, plan_deletion
from cli.compose.plan.guards.claim_changes import Verdict, judge
from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.records.routes.volume_trash import Item
from kybern.claims.users import WORKLOAD_KINDS, users_in
from kybern.claims.whereabouts import Facts
from kybern.document import Document

NOW = datetime(2030, 1, 2, tzinfo=UTC)


class StoppedError(Exception):
    pass


@dataclass
class Cluster:
    """A fake namespace. `docker` has this computer's Docker volumes, and `copied` lists the copies that were made."""

    folder: Path
    docker: set[str] = field(default_factory=set)
    owned: dict[ObjectName, Any] = field(default_factory=dict)
    foreign: list[Document] = field(default_factory=list)
    trash: list[Item] = field(default_factory=list)
    copied: list[str] = field(default_factory=list)
    # The claims that exist although no deploy has created them.
    borrowed: dict[str, Any] = field(default_factory=dict)
    has_namespace: bool = True

    def load(self, services: Mapping[str, str], volumes: str) -> Project:
        """Load a project. Each service is written as its mounts, optionally followed by `;` and further YAML fields."""
        parts = {name: text.partition(";") for name, text in services.items()}
        documents = {
            name: {
                "image": "postgres:17",
                "restart": "always",
                "volumes": mounts.split(),
                **yaml.safe_load(f"{{{more}}}"),
            }
            for name, (mounts, _, more) in parts.items()
        }
        file = self.folder / "compose.yaml"
        file.write_text(json.dumps({"services": documents, "volumes": yaml.safe_load(f"{{{volumes}}}")}))
        return load(LoadOptions([file], name="shop"))

    def claims(self) -> dict[str, Any]:
        return {name: each for (kind, name), each in self.owned.items() if kind == CLAIM} | self.borrowed

    def facts(self) -> Facts:
        claims = [msgspec.convert(each, StorageObject) for each in self.claims().values()]
        workloads = [each for (kind, _), each in self.owned.items() if kind in WORKLOAD_KINDS]
        facts = Facts("shop", claims, workloads=[*workloads, *self.foreign], trash=self.trash)
        return facts if self.has_namespace else replace(facts, has_namespace=False)

    def apply(
        self, services: Mapping[str, str], volumes: str = "", rename: str = "", *, prune: bool = False, **consent: Any
    ) -> Verdict:
        project = self.load(services, volumes)
        state = State("shop", self.owned, self.claims())
        settings = renames.on_top_of(ConvertOptions(), state, project, renames.parse_flags(rename.split()))
        converted, mounted = convert(project, settings, "shop"), settings.mounted
        copies = [
            Copy(claim, origin, 0)
            for claim, origin in converted.origins.items()
            if claim not in state.filled and (isinstance(origin, Path) or getattr(origin, "name", "") in self.docker)
            if not consent.get("no_data")
        ]
        plan = removals(converted, state, mounted.renamed)
        removed = [*plan.outdated, *(plan.orphans if prune else ())]
        verdict = judge(converted, mounted, self.facts(), copies, removed=removed, consent=Consent(**consent))
        if blockers := [note.text for note in verdict.notes if note.weight is Weight.BLOCKS]:
            raise StoppedError("\n".join(blockers))
        self.store(record_after(mounted.record, converted, copies))
        self.copied += [copy.claim for copy in copies]
        for name in removed:
            del self.owned[name]
        for document in converted.manifests():
            bound = {"spec": {**document["spec"], "volumeName": "v"}} if document["kind"] == CLAIM else {}
            if not (bound and name_of(document)[1] in self.borrowed):
                self.owned[name_of(document)] = {**document, **bound}
        return verdict

    def delete(self, *, volumes: bool, project: Project | None = None) -> Deletion:
        deletion = plan_deletion(
            "shop", self.owned, volumes=volumes, project=project, facts=self.facts(), all_data=True
        )
        if deletion.record is not None:
            self.store(deletion.record)
        for name in deletion.doomed:
            del self.owned[name]
        return deletion

    def store(self, record: Record) -> None:
        self.owned[record_name("shop")] = record_object("shop", record)

    def as_released(self) -> None:
        """Leave in the record only what earlier releases wrote."""
        record = State("shop", self.owned, {}).record
        del self.owned[record_name("shop")]
        if record.entries or record.filled:
            self.store(Record(record.entries, record.filled))

    def mounts(self) -> dict[str, str]:
        return {f"{user.container}:{user.path}": user.claim for user in users_in(self.facts().workloads, ())}

    def undelete(self, claim: str) -> None:
        self.borrowed[claim] = {**self.owned.pop((CLAIM, claim)), "metadata": {"name": claim}}

    def lose_namespace(self) -> None:
        self.trash += [
            Item(f"e-{name}", "n1", "/t", time=NOW, claim=f"shop/{name}") for k, name in self.owned if k == CLAIM
        ]
        self.owned.clear()


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    monkeypatch.setattr(local_files, "list_git_files", lambda *_: None)
    for name in ("data", "moved"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "rows").write_text("moving day")
    return Cluster(tmp_path, docker={"shop_db"})


def said(verdict: Verdict) -> str:
    return "\n".join(note.text for note in verdict.notes)


def other(kind: str, claim: str, image: str = "other", **metadata: Any) -> Document:
    pod = {
        "containers": [{"name": "db", "image": image, "volumeMounts": [{"name": "v", "mountPath": "/d"}]}],
        "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": claim}}],
    }
    spec = pod if kind == "Pod" else {"template": {"spec": pod}}
    return {"kind": kind, "metadata": {"name": "other", **metadata}, "spec": spec}


DB = {"db": "db:/d"}
SPELLINGS = (
    ("db", "db: "),
    ("db", "db: {name: shop_db}"),
    ("pg", "pg: {name: shop_db}"),
    ("pg", "pg: {name: shop_db, external: true}"),
    ("shop_db", "shop_db: {external: true}"),
)


@pytest.mark.parametrize("is_released", [False, True])
@pytest.mark.parametrize("first", range(2))
def test_a_volume_keeps_its_claim_however_its_name_is_spelled(cluster: Cluster, first: int, is_released: bool) -> None:
    cluster.apply(DB, SPELLINGS[first][1])
    before = cluster.mounts()
    for key, volumes in (*SPELLINGS[1:], SPELLINGS[0]):
        if is_released:
            cluster.as_released()
        assert not cluster.apply({"db": f"{key}:/d"}, volumes).notes
        assert cluster.mounts() == before
    assert len(cluster.copied) == 1


@pytest.mark.parametrize("with_file", [False, True])
def test_a_volume_that_has_become_external_is_not_deleted(cluster: Cluster, with_file: bool) -> None:
    cluster.apply(DB, "db: ")
    external = "db: {name: shop_db, external: true}"
    cluster.apply(DB, external)
    cluster.delete(volumes=True, project=cluster.load(DB, external) if with_file else None)
    cluster.apply(DB, external)
    assert cluster.mounts() == {"db:/d": "db"}
    assert cluster.copied == ["db"]


@pytest.mark.parametrize("is_down", [False, True])
@pytest.mark.parametrize(
    ("before", "after", "rename"),
    [
        ("db:/d", "new:/d", "db=new"),
        ("db:/d", "new:/elsewhere", "db=new"),
        ("./data:/d", "new:/d", "./data=new"),
        ("./data:/d", "./moved:/d", "./data=./moved"),
        ("db:/d", "./moved:/d", "db=./moved"),
        ("/d", "new:/d", "CLAIM=new"),
    ],
)
def test_another_volume_stops_the_apply_unless_it_is_a_rename(
    cluster: Cluster, before: str, after: str, rename: str, is_down: bool
) -> None:
    cluster.apply({"db": before}, "db: ")
    (claim,), copied = cluster.mounts().values(), [*cluster.copied]
    cluster.as_released()
    if is_down:
        cluster.delete(volumes=False)
    with pytest.raises(StoppedError, match=f"--leave-behind {claim} "):
        cluster.apply({"db": after}, "new: ", leave_behind=["another"], no_data=True)
    for option in (rename.replace("CLAIM", claim),) * 2 + ("",):
        cluster.apply({"db": after}, "new: ", option)
        assert list(cluster.mounts().values()) == [claim]
        assert cluster.copied == copied


def test_only_the_option_with_the_claims_name_leaves_a_volume_behind(cluster: Cluster) -> None:
    cluster.apply(DB, "db: ")
    with pytest.raises(StoppedError, match="--rename db=new keeps the data"):
        cluster.apply({"db": "new:/d"}, "new: ", force=True, prune=True)
    assert "db would be left behind" in said(cluster.apply({"db": "new:/d"}, "new: ", leave_behind=["db"]))
    assert not cluster.apply({"db": "new:/d"}, "new: ").notes
    with pytest.raises(StoppedError, match="the data in new would be left behind"):
        cluster.apply(DB, "db: ")


def test_force_conflicts_still_lets_a_folder_leave_its_claim(cluster: Cluster) -> None:
    cluster.apply({"db": "./data:/d"})
    assert "has its data in the volume folder-data" in said(cluster.apply({"db": "./moved:/d"}, force=True))


def test_a_volume_that_is_only_dropped_is_named(cluster: Cluster) -> None:
    cluster.apply({"db": "db:/d cache:/c", "web": "w:/w"}, "db: , cache: , w: ")
    verdict = cluster.apply(DB, "db: ", prune=True)
    assert [note.service for note in verdict.notes] == ["db", "web"]


def test_the_old_name_of_a_renamed_volume_is_free_and_its_source_is_not_copied_again(cluster: Cluster) -> None:
    cluster.apply(DB, "db: ")
    cluster.apply({"db": "new:/d"}, "new: ", "db=new")
    both = ({"db": "new:/d", "web": "db:/w"}, "new: , db: ")
    with pytest.raises(StoppedError, match="its newest data is in the claim db"):
        cluster.apply(*both)
    for _ in range(2):
        cluster.apply(*both, no_data=True)
        assert cluster.mounts()["db:/d"] == "db" != cluster.mounts()["web:/w"]


def test_copy_again_does_not_claim_to_know_which_data_is_newer(cluster: Cluster) -> None:
    cluster.apply(DB, "db: ")
    cluster.apply({"db": "new:/d"}, "new: ", "db=new")
    both = ({"db": "new:/d", "web": "db:/w"}, "new: , db: ")
    with pytest.raises(StoppedError) as stopped:
        cluster.apply(*both)
    claim = str(stopped.value).partition("--copy-again ")[2].split()[0]
    assert "the cluster's last copy is in the claim db" in said(cluster.apply(*both, copy_again=[claim]))


@pytest.mark.parametrize("mount", ["db:/d", "./data:/d", "/d"])
def test_a_renamed_service_gets_its_data_and_runs_once(cluster: Cluster, mount: str) -> None:
    cluster.apply({"db": f"{mount}; ports: ['81:80'], environment: [PASSWORD=a]"}, "db: ")
    (claim,) = cluster.mounts().values()
    cluster.as_released()
    with pytest.raises(StoppedError, match="--rename db=database"):
        cluster.apply({"database": mount}, "db: ", force=True)
    for option in ("db=database", "db=database", ""):
        assert not cluster.apply({"database": mount}, "db: ", option).notes
        assert cluster.mounts() == {"database:/d": claim}
    assert not [name for kind, name in cluster.owned if kind != CLAIM and name.startswith("db")]


def test_a_new_service_with_a_renamed_services_name_gets_a_claim_of_its_own(cluster: Cluster) -> None:
    cluster.apply({"db": "/d"})
    (claim,) = cluster.mounts().values()
    cluster.apply({"database": "/d"}, rename="db=database")
    for _ in range(2):
        cluster.apply({"database": "/d", "db": "/d"})
        assert cluster.mounts()["database:/d"] == claim != cluster.mounts()["db:/d"]


@pytest.mark.parametrize(
    ("before", "service", "after"), [("db", "pg", "pg"), ("data", "pg", "pg"), ("db", "pg", "data")]
)
def test_a_service_and_its_volume_are_renamed_at_once_as_the_message_says(
    cluster: Cluster, before: str, service: str, after: str
) -> None:
    cluster.apply({"db": f"{before}:/d"}, f"{before}: ")
    with pytest.raises(StoppedError) as stop:
        cluster.apply({service: f"{after}:/d"}, f"{after}: ", prune=True)
    cluster.apply({service: f"{after}:/d"}, f"{after}: ", " ".join(re.findall(r"--rename (\S+)", str(stop.value))))
    assert cluster.mounts() == {f"{service}:/d": before}


def test_another_program_at_the_same_path_is_no_rename(cluster: Cluster) -> None:
    cluster.apply(DB, "db: ")
    cluster.apply({"cache": "cache:/d; image: redis"}, "cache: ", prune=True)


@pytest.mark.parametrize(
    ("rename", "problem"),
    [
        ("db", "must be OLD=NEW"),
        ("db=absent", "no service or volume absent"),
        ("db=web", "still has the service db"),
        ("typo=web", "runs no service typo"),
        ("typo=new", "no volume or claim typo"),
        ("db=new", "still that of the volume db"),
    ],
)
def test_a_rename_that_does_not_fit_is_refused(cluster: Cluster, rename: str, problem: str) -> None:
    cluster.apply(DB, "db: ")
    with pytest.raises(ComposeError, match=problem):
        cluster.apply({**DB, "web": "new:/w"}, "db: , new: ", rename)


def test_services_share_a_volume_if_the_file_says_so(cluster: Cluster) -> None:
    assert not cluster.apply({**DB, "web": "db:/w"}, "db: ").notes
    assert "shares the volume db with web" in said(cluster.apply({**DB, "web": "db:/w", "cron": "db:/c"}, "db: "))
    # The service of a profile that is not active goes on running.
    cluster.apply({**DB, "web": "db:/w; profiles: [a]", "cron": "db:/c", "more": "db:/m"}, "db: ")
    assert "2 replicas write" in said(cluster.apply({"db": "db:/d; scale: 2"}, "db: ", prune=True))


@pytest.mark.parametrize("option", [{"prune": True}, {"share": ["db"]}])
def test_a_service_that_has_left_the_file_gets_company_only_on_request(
    cluster: Cluster, option: dict[str, Any]
) -> None:
    cluster.apply(DB, "db: ")
    cluster.apply({"reader": "db:/d:ro"}, "db: ")
    cluster.apply({"database": "db:/d"}, "db: ", **option)
    assert ("db:/d" in cluster.mounts()) == ("share" in option)


@pytest.mark.parametrize("option", [{"rename": "db=database"}, {"share": ["n1:/srv/db"]}])
def test_a_folder_of_a_node_gets_no_second_writer_either(cluster: Cluster, option: dict[str, Any]) -> None:
    location = Location(Kind.NODE, node="n1", path="/srv/db")
    cluster.store(Record((Entry(("data",), location, chosen=True),)))
    cluster.apply({"db": "./data:/d"})
    cluster.apply({"reader": "./data:/d:ro"})
    with pytest.raises(StoppedError, match="write to n1:/srv/db while db does"):
        cluster.apply({"database": "./data:/d"})
    cluster.apply({"database": "./data:/d"}, **option)
    cluster.apply({"database": "./data:/d"})


def test_a_writer_of_another_project_stops_the_apply_unless_the_volume_is_meant_for_both(cluster: Cluster) -> None:
    cluster.foreign = [other("StatefulSet", "db", labels={naming.PROJECT: "old"})]
    with pytest.raises(StoppedError, match=r"while statefulset/other does.*--share db"):
        cluster.apply(DB, "db: ")
    assert "while statefulset/other does" in said(cluster.apply(DB, "db: {name: db}"))
    assert "used by statefulset/other" in cluster.delete(volumes=True).remarks[0]
    assert (CLAIM, "db") in cluster.owned
    cluster.foreign = [other("Pod", "db")]
    assert "while pod/other does" in said(cluster.apply(DB, "db: "))
    assert "also used by pod/other" in cluster.delete(volumes=True).warnings[0]


def test_the_previous_writer_is_gone_before_the_next_starts(cluster: Cluster) -> None:
    cluster.apply({**DB, "web": ""}, "db: ")
    assert cluster.apply({"db": "c:/c", "web": "db:/d"}, "db: , c: ").stop_first == [("StatefulSet", "db")]
    cluster.delete(volumes=False)
    cluster.foreign = [other("Pod", "db", ownerReferences=[{"kind": "StatefulSet", "name": "db", "controller": True}])]
    assert cluster.apply({"database": "db:/d"}, "db: , c: ").awaited == [("Pod", "other")]


@pytest.mark.parametrize("is_released", [False, True])
@pytest.mark.parametrize("volumes", ["db: ", "db: {name: shop_db}"])
def test_a_deleted_volume_does_not_come_back_from_docker(cluster: Cluster, volumes: str, is_released: bool) -> None:
    cluster.apply(DB, "db: ")
    if is_released:
        cluster.as_released()
    for option in ({"no_data": True}, {"copy_again": ["db", "shop-db"]}):
        cluster.delete(volumes=True)
        with pytest.raises(StoppedError, match=r"deleted (shop-)?db, but Docker's volume shop_db still has older"):
            cluster.apply(DB, volumes, force=True)
        cluster.apply(DB, volumes, **option)
    assert len(cluster.copied) == 2


def test_a_project_that_has_copied_nothing_leaves_nothing(cluster: Cluster) -> None:
    cluster.apply({"db": "new:/d"}, "new: ")
    cluster.delete(volumes=True)
    assert not cluster.owned


def test_a_folder_that_is_copied_again_names_the_way_back_to_its_deleted_data(cluster: Cluster) -> None:
    service = {"db": "./data:/d"}
    cluster.apply(service)
    cluster.delete(volumes=True)
    cluster.trash.append(Item("entry", "n1", "/t", time=NOW, claim="shop/folder-data"))
    notes = said(cluster.apply(service))
    assert "the volume folder-data is filled from" in notes
    assert "To use that: kybern volume import shop/folder-data --from-trash entry --overwrite" in notes


def test_a_folder_is_copied_again_only_if_its_claim_was_deleted_with_the_project(cluster: Cluster) -> None:
    service = {"db": "./data:/d"}
    cluster.apply(service)
    cluster.delete(volumes=True)
    assert "was copied before" in said(cluster.apply(service))
    del cluster.owned[CLAIM, "folder-data"]
    with pytest.raises(StoppedError, match="--copy-again folder-data"):
        cluster.apply(service)


@pytest.mark.parametrize("volumes", [False, True])
@pytest.mark.parametrize(("mount", "rename"), [("new:/d", "db=new"), ("./moved:/d", "db=./moved")])
def test_an_undeleted_claim_stays_the_projects_through_a_delete(
    cluster: Cluster, mount: str, rename: str, volumes: bool
) -> None:
    cluster.apply(DB, "db: ")
    cluster.apply({"db": mount}, "new: ", rename)
    cluster.undelete("db")
    assert "`kubectl delete pvc db -n shop`" in cluster.delete(volumes=volumes).remarks[0]
    with pytest.raises(StoppedError, match="the data in db would be left behind"):
        cluster.apply({"db": "third:/d"}, "third: ")
    cluster.apply({"db": mount}, "new: ")
    assert cluster.mounts() == {"db:/d": "db"}


def test_the_way_back_needs_no_kubectl_although_the_namespace_is_gone(cluster: Cluster) -> None:
    cluster.apply(DB, "db: ")
    cluster.lose_namespace()
    cluster.has_namespace = False
    with pytest.raises(StoppedError, match=r"first: `kybern volume import shop/db --from-trash \S+`$"):
        cluster.apply(DB, "db: ")


def test_a_renamed_volume_names_its_data_after_the_record_is_lost(cluster: Cluster) -> None:
    cluster.apply(DB, "db: ")
    cluster.apply({"db": "new:/d"}, "new: ", "db=new")
    cluster.lose_namespace()
    verdict = cluster.apply({"db": "new:/d"}, "new: ")
    assert "kybern volume import shop/new --from-trash e-db --overwrite" in said(verdict)
    assert not cluster.apply({"db": "new:/d more:/m"}, "new: , more: ").notes


def test_a_new_claim_does_not_take_the_path_of_one_that_moves(cluster: Cluster) -> None:
    cluster.apply(DB, "db: ")
    with pytest.raises(StoppedError, match=r"its data in db moves to /e.*--leave-behind db "):
        cluster.apply({"db": "db:/e /d"}, "db: ")
    cluster.apply({"db": "db:/e /d"}, "db: ", leave_behind=["db"])
    assert not cluster.apply({"db": "db:/f /d"}, "db: ").notes


def test_an_anonymous_volume_does_not_take_back_a_claim_that_has_got_a_name(cluster: Cluster) -> None:
    cluster.apply({"db": "/d"})
    (claim,) = cluster.mounts().values()
    cluster.apply({"db": "new:/d"}, "new: ", f"{claim}=new")
    for _ in range(2):
        cluster.apply({"db": "new:/e /d"}, "new: ", leave_behind=[claim])
        assert cluster.mounts()["db:/e"] == claim != cluster.mounts()["db:/d"]


def test_clients_that_name_no_version_cannot_read_the_record(cluster: Cluster) -> None:
    def read_as_released() -> Record:
        return msgspec.json.decode(cluster.owned[record_name("shop")]["data"]["mounts.json"], type=Record)

    cluster.apply(DB, "db: ")
    with pytest.raises(msgspec.ValidationError, match="upgrade kybern"):
        read_as_released()


def test_a_rename_gives_a_volume_the_claim_that_has_its_key(cluster: Cluster) -> None:
    cluster.apply({"db": "new:/d"}, "new: ")
    cluster.store(Record(volumes={"db": "shop_new"}))
    with pytest.raises(StoppedError, match="--rename new=new keeps the data"):
        cluster.apply({"db": "new:/d"}, "new: ")
    cluster.apply({"db": "new:/d"}, "new: ", "new=new")


def test_a_copy_that_has_failed_is_made_again(cluster: Cluster) -> None:
    cluster.store(Record(filled=("db",)))
    assert not cluster.apply(DB, "db: ").notes


def test_newer_files_in_the_trash_stop_a_copy_and_are_named_for_an_empty_claim(cluster: Cluster) -> None:
    cluster.apply({"db": "db:/d ./data:/f new:/n"}, "db: , new: ")
    cluster.lose_namespace()
    with pytest.raises(StoppedError, match="kybern volume import shop/folder-data --from-trash e-folder-data"):
        cluster.apply({"db": "./data:/f"})
    with pytest.raises(StoppedError, match="kybern volume import shop/shop-db --from-trash e-db"):
        cluster.apply(DB, "db: {name: shop_db}")
    assert "shop/new --from-trash e-new --overwrite" in said(cluster.apply({"db": "new:/n"}, "new: "))
    assert not replace(cluster, owned={}, trash=[]).apply(DB, "db: ").notes
