"""Compose files as manifests: all of one shop against a file, and rules one by one. No server: our own validation."""

from __future__ import annotations

from pathlib import Path

import pytest
import yaml

from cli.compose.convert.conversion import convert
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.errors import ComposeError
from cli.compose.load.project import LoadOptions, load
from cli.util.compose_project import format_manifests
from tests.unit.cli.compose.converted import complaints, converted, notes, service, with_values

FILES = Path(__file__).parent / "files"
# Anchors within anchors: a few lines that stand for millions of values.
BOMB = b"x-a: &a [1,1,1,1,1,1,1,1,1]\n" + b"".join(
    b"x-%c: &%c [%s]\n" % (c + 1, c + 1, b",".join([b"*%c" % c] * 9)) for c in range(97, 105)
)


@pytest.mark.parametrize("files", [["compose.yaml"], ["compose.yaml", "production.yaml"]])
def test_compose_example_converts_to_manifests(files: list[str]) -> None:
    """To write the expected files anew after a change: run the test with their old ones removed, and read the diff."""
    result = convert(load(LoadOptions([FILES / name for name in files], name="shop")))
    assert [c for document in result.manifests() for c in complaints(document)] == []
    here = str(FILES)
    reported = [{"service": n.service, "field": n.field, "text": n.text.replace(here, "HERE")} for n in result.notes]
    text = f"{format_manifests(result, 'yaml')}---\n{yaml.safe_dump(reported, sort_keys=False, width=1000)}"
    expected = FILES / f"expected-{len(files)}.txt"
    if not expected.exists():
        expected.write_text(text)
        pytest.fail(f"{expected} is new: read it")
    assert text == expected.read_text()


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        ("restart: 'no'", "Job"),
        ("restart: on-failure:3", "Job"),
        ("restart: no, ports: ['80']", "Deployment"),
        ("command: serve", "Deployment"),
        ("volumes: ['data:/data']", "StatefulSet"),
        ("volumes: ['data:/data:ro']", "Deployment"),
        ("deploy: {mode: global}", "DaemonSet"),
        ("deploy: {mode: replicated-job, replicas: 3}", "Job"),
    ],
)
def test_workload_kind_of_a_service(tmp_path: Path, text: str, kind: str) -> None:
    assert service(tmp_path, text)[0]["kind"] == kind


@pytest.mark.parametrize(
    ("own", "other", "applied", "kind"),
    [
        ("image: app, command: seed", "depends_on: [first]", "", "Job"),
        ("image: app, entrypoint: seed", "depends_on: [first], environment: {A: first-b}", "", "Job"),
        ("build: ., command: seed", "build: ., depends_on: [first]", "", "Job"),
        ("image: app, command: seed", "depends_on: [first]", "Deployment", "Deployment"),
        ("image: app, command: serve", "depends_on: [first], environment: {HOST: first}", "", "Deployment"),
        ("image: app, command: serve", "links: [first]", "", "Deployment"),
        ("image: app, command: serve", "depends_on: {first: {condition: service_healthy}}", "", "Deployment"),
        ("image: app", "depends_on: [first]", "", "Deployment"),
        ("image: db, command: serve", "depends_on: [first]", "", "Deployment"),
        ("image: db", "environment: {URL: 'redis://first:6379/0'}", "", "Deployment"),
        ("image: db", "command: [connect, 'first:6379']", "", "Deployment"),
        ("image: db", "command: [connect, 'first:6379']", "Job", "Job"),
        ("image: db", "environment: {MODE: first, URL: 'not-first:6379', IMAGE: 'first:10.2'}", "", "Job"),
    ],
)
def test_on_failure_makes_a_job_unless_the_service_serves_others(
    tmp_path: Path, own: str, other: str, applied: str, kind: str
) -> None:
    other = other if "build" in other else f"image: app, {other}"
    text = f"services: {{first: {{restart: on-failure, {own}}}, web: {{{other}}}}}"
    result = converted(tmp_path, text, ConvertOptions(applied={(applied, "first"): {}}))
    assert {w.document["metadata"]["name"]: w.document["kind"] for w in result.workloads}["first"] == kind


def test_an_optional_dependency_that_is_left_out_is_not_said_to_be_waited_for(tmp_path: Path) -> None:
    web = "{image: a, depends_on: {sync: {condition: service_healthy, required: false, restart: true}}}"
    result = converted(tmp_path, f"services: {{web: {web}, sync: {{image: a, profiles: [more]}}}}")
    assert notes(result)[1:] == ["web.depends_on: sync is left out, so it is not waited for"]


@pytest.mark.parametrize(
    ("text", "field", "value"),
    [
        # In YAML 1.2 these are strings, not a base-60 number and a boolean.
        ("expose: [22:22]", "error", "'22:22' is not a port"),
        ("command: [echo, yes, 0x10]", "args", ["echo", "yes", "16"]),
        ("command: echo $$HOME", "args", ["echo", "$HOME"]),
        ("command: echo $$(HOME)", "args", ["echo", "$$(HOME)"]),
        ("environment: {A: true, C: null}", "env", [{"name": "A", "value": "true"}]),
        ("mem_limit: 100000", "resources", {"limits": {"memory": "100000"}, "requests": {"memory": "0"}}),
        ("cpu_quota: 50000", "resources", {"limits": {"cpu": "500m"}, "requests": {"cpu": "0"}}),
        ("cap_drop: [ALL, CAP_CHOWN]", "securityContext", {"capabilities": {"drop": ["ALL", "CHOWN"]}}),
        ("healthcheck: {disable: true, test: x}", "readinessProbe", None),
        ("ports: [{target: 8, mode: host}]", "ports", [{"containerPort": 8, "protocol": "TCP"}]),
        ("imge: shop", "error", "services.web.imge is not a Compose field; did you mean image?"),
        ("ports: ['80:x']", "error", "services.web.ports[0]: '80:x' is not a port such as 80"),
        ("ports: ['70000:80']", "error", "70000 is not within 1 to 65535"),
        ("ports: ['8000-8001:80-83']", "error", "are ranges of different length"),
        ("volumes: ['date:/data']", "error", "there is no volume date; did you mean data?"),
        ("volumes: ['data:data']", "error", "'data' must be an absolute path in the container"),
        ("depends_on: [wep]", "error", "there is no service wep; did you mean web?"),
        ("depends_on: [web]", "error", "services wait for each other: web -> web"),
        ("mem_limit: much", "error", "services.web.mem_limit must be a size such as 512m or 2g, not 'much'"),
        ("stop_grace_period: soon", "error", "must be a duration such as 30s or 1m30s, not 'soon'"),
        ("restart: sometimes", "error", "restart must be no, always, on-failure or unless-stopped"),
        ("command: 'echo \"'", "error", "services.web.command: 'echo \"': no closing quotation"),
        ("environment: {A: '${B:?is needed}'}", "error", "the variable B is required: is needed"),
        ("environment: {A: '${B:-${C:-x}}y${D+z}'}", "env", [{"name": "A", "value": "xy"}]),
        ("environment: {A: '$'}", "env", [{"name": "A", "value": "$"}]),
        ("environment: {A: '${}'}", "error", "'${}' has a stray $"),
        ("secrets: [key]", "error", "the file has no secret key"),
        ("extends: {service: web}", "error", "the service web extends itself"),
        ("image: a, image: b", "error", "image occurs twice"),
    ],
)  # fmt: skip
def test_fields(tmp_path: Path, text: str, field: str, value: object) -> None:
    if field != "error":
        assert service(tmp_path, text)[1].get(field) == value
        return
    with pytest.raises(ComposeError) as raised:
        service(tmp_path, text)
    assert str(value) in str(raised.value)


def test_invalid_dns_names_get_valid_object_names(tmp_path: Path) -> None:
    text = "services: {my_db: {image: a}, web: {image: b, environment: {URL: 'redis://my_db'}, links: ['my_db:cache']}}"
    result = converted(tmp_path, text)
    names = [d["metadata"]["name"] for d in result.shared if d["kind"] == "Service"]
    assert names == ["cache", "my-db", "web", "my-db-stable-ip", "web-stable-ip"]
    assert notes(result) == ["my_db.name: its objects are called my-db; both names resolve"]
    with pytest.raises(ComposeError, match="my_db and my-db would both be called my-db"):
        converted(tmp_path, "services: {my_db: {image: a}, my-db: {image: a}}")


def test_a_name_that_several_services_share_leads_to_all_of_them(tmp_path: Path) -> None:
    shared = "{image: a, networks: {default: {aliases: [api]}}}"
    result = converted(tmp_path, f"services: {{one: {shared}, two: {shared}}}")
    (api,) = (d for d in result.shared if d["metadata"]["name"] == "api")
    for workload in result.workloads:
        assert api["spec"]["selector"].items() <= workload.document["spec"]["template"]["metadata"]["labels"].items()


def test_folders_are_mounted_from_the_node_that_has_them(tmp_path: Path) -> None:
    result, container = service(tmp_path, "volumes: ['/srv/films:/films']", settings=ConvertOptions(folders_on="n1"))
    spec = result["spec"]["template"]["spec"]
    assert spec["volumes"] == [{"name": container["volumeMounts"][0]["name"], "hostPath": {"path": "/srv/films"}}]
    assert spec["nodeSelector"] == {"kubernetes.io/hostname": "n1"}


def test_other_files_are_included_and_extended_with_their_own_paths(tmp_path: Path) -> None:
    (tmp_path / "base").mkdir()
    (tmp_path / "base" / "a.env").write_text("A=1\n")
    (tmp_path / "base" / "base.yaml").write_text("services: {base: {image: a, env_file: a.env, restart: always}}")
    (tmp_path / "db.yaml").write_text("services: {db: {image: db}}")
    text = "include: [db.yaml]\nservices: {web: {extends: {file: base/base.yaml, service: base}, depends_on: [db]}}"
    (web,) = (result := converted(tmp_path, text)).workloads[1].document["spec"]["template"]["spec"]["containers"]
    assert with_values(result, web)["env"] == [{"name": "A", "value": "1"}]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_as_windows_saves_it_reads_like_the_clean_one(tmp_path: Path, encoding: str) -> None:
    text = "services:\n  web:\n    image: café\n    ports:\n      - 80:80\n"
    clean = converted(tmp_path, text).manifests()
    file = tmp_path / "compose.yml"
    file.write_bytes(text.replace("\n", "\r\n").encode(encoding))
    assert convert(load(LoadOptions([file], name="shop"))).manifests() == clean


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"services:\n  web:\n    image: caf\xe9\n", "line 3: this is not UTF-8 text"),
        (b"services:\n\tweb:\n", "line 2: while scanning for the next token"),
        (b"web: {image: a}\n", "is a version 1 file, without `services:`"),
        (b"servces: {}\n", "servces is not a Compose field; did you mean services?"),
        (BOMB, "more than 200000 values"),
        (b"", "has no services"),
        (b"services: {web: }", "services.web must be a mapping"),
    ],
)  # fmt: skip
def test_invalid_compose_files_are_refused(tmp_path: Path, content: bytes, message: str) -> None:
    file = tmp_path / "compose.yaml"
    file.write_bytes(content)
    with pytest.raises(ComposeError) as raised:
        load(LoadOptions([file]))
    assert message in str(raised.value)
