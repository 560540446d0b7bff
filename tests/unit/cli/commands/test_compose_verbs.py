"""How `kybern compose` reads Docker's command lines."""

from __future__ import annotations

import pytest

from cli.arguments import normalize
from cli.main import run
from cli.util.compose_logs import ServicePrinter
from kybern.api.records.routes.log_records import Notice

FILE = """
services:
  web: {image: "a:${TAG:-1}", depends_on: [db], command: echo $$HOME, ports: ["80:80"], volumes: ["./in:/in:ro"]}
  db: {image: b, env_file: db.env, volumes: ["data:/data"]}
  tool: {image: c, profiles: [tools]}
volumes: {data: }
"""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    (tmp_path / "in").mkdir()
    (tmp_path / "compose.yaml").write_text(FILE)
    (tmp_path / "db.env").write_text("TAG=2")
    monkeypatch.chdir(tmp_path / "in")


@pytest.mark.parametrize(
    ("line", "printed"),
    [
        ("config --services", "web db"),
        ("config --services tool", "tool"),
        ("--profile tools --progress plain config --services=true", "web db tool"),
        ("--env-file ../db.env config --images web", "a:2 b"),
    ],
)
def test_the_project_is_found_as_compose_finds_it(capsys, line, printed):
    assert run(["compose", *line.split()]) == 0
    assert capsys.readouterr().out.split() == printed.split()


def test_the_printed_file_is_the_same_project(capsys):
    assert run(["compose", "config", "-o", "../whole.yaml"]) == 0
    assert run(["compose", "up", "-o", "yaml"]) == 0
    manifests = capsys.readouterr().out
    assert run(["compose", "-f", "../whole.yaml", "up", "-o", "yaml"]) == 0
    assert capsys.readouterr().out == manifests


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("pause", "cannot send a signal"),
        ("up --watch", "docker compose watch"),
        ("run -p 80:80 web", "not to one-off containers"),
        ("run --rm -v /dev/null:/x web ls -v", "is no file or folder"),
        ("run -d -v .:/x web", "nobody would copy it back"),
        ("--dry-run pull", "has no --dry-run"),
        ("stop wbe", "did you mean web?"),
        ("cp a b", "SERVICE:PATH"),
    ],
)
def test_what_cannot_work_is_refused_with_the_reason(capsys, line, reason):
    assert run(["compose", *line.split()]) == 1
    assert reason in capsys.readouterr().err


@pytest.mark.parametrize(
    ("typed", "parsed"),
    [
        ("-n a compose logs -n 5", "compose -n a logs -n 5"),
        ("compose up -d -n a web", "compose -n a up -d web"),
        ("compose -p run stop exec -n a", "compose -n a -p run stop exec"),
        ("compose --dry-run -f f run web ls -n", "compose --dry-run -f f run web ls -n"),
        ("compose exec web grep -n x file", "compose exec web grep -n x file"),
    ],
)
def test_only_a_namespace_is_moved_before_the_verb(typed, parsed):
    assert normalize(typed.split()) == parsed.split()


def test_an_installer_can_see_that_compose_is_there(capsys):
    assert run(["compose"]) == 0
    assert "Commands:" in capsys.readouterr().out


def test_a_container_that_is_about_to_start_is_no_news(capsys):
    printer = ServicePrinter(timestamps=False, coloured=False, prefix=True)
    for text in ("job/init has no container named init with a log yet", "n1 does not answer"):
        printer.notice(Notice(text))
    assert capsys.readouterr().err == "kybern: n1 does not answer\n"


def test_only_the_named_service_is_built(tmp_path, monkeypatch):
    (tmp_path / "compose.yaml").write_text("services: {a: {build: .}, b: {build: .}}")
    built = []
    monkeypatch.setattr("cli.compose.images.docker_builds.build_images", lambda builds, _: built.extend(builds))
    assert run(["compose", "build", "--no-cache", "b"]) == 0
    assert [(each.service, each.arguments[0]) for each in built] == [("b", "--no-cache")]
