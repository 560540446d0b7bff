"""Builds that are read from BuildKit's folder instead of `docker save`."""

from __future__ import annotations

import json
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from cli.compose.convert.service.build import Build
from cli.compose.images import docker_builds, known_images, layouts
from kybern.errors import UserError
from kybern.images.manifests import blobs_of, digest_of
from tests.unit.cli.compose.buildkit import build

BUILDS = [Build("web", "app", (".",))]
INFO = {
    "ServerVersion": "28.5.2+dfsg1",
    "DriverStatus": [["driver-type", "io.containerd.snapshotter.v1"]],
    "ClientInfo": {"Plugins": [{"Name": "buildx", "Version": "v0.29.1"}]},
}


@pytest.fixture(autouse=True)
def cache(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))


def read(name, layer):
    return layouts.read(name, digest_of(layer), ExitStack())


def test_only_the_last_build_is_kept_and_a_damaged_one_is_not_used():
    old, new = build("app", b"one"), build("app", b"two")
    assert not old.exists()
    assert read("app", b"one") is None
    assert blobs_of(read("app", b"two").variants)[1].digest.endswith(new.name)
    new.write_bytes(new.read_bytes()[:-1])
    assert read("app", b"two") is None
    assert not new.exists()


def test_the_id_of_another_build_does_not_get_these_layers():
    build("app", b"one", image_id=digest_of(b"other"))
    assert read("app", b"other") is None


def test_a_build_beyond_the_bound_of_the_cache_is_not_kept_until_others_expire(tmp_path, monkeypatch):
    monkeypatch.setattr(layouts, "MAX_BYTES", 300_000)
    first, second = (build(name, os.urandom(200_000)) for name in ("app", "worker"))
    assert first.exists()
    assert not second.exists()
    assert layouts.options_for("worker") == []
    for folder in tmp_path.glob("kybern/builds/*"):
        os.utime(folder, (0, 0))
    assert build("worker", os.urandom(200_000)).exists()
    assert not first.exists()


def test_remembered_manifests_have_a_bound_in_bytes(tmp_path, monkeypatch):
    monkeypatch.setattr(known_images, "MAX_BYTES", 2000)
    build("app", b"one")
    for number in range(10):
        known_images.remember(digest_of(bytes(number)), read("app", b"one").variants)
    assert 1000 < sum(file.stat().st_size for file in tmp_path.glob("kybern/images/*")) <= 2000


@pytest.mark.parametrize(
    "other", [{"ServerVersion": "25.0.1"}, {"DriverStatus": None}, {"ClientInfo": {"Plugins": []}}]
)
def test_an_older_docker_writes_no_layout(other):
    assert not layouts.is_supported(json.dumps(INFO | other))


@pytest.fixture
def docker(tmp_path, monkeypatch):
    """Installs a `docker` that runs a script when it is to write a layout."""

    def install(writing):
        script = f"case $* in info*) echo '{json.dumps(INFO)}';; *--output*) {writing};; esac"
        (tmp_path / "docker").write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / "docker").chmod(0o755)

    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("DOCKER_BUILDKIT", "1")
    monkeypatch.delenv("BUILDX_BUILDER", raising=False)
    return install


@pytest.mark.parametrize("cause", ["confined", "full"])
def test_a_docker_that_cannot_write_the_folder_builds_without_it(tmp_path, docker, cause):
    docker(f"mkdir -p {build('app', b'one').parents[2]}/ingest/half; exit 1" if cause == "full" else "exit 1")
    for tries in (2, 1):
        said: list[str] = []
        assert docker_builds.build_images(BUILDS, said.append) == {"app": "app"}
        assert len(said) == tries
        assert list(tmp_path.rglob("half")) == []


def test_what_a_killed_build_has_left_neither_fails_the_next_nor_has_a_wrong_dockerfile_built_twice(docker):
    folder, said = build("app", b"one").parents[2], list[str]()
    (folder / "ingest/half").mkdir(parents=True)
    (folder / "index.json").write_text('{"sch')
    docker("exit 1")
    with pytest.raises(UserError, match="the build of web failed"):
        docker_builds.build_images(BUILDS, said.append)
    assert len(said) == 1
    assert json.loads((folder / "index.json").read_text())["manifests"] == []


def test_two_commands_take_turns_at_one_image(docker):
    docker(":")
    said, has_spoken, others = list[str](), threading.Event(), []

    def hear(line):
        said.append(line)
        has_spoken.set()

    def start_another(_):
        others.append(pool.submit(docker_builds.build_images, BUILDS, hear))
        assert has_spoken.wait(60)
        assert said == ["waiting for another command that builds app"]

    with ThreadPoolExecutor(1) as pool:
        assert docker_builds.build_images(BUILDS, start_another) == others[0].result()
