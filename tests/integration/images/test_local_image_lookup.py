"""Which of the digests that this computer's Docker shows a node can pull. The registry gets one question."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from cli.compose.convert.storage.local_docker import DockerError
from cli.compose.images import docker_images
from cli.compose.images.docker_images import LocalImage
from kybern.images import registry

ONE, TWO = (f"sha256:{digit * 64}" for digit in "12")
TAG, PIN = "reg.example/db:17", f"reg.example/db:17@{ONE}"
NEVER = 0


def docker_says(folder: Path, monkeypatch: pytest.MonkeyPatch, script: str) -> None:
    (folder / "docker").write_text(f"#!/bin/sh\n{script}\n")
    (folder / "docker").chmod(0o755)
    for name, value in (("PATH", folder), ("DOCKER_CONFIG", folder), ("no_proxy", "*")):
        monkeypatch.setenv(name, str(value))


@pytest.mark.parametrize(
    ("image_id", "status", "pin", "doubt", "requests"),
    [
        # Docker's own store lists only real digests.
        (TWO, 404, PIN, "", 0),
        (ONE, 200, PIN, "", 1),
        (ONE, 404, "", "", 1),
        (ONE, 429, PIN, "HTTP 429", 1),
        (ONE, 403, PIN, "HTTP 403", 1),
        (ONE, 503, PIN, "HTTP 503", 1),
        (ONE, NEVER, PIN, "has not answered", 1),
    ],
)
async def test_only_not_found_makes_an_image_a_local_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, image_id: str, status: int, pin: str, doubt: str, requests: int
) -> None:
    asked, connect, ended = [], registry.connect, asyncio.Event()

    async def answer(request: web.BaseRequest) -> web.Response:
        asked.append((request.method, request.path))
        if status == NEVER:
            await ended.wait()
        return web.Response(status=status or 200)

    docker_says(
        tmp_path, monkeypatch, f'case "$3" in *Arch*) echo arm64;; *) echo {image_id} reg.example/db@{ONE};; esac'
    )
    if status == NEVER:
        monkeypatch.setattr(docker_images, "_REGISTRY_TIMEOUT", 0.3)
    async with RawTestServer(answer) as server:
        monkeypatch.setattr(registry, "connect", lambda _url, *rest: connect(str(server.make_url("/")), *rest))
        image = await docker_images.look_up(LocalImage("db", TAG))
        ended.set()
    assert image.pin == pin
    assert image.architecture == ("arm64" if doubt else "")
    assert doubt in image.doubt
    assert bool(image.doubt) == bool(doubt)
    assert status == NEVER or asked == [("HEAD", f"/v2/db/manifests/{ONE}")] * requests


async def test_a_failure_of_docker_is_not_taken_for_a_missing_image(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    docker_says(tmp_path, monkeypatch, f"echo 'Error response from daemon: No such image: {TAG}' >&2; exit 1")
    assert await docker_images.look_up(LocalImage("db", TAG)) == LocalImage("db", TAG)
    docker_says(tmp_path, monkeypatch, "echo 'request returned 500 Internal Server Error' >&2; exit 1")
    with pytest.raises(DockerError, match="500"):
        await docker_images.look_up(LocalImage("db", TAG))
