"""Where `kybern compose move-out` puts the data of each claim."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from cli.compose.cluster.objects import CLAIM, name_of
from cli.compose.cluster.state import State, record_object
from cli.compose.convert.conversion import convert
from cli.compose.load.project import LoadOptions, Project, load
from cli.compose.mounted import Entry, Kind, Location
from cli.compose.verbs import homes
from kybern.api.kinds.core.volumes import VOLUME_HOLD
from kybern.api.records.backups import recovery
from kybern.errors import UserError


def project_of(folder: Path, text: str) -> Project:
    (folder / "compose.yaml").write_text(text)
    return load(LoadOptions([folder / "compose.yaml"], name="my_shop"))


def applied(project: Project, *more: Entry) -> State:
    """Return the state of a deployed project whose claims are all in use."""
    converted = convert(project)
    record = msgspec.structs.replace(converted.record, entries=(*converted.record.entries, *more))
    owned = {name_of(each): each for each in (*converted.manifests(), record_object(project.name, record))}
    claims = {
        name: {**each, "spec": each["spec"] | {"volumeName": name}}
        for (kind, name), each in owned.items()
        if kind == CLAIM
    }
    return State(project.name, owned, claims)


def test_each_claim_goes_where_compose_looks_for_it(tmp_path: Path) -> None:
    text = """
    services:
      my_db: {image: a, volumes: ["./data:/data", "named:/named", "own:/own"]}
      cache: {image: a, volumes: [/anonymous], deploy: {replicas: 2}}
    volumes: {named: , own: {name: chosen}}
    """
    plan = homes.plan(project := project_of(tmp_path, text), applied(project))
    assert [(home.path, home.claim) for home in plan.paths] == [(tmp_path / "data", "folder-data")]
    assert [(home.name, home.claim) for home in plan.volumes[:2]] == [("my_shop_named", "named"), ("chosen", "chosen")]
    assert [(heir.name, list(heir.volumes.items())) for heir in plan.heirs] == [
        (f"my_shop-cache-{number}", [("/anonymous", home.name)]) for number, home in enumerate(plan.volumes[2:], 1)
    ]
    assert len(plan.heirs) == 2
    assert plan.left == []


def test_a_claim_without_a_place_in_the_file_is_named_and_the_record_chooses_no_path(tmp_path: Path) -> None:
    before = project_of(
        tmp_path, 'services: {db: {image: a, volumes: ["./data:/data", "gone:/gone"]}}\nvolumes: {gone: }'
    )
    state = applied(before, Entry(("/etc",), Location(Kind.DATA, claim="gone")))
    plan = homes.plan(project_of(tmp_path, 'services: {db: {image: a, volumes: ["./data:/data"]}}'), state)
    assert [home.path for home in plan.paths] == [tmp_path / "data"]
    assert plan.left == ["gone"]


@pytest.mark.parametrize(
    ("metadata", "refusal"),
    [
        ({"deletionTimestamp": "2026-01-01T00:00:00Z"}, "claim named is being deleted"),
        ({"annotations": {VOLUME_HOLD: recovery.AWAITS_DATA}}, "claim named cannot be copied: it waits for its data"),
    ],
)
def test_a_claim_whose_data_would_be_lost_or_is_missing_is_refused(
    tmp_path: Path, metadata: dict[str, object], refusal: str
) -> None:
    project = project_of(tmp_path, 'services: {db: {image: a, volumes: ["named:/named"]}}\nvolumes: {named: }')
    (state := applied(project)).claims["named"]["metadata"].update(metadata)
    with pytest.raises(UserError, match=refusal):
        homes.plan(project, state)


def test_the_host_names_that_docker_would_change(tmp_path: Path) -> None:
    text = "services: {queue: {image: a, volumes: [/d]}, db: {image: a, volumes: [/d], hostname: db}, web: {image: a}}"
    assert homes.hostnames(applied(project_of(tmp_path, text))) == {"queue": "queue-0"}
