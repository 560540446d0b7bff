"""With containerd's image store, Docker lists an image's digests among its tags, and drops them with the last tag."""

from __future__ import annotations

import tempfile
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiohttp import web

from kybern.config.models import DockerRuntime as DockerConfig
from node.runtime.docker.runtime import DockerRuntime

ID = "sha256:" + "1" * 64
TAG, DIGEST = "reg.example/app:1", f"reg.example/app@{ID}"


@pytest.fixture
async def runtime() -> AsyncIterator[DockerRuntime]:
    names = [TAG, DIGEST]

    async def engine(request: web.BaseRequest) -> web.Response:
        if "/images/" not in request.path:
            return web.json_response({"Version": "28.5.2", "ApiVersion": "1.51", "MinAPIVersion": "1.24"})
        if not names:
            return web.json_response({"message": "No such image"}, status=404)
        if request.method == "DELETE":
            names.clear()
            return web.json_response([{"Untagged": TAG}, {"Deleted": ID}])
        return web.json_response({"Id": ID, "RepoTags": names, "RepoDigests": [DIGEST]})

    runner = web.ServerRunner(web.Server(engine))
    await runner.setup()
    # Not tmp_path, which is too long for a socket.
    with tempfile.TemporaryDirectory() as folder:
        socket = Path(folder, "docker.sock")
        await web.UnixSite(runner, socket).start()
        docker = DockerRuntime(DockerConfig(endpoint=f"unix://{socket}"))
        yield docker
        await docker.close()
        await runner.cleanup()


async def test_a_digest_is_no_tag(runtime: DockerRuntime) -> None:
    image = await runtime.image(TAG)
    assert image is not None
    assert (image.tags, image.digests) == ((TAG,), (DIGEST,))


async def test_an_image_is_removed_although_its_digest_has_gone_with_its_tag(runtime: DockerRuntime) -> None:
    await runtime.remove_image(ID)
    assert await runtime.image(TAG) is None
