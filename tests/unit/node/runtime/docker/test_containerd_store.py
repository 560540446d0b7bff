"""With containerd's image store, Docker gives every image a digest, which goes with the last tag."""

from __future__ import annotations

import tempfile
from collections.abc import AsyncIterator
from pathlib import Path

import grpc
import pytest
from aiohttp import web

from kybern.config.models import DockerRuntime as DockerConfig
from kybern.pb.cri import containerd_content_pb2 as content
from node.runtime.docker.runtime import DockerRuntime

ID = "sha256:" + "1" * 64
TAG, DIGEST = "reg.example/app:1", f"reg.example/app@{ID}"


@pytest.fixture
def labels() -> dict[str, dict[str, str]]:
    """The labels of containerd's blobs."""
    return {ID: {"containerd.io/distribution.source.reg.example": "app"}}


@pytest.fixture
async def runtime(labels: dict[str, dict[str, str]]) -> AsyncIterator[DockerRuntime]:
    names = [TAG, DIGEST]

    async def info(request: content.InfoRequest, _: object) -> content.InfoResponse:
        return content.InfoResponse(info=content.Info(labels=labels[request.digest]))

    async def engine(request: web.BaseRequest) -> web.Response:
        if request.path == "/info":
            store = {"Address": f"{folder}/containerd.sock", "Namespaces": {"Containers": "moby"}}
            return web.json_response(
                {"DriverStatus": [["driver-type", "io.containerd.snapshotter.v1"]], "Containerd": store}
            )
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
        method = grpc.unary_unary_rpc_method_handler(
            info, content.InfoRequest.FromString, content.InfoResponse.SerializeToString
        )
        service = grpc.method_handlers_generic_handler("containerd.services.content.v1.Content", {"Info": method})
        containerd = grpc.aio.server(handlers=[service])
        containerd.add_insecure_port(f"unix:{folder}/containerd.sock")
        await containerd.start()
        docker = DockerRuntime(DockerConfig(endpoint=f"unix://{socket}"))
        yield docker
        await docker.close()
        await containerd.stop(None)
        await runner.cleanup()


async def test_a_digest_is_no_tag(runtime: DockerRuntime) -> None:
    image = await runtime.image(TAG)
    assert image is not None
    assert (image.tags, image.digests) == ((TAG,), (DIGEST,))


async def test_an_image_is_removed_although_its_digest_has_gone_with_its_tag(runtime: DockerRuntime) -> None:
    await runtime.remove_image(ID)
    assert await runtime.image(TAG) is None


async def test_an_image_has_a_digest_unless_containerd_says_that_no_registry_had_it(
    runtime: DockerRuntime, labels: dict[str, dict[str, str]]
) -> None:
    pulled, shown = labels.pop(ID), []
    for blobs in ({}, {ID: {"containerd.io/gc.ref.content.config": ID}}, {ID: pulled}):
        labels.update(blobs)
        image = await runtime.image(TAG)
        assert image is not None
        shown.append(image.digests)
    assert shown == [(DIGEST,), (), (DIGEST,)]
