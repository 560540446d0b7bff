"""`post_start` and `pre_stop` with more than a command."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from cli.compose.convert.conversion import convert
from cli.compose.draft.support import extras_of
from cli.compose.load.project import LoadOptions, load
from cli.compose.notes import Weight
from kybern.api.records.compose.docker_extras import Hook
from tests.unit.cli.compose.converted import with_values


def converted(folder: Path, fields: str):
    (folder / ".env").write_text("WORD=hunter2")
    (folder / "compose.yaml").write_text(f"services: {{a: {{image: a, restart: always, {fields}}}}}")
    project = convert(load(LoadOptions([folder], name="shop")))
    document = project.workloads[0].document
    return project, document, document["spec"]["template"]["spec"]["containers"][0]


def test_hooks_keep_their_options_and_their_order_and_hide_their_values(tmp_path: Path) -> None:
    hooks = "[{command: a b, user: 'app:5', working_dir: /w, environment: [WORD]}, {command: ['$WORD']}]"
    project, document, container = converted(tmp_path, f"post_start: {hooks}")
    first, second = extras_of(document).post_start["a"]
    values = {f"$({each['name']})": each["value"] for each in with_values(project, container)["env"]}
    assert first == Hook(("a", "b"), "app:5", {"WORD": first.environment["WORD"]}, "/w")
    assert [values[first.environment["WORD"]], *map(values.get, second.command)] == ["hunter2", "hunter2"]
    assert "hunter2" not in json.dumps(document)
    assert container["lifecycle"] == {"postStart": {"sleep": {"seconds": 0}}}
    assert not project.notes


def test_a_site_keeps_its_pause_before_such_a_hook(tmp_path: Path) -> None:
    site = "expose: [80], x-kybern: {https: a.example}"
    _, document, container = converted(tmp_path, f"{site}, pre_stop: [{{command: a, user: b}}]")
    assert container["lifecycle"] == {"preStop": {"sleep": {"seconds": 2}}}
    assert extras_of(document).pre_stop == {"a": (Hook(("a",), "b"),)}


@pytest.mark.parametrize(("user", "is_non_root"), [("root", False), ("other", True)])
def test_a_pod_with_a_hook_of_root_does_not_claim_to_run_without_root(tmp_path: Path, user, is_non_root) -> None:
    _, _, container = converted(tmp_path, f"user: app, post_start: [{{command: a, user: {user}}}]")
    assert container["securityContext"].get("runAsNonRoot", False) == is_non_root


@pytest.mark.parametrize(
    "fields",
    ["working_dir: app", "post_start: [{command: a, working_dir: app}]", "pre_stop: [{command: a, privileged: true}]"],
)
def test_what_could_not_start_blocks_the_deploy(tmp_path: Path, fields: str) -> None:
    assert [note.weight for note in converted(tmp_path, fields)[0].notes] == [Weight.BLOCKS]
