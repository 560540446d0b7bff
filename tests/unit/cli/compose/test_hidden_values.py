"""Nothing that the role `view` reads holds a value from `env_file`, `.env` or the shell."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest

from cli.compose import naming
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service.pod_builder import ConvertOptions
from kybern.api.records.backups.volume_transfers import PRE_HOOK
from node.agent.containers.env import expand
from tests.unit.cli.compose.converted import converted, of_kind, with_values

VALUE = "hunter2 'and' $(HOME) $$ \"more\""
FILE = """
services:
  base: {image: a, profiles: [never], entrypoint: [echo, "--key=${PW}"]}
  web:
    extends: base
    profiles: !reset []
    env_file: web.env
    environment: [HOOK=https://example.org/$WORD, PW, LITERAL=hunter2, a b=$WORD, EMPTY=]
    command: serve --password $WORD --verbose
    healthcheck: {test: [CMD, echo, "$PW"]}
    post_start: [{command: [sh, -c, "echo $WORD"]}]
    labels:
      - widget.key=$WORD
      - team=blue
      - ofelia.enabled=true
      - ofelia.job-exec.dump.schedule=@daily
      - ofelia.job-exec.dump.command=echo $WORD
    deploy: {labels: {token: $WORD}}
    configs: [inline, passed, plain]
    volumes: ["data:/data"]
    x-kybern:
      autoheal: true
      backup: {pre: "echo $WORD"}
      schedule: {mail: {at: "@daily", command: [echo, "$PW"]}}
  shell: {image: a, healthcheck: {test: "echo $WORD $$LEFT"}, environment: {LEFT: x}}
  ofelia: {image: "mcuadros/ofelia:0.3.21", command: daemon --docker}
configs: {inline: {content: "password=$WORD"}, passed: {environment: PW}, plain: {content: text}}
secrets: {inline: {environment: PW}}
volumes: {data: }
"""


@pytest.fixture
def project(tmp_path: Path) -> ConvertedProject:
    (tmp_path / ".env").write_text("WORD=hunter2\n")
    (tmp_path / "web.env").write_text("DB_PW=hunter2\n")
    return converted(tmp_path, FILE, environment={"PW": VALUE})


def environment(project: ConvertedProject, container: dict) -> dict[str, str]:
    return {entry["name"]: entry["value"] for entry in with_values(project, container)["env"]}


def test_only_secrets_hold_the_values(project: ConvertedProject) -> None:
    readable = [each for each in project.manifests() if each["kind"] != "Secret"]
    assert [each["metadata"]["name"] for each in readable if "hunter2" in json.dumps(each)] == []
    assert list(of_kind(project, "ConfigMap")) == ["plain"]
    assert len(of_kind(project, "CronJob")) == 2
    assert of_kind(project, "StatefulSet")["web"]["spec"]["template"]["metadata"]["annotations"]["team"] == "blue"


def test_the_container_gets_its_variables_and_its_command(project: ConvertedProject) -> None:
    (container,) = of_kind(project, "StatefulSet")["web"]["spec"]["template"]["spec"]["containers"]
    values = environment(project, container)
    assert {"DB_PW": "hunter2", "PW": VALUE, "a b": "hunter2", "EMPTY": ""}.items() <= values.items()
    assert container["args"] == ["serve", "--password", "$(KYBERN_HIDDEN_COMMAND_2)", "--verbose"]
    words = [expand(word, values) for word in (*container["command"], *container["args"])]
    assert words == ["echo", f"--key={VALUE}", "serve", "--password", "hunter2", "--verbose"]
    task = of_kind(project, "CronJob")["web-mail"]["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"][0]
    assert [expand(word, environment(project, task)) for word in task["command"]] == ["echo", VALUE]


def test_a_shell_runs_the_hidden_checks_and_hooks(project: ConvertedProject) -> None:
    def output(container: dict, command: list[str]) -> str:
        variables = {"PATH": "/usr/bin:/bin", **environment(project, container)}
        return subprocess.run(command, env=variables, capture_output=True, check=True, text=True).stdout.strip()

    template = of_kind(project, "StatefulSet")["web"]["spec"]["template"]
    (web,), (shell,) = (
        template["spec"]["containers"],
        of_kind(project, "Deployment")["shell"]["spec"]["template"]["spec"]["containers"],
    )
    assert output(web, web["readinessProbe"]["exec"]["command"]) == VALUE
    assert output(web, web["lifecycle"]["postStart"]["exec"]["command"]) == "hunter2"
    assert output(web, json.loads(template["metadata"]["annotations"][PRE_HOOK])) == "hunter2"
    assert output(shell, shell["readinessProbe"]["exec"]["command"]) == "hunter2 x"


def test_the_digest_in_the_pod_follows_the_values_and_cannot_be_guessed_from_them(tmp_path: Path) -> None:
    def digest(value: str, salt: str) -> str:
        text = "services: {web: {image: a, command: serve $A}}"
        (workload,) = converted(tmp_path, text, ConvertOptions(salt=salt), environment={"A": value}).workloads
        return str(workload.document["spec"]["template"]["metadata"]["annotations"][naming.CONTENTS])

    assert len({digest("1", "a"), digest("1", "a"), digest("2", "a"), digest("1", "b")}) == 3
