"""Today's code reads the whole of each release's deploy history, Compose sites and moved-out claims."""

from __future__ import annotations

import base64
import hashlib
import json
from pathlib import Path

import msgspec

from cli.compose import naming
from cli.compose.cluster.history import PARTS, History
from cli.compose.cluster.objects import name_of
from cli.compose.cluster.revisions import Revision
from cli.compose.convert.https.ingresses import restrictions_in
from cli.compose.convert.service.config_objects import content_object
from cli.compose.notes import Weight
from cli.compose.ownership import Document
from cli.compose.plan.guards import moved_out
from cli.compose.releases import deploy_list
from cli.shared.writers import is_stopped, replicas_before
from kybern.api import resources
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.records.compose import deploys
from kybern.api.records.compose.deploys import Journal, Result
from kybern.api.records.ingress.ingress_annotations import auth_secret
from kybern.api.types import Service
from kybern.api.types.ingresses import Ingress
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT
from kybern.key import Key
from node.proxy.ingress.config.annotations.text import literal
from node.proxy.ingress.config.compiler import compile_ingresses
from tests.integration.releases.catalog import Format
from tests.integration.releases.stored import Stored, each_release_with
from tests.unit.node.agent.bench import Bench, container, pod, scenario
from tests.unit.node.volumes.local_volumes import refusal, start


def journal_data(stored: Stored, project: str) -> dict[str, str]:
    data: dict[str, str] = stored.document(f"configmaps/{project}/{deploys.name_for(project)}")["data"]
    return data


def editions_in(revision: Revision) -> list[str]:
    """Return those values of the blog's variable EDITION that occur in a revision."""
    text = msgspec.json.encode(revision).decode()
    return [edition for edition in ("first", "second", "third") if f'"{edition}"' in text]


def blog_objects(stored: Stored, kind: str) -> list[Document]:
    return [document for document in stored.project_state("blog").owned.values() if document["kind"] == kind]


@each_release_with(Format.DEPLOY_HISTORY)
def test_the_journal_lists_every_deploy_and_is_written_back_whole(stored):
    data = journal_data(stored, "blog")
    journal = Journal.of(data)
    assert [(deploy.number, str(deploy.command), deploy.result) for deploy in journal.deploys] == [
        (1, "up -d", Result.SUCCEEDED),
        (2, "up -d", Result.SUCCEEDED),
        (3, "up -d", Result.SUCCEEDED),
        (4, "restart", Result.SUCCEEDED),
    ]
    assert journal.holder is None
    assert journal.unfinished is None
    assert json.loads(journal.data["deploys"]) == json.loads(data["deploys"])
    assert journal.data["notes"] == data["notes"]


@each_release_with(Format.DEPLOY_HISTORY)
def test_the_history_is_written_back_whole(stored):
    history = stored.project_state("blog").history
    secrets = (content_object(*naming.history_secret("blog", part), history.content(part)) for part in PARTS)
    assert History.of("blog", {name_of(each): each for each in secrets}) == history


@each_release_with(Format.DEPLOY_HISTORY)
def test_a_rollback_reaches_each_deploy_by_its_number(stored):
    state = stored.project_state("blog")
    assert deploy_list.before_last_deploy(state.history) == deploy_list.numbered(state.history, 2)
    for number, edition in enumerate(("first", "second", "third"), 1):
        revision = state.history.entries[deploy_list.numbered(state.history, number)].revision
        assert editions_in(revision) == [edition]
        # The three deploys differ only in a variable, so each revision has the same objects.
        assert set(map(name_of, revision.as_project("blog", "blog").manifests())) == state.last_manifests.keys()


@each_release_with(Format.COMPOSE_SITES)
def test_a_deploy_sees_the_restrictions_of_a_site(stored):
    restrictions = [restrictions_in(each["metadata"]["annotations"]) for each in blog_objects(stored, "Ingress")]
    assert any(each >= {"password", "allow"} for each in restrictions), restrictions


@each_release_with(Format.COMPOSE_SITES)
def test_the_proxy_serves_a_site_with_all_its_settings(stored):
    ingresses = msgspec.convert(blog_objects(stored, "Ingress"), list[Ingress])
    services = {each.key: each for each in msgspec.convert(blog_objects(stored, "Service"), list[Service])}
    (users,) = {auth_secret(each.metadata.annotations, "blog") for each in ingresses} - {""}
    passwords = {Key("blog", users): stored.document(f"secrets/blog/{users}")["data"]}

    files = compile_ingresses(ingresses, services.get, {}, folder="/f", ports=(80, 443), passwords=passwords)

    assert not files.problems
    configuration = "\n".join(files.texts.values())
    password_hash = base64.b64encode(hashlib.sha1(b"correct horse", usedforsecurity=False).digest()).decode()
    assert "www.blog.example" in configuration
    assert "203.0.113.0/24" in configuration
    assert password_hash in configuration
    assert "Back at noon" in configuration
    assert f"set-header x-frame-options {literal('DENY')}" in configuration
    assert "compression algo gzip" in configuration
    assert "stick-table" in configuration


@each_release_with(Format.MOVED_OUT_CLAIMS)
def test_a_deploy_does_not_start_a_project_that_has_moved_out(stored):
    state = stored.project_state("diary")
    (workload,) = state.workloads
    assert is_stopped(workload)
    assert replicas_before(workload) == 1
    claims = moved_out.stale_claims(state, state.workloads)
    assert claims == ["folder-data", "index"]
    (note,) = moved_out.notes(state, claims, with_data=True)
    assert note.weight is Weight.BLOCKS
    # Docker's containers must not write while their data is copied again.
    assert "`docker compose stop && " in note.text
    assert Journal.of(journal_data(stored, "diary")).deploys[-1].command.verb == "move-out"


@each_release_with(Format.MOVED_OUT_CLAIMS)
def test_a_node_keeps_the_files_of_a_moved_out_claim_and_starts_no_service_on_them(stored):
    claim = stored.document("persistentvolumeclaims/diary/folder-data")
    volume = stored.document(f"persistentvolumes/{claim['spec']['volumeName']}")
    directory = stored.folder / "volumes" / Path(volume["spec"]["local"]["path"]).name
    volume["spec"]["local"]["path"] = str(directory)
    # The agent's rig looks at the pods of one namespace.
    claim["metadata"]["namespace"] = volume["spec"]["claimRef"]["namespace"] = "default"
    service = pod(
        "db",
        container(volumeMounts=[{"name": "data", "mountPath": "/data"}]),
        volumes=[{"name": "data", "persistentVolumeClaim": {"claimName": "folder-data"}}],
    )
    service["metadata"]["labels"] = {LABEL_COMPOSE_PROJECT: "diary"}

    async def steps(node: Bench) -> None:
        node.client.put(PERSISTENT_VOLUME_CLAIMS, claim)
        node.client.put(PERSISTENT_VOLUMES, volume)
        await start(node)
        node.client.put(resources.PODS, service)
        assert "has moved out" in await refusal(node, "db")

    scenario(stored.folder / "node", steps)
    assert (directory / "days").read_text() == "Monday\nTuesday\n"


@each_release_with(Format.COMPOSE_RELEASE_STATES)
def test_the_entries_of_a_history_say_that_their_deploys_were_applied(stored):
    state = stored.project_state("blog")
    assert all(entry.is_applied for entry in state.history.entries)
    assert editions_in(state.history.previous.revision) == ["second"]
