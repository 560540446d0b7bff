"""Services with `build:`: their images' names, and the calls of `docker build`."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.errors import ComposeError
from cli.compose.images.docker_builds import build_images
from cli.compose.images.platforms import Processors, builds_for
from kybern.api.types import Node
from kybern.api.wellknown import LABEL_ARCH, LABEL_HOSTNAME
from kybern.errors import UserError
from tests.unit.cli.compose.converted import converted

BUILD = ConvertOptions(build=True)
FILE = """
services:
  web: {build: ., image: shop}
  worker: {image: 'shop:latest'}
  my_tool: {build: .}
  elsewhere: {build: ./missing, image: published}
"""


def images(project: ConvertedProject) -> list[str]:
    return [w.document["spec"]["template"]["spec"]["containers"][0]["image"] for w in project.workloads]


def test_built_images_belong_to_their_namespace(tmp_path: Path) -> None:
    web, tool = "localhost/shop/web:latest", "localhost/shop/my-tool:latest"
    project = converted(tmp_path, FILE, BUILD)
    assert images(project) == [web, web, tool, "published"]
    assert [build.image for build in project.builds] == [web, tool]
    assert [note.service for note in project.notes if note.field == "build"] == ["elsewhere"]
    project = converted(tmp_path, FILE)
    assert images(project) == ["shop", "shop:latest", tool, "published"]
    assert project.builds == []


def test_building_a_published_image_is_said(tmp_path: Path) -> None:
    file = "services: {web: {build: ., image: 'ghcr.io/shop/web:2', pull_policy: %s}}"
    (note,) = converted(tmp_path, file % "missing", BUILD).notes
    assert note.harmless
    assert "--no-build runs ghcr.io/shop/web:2" in note.text
    assert not [note for note in converted(tmp_path, file % "build", BUILD).notes if note.field == "build"]


def test_options_of_a_build(tmp_path: Path) -> None:
    text = """
    services:
      web:
        platform: linux/arm64
        build:
          context: app
          dockerfile: docker/Web
          target: final
          args: [VERSION=1, FROM_SHELL, UNSET]
          secrets: [token]
          additional_contexts: {base: 'service:base', docs: ../docs}
      base: {build: 'https://example.com/base.git#main'}
    secrets: {token: {environment: TOKEN}}
    """
    base, web = converted(tmp_path, text, BUILD, environment={"FROM_SHELL": "a b", "TOKEN": "hunter2"}).builds
    assert base.arguments[0] == "--file=Dockerfile"
    assert base.arguments[-1] == "https://example.com/base.git#main"
    assert web.arguments == (
        "--build-arg=FROM_SHELL=a b",
        "--build-arg=VERSION=1",
        "--build-context=base=docker-image://localhost/shop/base:latest",
        f"--build-context=docs={tmp_path.parent}/docs",
        f"--file={tmp_path}/app/docker/Web",
        "--platform=linux/arm64",
        "--secret=id=token,env=KYBERN_SECRET_TOKEN_0",
        "--tag=localhost/shop/web:latest",
        "--tag=shop-web",
        "--target=final",
        f"{tmp_path}/app",
    )
    assert web.environment == {"KYBERN_SECRET_TOKEN_0": "hunter2"}


@pytest.mark.parametrize(
    ("build", "message"),
    [
        ("{contxt: .}", "services.web.build.contxt is not a Compose field"),
        ("{secrets: [key]}", "the file has no secret key"),
        ("{additional_contexts: {a: 'service:db'}}", "there is no service db with `build:`"),
        ("{additional_contexts: {a: 'service:web'}}", "builds need each other: web -> web"),
    ],
)
def test_invalid_builds(tmp_path: Path, build: str, message: str) -> None:
    with pytest.raises(ComposeError, match=message):
        converted(tmp_path, f"services: {{web: {{build: {build}}}}}", BUILD)


def test_a_missing_docker_and_a_failed_build_stop_the_apply(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    builds = converted(tmp_path, "services: {web: {build: {dockerfile_inline: FROM x}}}", BUILD).builds
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(UserError, match="building web needs docker"):
        build_images(builds, print)
    (tmp_path / "docker").write_text('#!/bin/sh\nread -r line; echo "$line $2" >"$0.given"; exit 1\n')
    (tmp_path / "docker").chmod(0o755)
    with pytest.raises(UserError, match="nothing was changed: the build of web failed"):
        build_images(builds, print)
    assert (tmp_path / "docker.given").read_text() == "FROM x --file=-\n"


# With DOCKER_BUILDKIT=1, Docker 20.10 has neither buildx's options nor those of the legacy builder.
@pytest.mark.parametrize(("usage", "loads"), [("--load", True), ("--force-rm", False), ("--secret", False)])
def test_a_build_loads_its_result_and_returns_its_id(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, usage: str, *, loads: bool
) -> None:
    builds = converted(tmp_path, "services: {web: {build: {dockerfile_inline: FROM x}}}", BUILD).builds
    monkeypatch.setenv("PATH", str(tmp_path))
    script = 'for word; do case $word in --iidfile=*) echo made >"${word#*=}"; echo "$*" >"$0.given";; esac; done'
    (tmp_path / "docker").write_text(f"#!/bin/sh\n{script}; echo {usage}; echo id\n")
    (tmp_path / "docker").chmod(0o755)
    assert build_images(builds, print) == {"localhost/shop/web:latest": "made"}
    assert ("--load" in (tmp_path / "docker.given").read_text()) is loads


def test_an_engine_that_does_not_know_the_builders_id_is_asked_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    builds = converted(tmp_path, "services: {web: {build: {dockerfile_inline: FROM x}}}", BUILD).builds
    monkeypatch.setenv("PATH", str(tmp_path))
    tagged = "sha256:" + "1" * 64
    cases = f'--iidfile=*) echo made >"${{word#*=}}";; inspect) echo "$*" >>"$0.asked"; echo {tagged};; made) exit 1;;'
    (tmp_path / "docker").write_text(f"#!/bin/sh\nfor word; do case $word in {cases} esac; done\n")
    (tmp_path / "docker").chmod(0o755)
    assert build_images(builds, print) == {"localhost/shop/web:latest": tagged}
    assert len((tmp_path / "docker.asked").read_text().splitlines()) == 1


@pytest.mark.parametrize(
    ("service", "nodes", "machine", "configured", "option"),
    [
        ("build: .", ["amd64"], "aarch64", "", "--platform=linux/amd64"),
        ("build: .", ["amd64"], "x86_64", "", ""),
        ("build: .", ["amd64"], "aarch64", "linux/amd64", ""),
        ("build: .", ["arm64"], "aarch64", "linux/amd64", "--platform=linux/arm64"),
        ("build: .", ["amd64", "amd64", "arm64"], "aarch64", "", ""),
        ("build: .", [], "aarch64", "", ""),
        ("build: ., platform: linux/arm64", ["amd64"], "x86_64", "", "--platform=linux/arm64"),
        ("build: {platforms: [linux/arm64, linux/amd64/v2]}", ["amd64"], "aarch64", "", "--platform=linux/amd64/v2"),
        (
            "build: ., deploy: {placement: {constraints: [node.hostname == n1]}}",
            ["arm64", "amd64"], "aarch64", "", "--platform=linux/amd64",
        ),
        # The service's volume is on n1, so only that node's architecture counts.
        ("build: ., volumes: [/data]", ["arm64", "amd64"], "aarch64", "", "--platform=linux/amd64"),
    ],
)  # fmt: skip
def test_a_build_is_for_the_nodes_that_may_run_it(tmp_path, monkeypatch, service, nodes, machine, configured, option):
    calls, docker = tmp_path / "calls", tmp_path / "docker"
    docker.write_text(f"""#!/bin/sh\necho "$@" >>{calls}; [ $1 != info ] || echo '{{"Architecture": "{machine}"}}'\n""")
    docker.chmod(0o755)
    for name, value in (("PATH", tmp_path), ("XDG_CACHE_HOME", tmp_path), ("DOCKER_DEFAULT_PLATFORM", configured)):
        monkeypatch.setenv(name, str(value))
    labels = ({LABEL_ARCH: each, LABEL_HOSTNAME: f"n{number}"} for number, each in enumerate(nodes))
    listed = [msgspec.convert({"metadata": {"name": each[LABEL_HOSTNAME], "labels": each}}, Node) for each in labels]
    project = converted(tmp_path, f"services: {{web: {{{service}}}}}", BUILD)
    build_images(builds_for(project, Processors(listed, homes={"web": ["n1"]})), print)
    assert [word for word in calls.read_text().split() if word.startswith("--platform")] == [option] * bool(option)
