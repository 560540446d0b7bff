"""Values that `docker compose config` 5.5 gives, and keys that must be converted or named."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from cli.compose import notes as explanations
from cli.compose.convert.conversion import convert
from cli.compose.convert.service import variables
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.errors import ComposeError
from cli.compose.load.project import LoadOptions, load
from cli.main import run
from kybern.api.wellknown import DNS_NAMES
from tests.compose.compare import compare
from tests.unit.cli.compose.converted import converted, service, with_values


def pod_of(folder: Path) -> dict[str, Any]:
    """The pod of the service `a` in a folder's project."""
    workloads = (result := convert(load(LoadOptions([folder], name="shop")))).workloads
    (pod,) = (w.document["spec"]["template"]["spec"] for w in workloads if w.document["metadata"]["name"] == "a")
    return {**pod, "containers": [with_values(result, each) for each in pod["containers"]]}


def write(folder: Path, files: dict[str, str]) -> Path:
    for name, text in files.items():
        (folder / name).write_text(text)
    return folder


def environment(pod: dict[str, Any]) -> dict[str, str]:
    return {entry["name"]: entry["value"] for entry in pod["containers"][0].get("env", ())}


@pytest.mark.parametrize(
    ("command", "words"),
    [
        (r"""sh -c "printf 'a\nb\t\x\\ \"q\"'" """, ["sh", "-c", "printf 'a\nb\tx\\ \"q\"'"]),
        (r"""a\ b '' "" 'x\y' `a b` #c""", ["a b", "", "", "x\\y", "`a b`", "#c"]),
        ('echo $$(a "b c") z', ["echo", '$$(a "b c")', "z"]),
        ("npm install && npm start", ["npm", "install"]),
        ("run 2>&1", ["run"]),
        ("run a>b", ["run", "a"]),
    ],
)
def test_command_strings(tmp_path: Path, command: str, words: list[str]) -> None:
    write(tmp_path, {"compose.yaml": f"services:\n  a:\n    image: x\n    command: |-\n      {command}\n"})
    assert pod_of(tmp_path)["containers"][0]["args"] == words


def test_numbers_in_variables(tmp_path: Path) -> None:
    values = service(tmp_path, "environment: {A: 1.10, B: 1.0, C: 1e3, D: 1_000, E: 0b11, F: 1e-5, G: 12345678.9}")[1]
    assert [entry["value"] for entry in values["env"]] == ["1.1", "1", "1000", "1000", "3", "1e-05", "1.23456789e+07"]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('A="x" # c\nB=b\t#c\nC= # c\nD=a#b #c', {"A": "x", "B": "b\t#c", "C": "# c", "D": "a#b"}),
        (
            'A="a\\xb\\0101\\n"\nB="two\nlines"\nC=a"b"\nD=\n',
            {"A": "a\\xbA\n", "B": "two\nlines", "C": 'a"b"', "D": ""},
        ),
        ("export A=1\nB[0]=2\nC : 3\nUNSET\nD='a\\'b'E=4", {"A": "1", "B[0]": "2", "C": "3", "D": "a'b", "E": "4"}),
        ("A=${OWN}x", {"A": "ownx"}),
        ("# Lines that end in CR\rA=1\rB=2\r", {"A": "1", "B": "2"}),
    ],
)
def test_env_files(tmp_path: Path, text: str, expected: dict[str, str]) -> None:
    file = "services: {a: {image: x, env_file: x.env, environment: {OWN: own}}}"
    assert environment(pod_of(write(tmp_path, {"compose.yaml": file, "x.env": text}))) == {**expected, "OWN": "own"}


def test_an_error_in_an_env_file_does_not_show_its_line(tmp_path: Path) -> None:
    write(tmp_path, {"compose.yaml": "services: {a: {image: x}}", ".env": 'A=1\nPASSWORD="hunter2\n'})
    with pytest.raises(ComposeError, match="line 2 is not of the form") as raised:
        pod_of(tmp_path)
    assert "hunter2" not in str(raised.value)


BASE = "services: {a: {image: x, command: x, environment: {A: 1, B: 2}, extra_hosts: ['h:192.0.2.1']}}\n"


@pytest.mark.parametrize(
    "files",
    [
        {"compose.yaml": BASE, "docker-compose.override.yml": "{}"},
        {"compose.yaml": BASE + "---\n{}"},
        {"one.yaml": BASE, "two.yaml": "{}", ".env": "COMPOSE_FILE=one.yaml:two.yaml"},
    ],
)
def test_merging(tmp_path: Path, files: dict[str, str]) -> None:
    later = "services: {a: {command: null, environment: [A], extra_hosts: {h: 192.0.2.2}}}"
    pod = pod_of(write(tmp_path, {name: text.replace("{}", later) for name, text in files.items()}))
    assert environment(pod) == {"B": "2"}
    assert pod["containers"][0].get("args") is None
    assert [alias["ip"] for alias in pod["hostAliases"]] == ["192.0.2.1", "192.0.2.2"]


def test_an_overridden_service_may_use_short_syntax(tmp_path: Path) -> None:
    later = "services: {a: !override {image: y, environment: [C=3]}}"
    assert environment(pod_of(write(tmp_path, {"compose.yaml": BASE, "compose.override.yaml": later}))) == {"C": "3"}


def test_dependencies_are_inherited_from_other_files_and_implied_by_volumes_from(tmp_path: Path) -> None:
    write(tmp_path, {"base.yaml": "services: {b: {image: x, depends_on: [db]}}"})
    a = "{extends: {file: base.yaml, service: b}, volumes_from: [data]}"
    project = converted(tmp_path, f"services: {{a: {a}, db: {{image: x}}, data: {{image: x}}}}")
    assert project.workloads[-1].after.keys() == {"db", "data"}


@pytest.mark.parametrize(
    ("text", "field", "value"),
    [
        ("init: true", "shareProcessNamespace", True),
        ("hostname: mail.example.com", "hostnameOverride", "mail.example.com"),
        ("hostname: rabbit, volumes: ['data:/data']", "hostnameOverride", "rabbit"),
        ("platform: linux/x86_64", "nodeSelector", {"kubernetes.io/os": "linux", "kubernetes.io/arch": "amd64"}),
        ("stop_signal: QUIT", "lifecycle", {"stopSignal": "SIGQUIT"}),
        ("pre_stop: [{command: a b}]", "lifecycle", {"preStop": {"exec": {"command": ["a", "b"]}}}),
        ("gpus: [{count: 2}]", "resources", {"limits": {"nvidia.com/gpu": "2"}, "requests": {"nvidia.com/gpu": "2"}}),
        (
            "deploy: {resources: {reservations: {devices: [{driver: amd, capabilities: [gpu]}]}}}",
            "resources",
            {"limits": {"amd.com/gpu": "1"}, "requests": {"amd.com/gpu": "1"}},
        ),
    ],
)
def test_converted_keys(tmp_path: Path, text: str, field: str, value: object) -> None:
    workload, main = service(tmp_path, text)
    assert {**workload["spec"]["template"]["spec"], **main}[field] == value


def test_a_health_check_is_not_expanded_and_mounts_keep_their_modes(tmp_path: Path) -> None:
    text = "healthcheck: {test: 'kill -0 $$$$'}, volumes: ['/:/host//:ro,rslave', '/a:/a:ro,rw']"
    main = service(tmp_path, text, settings=ConvertOptions(folders_on="n1"))[1]
    assert main["readinessProbe"]["exec"]["command"][2] == "kill -0 $$$$"
    mounts = [(m["mountPath"], m.get("readOnly"), m.get("mountPropagation")) for m in main["volumeMounts"]]
    assert mounts == [("/a", None, None), ("/host", True, "HostToContainer")]


@pytest.mark.parametrize(
    ("text", "field", "harmless"),
    [
        ("command: []", "command", False),
        ("mem_swappiness: 0", "mem_swappiness", False),
        ("tmpfs: '/a:suid'", "tmpfs", False),
        ("pre_start: [{command: a}]", "pre_start", False),
        ("gpus: all", "gpus", False),
        ("ports: ['80:80', '80:81']", "ports", False),
        ("volumes: [{type: npipe, source: a, target: /a}]", "volumes", False),
        ("volumes: ['data:/a:readonly']", "volumes", False),
        ("deploy: {mode: global, update_config: {parallelism: 2}}", "deploy.update_config", False),
        ("deploy: {labels: {'a b': c}}", "deploy.labels", False),
        ("networks: {default: {mac_address: '02:00:00:00:00:01'}}", "networks.mac_address", False),
        ("logging: {options: {max-size: 1m}}", "logging.options", True),
        ("healthcheck: {test: a, start_period: 1m}", "healthcheck.start_period", True),
        ("deploy: {restart_policy: {condition: unless-stopped, delay: 5s}}", "deploy.restart_policy.delay", True),
        ("volumes: [/a]", "volumes", True),
    ],
)
def test_named_keys_and_strict(tmp_path: Path, text: str, field: str, harmless: bool) -> None:
    project = converted(tmp_path, f"name: shop\nservices: {{web: {{image: shop, {text}}}}}\nvolumes: {{data: }}")
    assert project.notes[0].field == field
    assert project.notes[0].harmless == harmless
    assert (run(["compose", "-f", str(tmp_path), "up", "--strict", "-o", "yaml"]) == 0) is harmless


def test_names_that_no_service_can_have_become_further_dns_names(tmp_path: Path) -> None:
    shared = "networks: {default: {aliases: [any_db]}}"
    one = f"{{image: a, container_name: Shop.DB, hostname: main, {shared}}}"
    project = converted(tmp_path, f"services: {{my_db: {one}, 2nd: {{image: a, {shared}}}}}")
    pods = {w.document["metadata"]["name"]: w.document["spec"]["template"]["metadata"] for w in project.workloads}
    leads_to = {
        name: sorted(pod for pod in pods if document["spec"]["selector"].items() <= pods[pod]["labels"].items())
        for document in project.shared[1:]
        if document["spec"].get("clusterIP") == "None"
        for name in document["metadata"].get("annotations", {}).get(DNS_NAMES, document["metadata"]["name"]).split(",")
    }
    expected = {name: ["my-db"] for name in ("my_db", "shop.db", "main")}
    assert leads_to == {**expected, "2nd": ["x-2nd"], "shop-2nd-1": ["x-2nd"], "any_db": ["my-db", "x-2nd"]}


def test_the_comparison_finds_a_wrong_value_and_a_silent_drop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(tmp_path, {"compose.yaml": "services: {a: {image: x, command: [$$(B)], cgroup: host}}"})

    def kinds(value: str) -> set[str]:
        model = {"name": "shop", "services": {"a": {"image": "x", "command": [value], "cgroup": "host"}}}
        return {line.partition(":")[0] for line in compare(tmp_path, model, {}).differences}

    assert kinds("$(B)") == set()
    assert kinds("other") == {"value", "loader"}
    monkeypatch.setattr(variables, "escape_expansion", str)
    monkeypatch.setattr(explanations, "SERVICE", {**explanations.SERVICE, "cgroup": ""})
    assert kinds("$(B)") == {"value", "dropped"}
