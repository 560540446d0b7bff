"""The verbs that people wait for most often load only what they use."""

from __future__ import annotations

import pytest

from cli.main import application
from tests.unit.kybern.imports import modules_after

MAX_OWN_MODULES = 200
# Its CA is refused after the last import.
KUBECONFIG = """current-context: a
contexts: [{name: a, context: {cluster: a, user: a}}]
clusters: [{name: a, cluster: {server: "https://127.0.0.1:1", certificate-authority-data: YQ==}}]
users: [{name: a, user: {token: a}}]"""
# Only there does a command look whether the token is due for renewal.
ON_A_TERMINAL = "import os, sys; os.environ.pop('CI', ''); sys.stdin.isatty = sys.stderr.isatty = lambda: True"


@pytest.mark.parametrize("verb", ["ps", "logs", "exec -T --interactive=false web true"])
def test_ps_logs_and_exec_import_neither_the_converter_nor_the_planner(tmp_path, verb):
    (tmp_path / "compose.yaml").write_text("services: {web: {image: a}}")
    (tmp_path / "kubeconfig").write_text(KUBECONFIG)
    words = ["compose", "-f", str(tmp_path), "--kubeconfig", str(tmp_path / "kubeconfig"), *verb.split()]
    modules = modules_after(f"{ON_A_TERMINAL}\nfrom cli.main import run\nassert run({words}) == 1")
    assert "cli.cluster.users.renewal" in modules
    assert "cli.compose.verbs.containers" in modules
    assert not {"cli.compose.convert.conversion", "cli.compose.execute.session", "grpc", "cryptography"} & modules
    assert "pydantic" not in modules
    assert sum(name.startswith("kybern") for name in modules) <= MAX_OWN_MODULES


def test_restart_imports_neither_the_converter_nor_what_plans_a_deploy():
    modules = modules_after("import cli.compose.verbs.lifecycle")
    unused = ("convert.conversion", "observe.observation", "plan.rollback_point", "plan.deletions")
    assert not {f"cli.compose.{name}" for name in unused} & modules


@pytest.mark.parametrize(
    ("line", "verb"),
    [
        ("ps", "ps"),
        ("-f a --context=b exec web ps", "exec"),
        ("-p ps up", ""),
        ("-h a ps", ""),
        ("exce ps", ""),
        ("", ""),
    ],
)
def test_only_a_verb_that_is_plain_narrows_the_parser(line, verb):
    def verbs(*words):
        (group,) = application("compose", *words).registered_groups
        assert group.typer_instance is not None
        return [each.name for each in group.typer_instance.registered_commands]

    assert verbs(*line.split()) == ([verb] if verb else verbs())
    assert {"up", "ps"} < set(verbs())
