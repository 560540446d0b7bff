"""The runtime takes images from the agent: from a registry with a private CA, by tag and by digest."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from node.images import relay
from node.images.failures import pull_error
from node.images.names import relayed_name
from node.images.registry import connect
from node.runtime.interface import ContainerRuntimeError, Runtime
from node.runtime.references import parse
from tests.lab.runtime.registry import AUTH, INDEX_TAG, REPOSITORY, TAG, private_ca, registry
from tests.waiting import eventually_async

pytestmark = pytest.mark.lab


@pytest.fixture
def mirror(tmp_path: Path) -> Iterator[tuple[str, str, str]]:
    """URL, CA, and the image's digest."""
    ca, context = private_ca(tmp_path, "127.0.0.1")
    with registry(tls=context) as (address, digest):
        yield f"https://{address}", ca, digest


async def pull(runtime, url, ca, login, image):
    async with connect(url, ca, login, parse(image)) as source:
        return await relay.pull(runtime, source, relayed_name(parse(image)))


async def test_an_image_keeps_only_the_names_that_it_is_asked_for(runtime: Runtime, mirror) -> None:
    url, ca, digest = mirror
    names = [f"reg.example/{REPOSITORY}:{INDEX_TAG}", f"reg.example/{REPOSITORY}@{digest}"]
    # In Docker with containerd's image store, an index and its manifest are two images.
    image_ids = {(await pull(runtime, url, ca, AUTH, name)).id for name in (*names, names[0])}
    expected = {relayed_name(parse(name)) for name in names}

    async def is_clean() -> bool:
        images = [image for image_id in image_ids if (image := await runtime.image(image_id))]
        # Some runtimes list a digest for each repository that has a tag.
        repositories = {name.partition("@")[0] for image in images for name in image.digests}
        tags = {tag for image in images for tag in image.tags}
        return tags == expected and repositories <= {tag.rpartition(":")[0] for tag in tags}

    try:
        await eventually_async(is_clean, "the relay's names are gone")
    finally:
        for image_id in image_ids:
            await runtime.remove_image(image_id)
    assert not [image_id for image_id in image_ids if await runtime.image(image_id)]


async def test_a_wrong_ca_is_told_from_a_wrong_password(runtime: Runtime, mirror, tmp_path: Path) -> None:
    url, ca, _ = mirror
    image = f"reg.example/{REPOSITORY}:{TAG}"
    for attempt, problem in [
        ((private_ca(tmp_path, "127.0.0.1")[0], AUTH, image), "certificate verify failed"),
        ((ca, AUTH | {"password": "wrong"}, image), "the login is refused"),
        ((ca, None, image), "a login is needed"),
        ((ca, AUTH, f"{image}0"), "not found"),
    ]:
        with pytest.raises(ContainerRuntimeError, match=problem):
            await pull(runtime, url, *attempt)


async def test_a_failing_layer_ends_the_pull_with_the_sources_error(runtime: Runtime, mirror) -> None:
    url, ca, _ = mirror

    async def broken(digest):
        # The true first byte, because containerd's store goes on from there in the next pull.
        yield b"".join([chunk async for chunk in whole(digest)])[:1]
        raise pull_error("the transfer broke off")

    async with connect(url, ca, AUTH, parse(f"reg.example/{REPOSITORY}:{TAG}")) as source:
        whole, vars(source)["blob"] = source.blob, broken
        with pytest.raises(ContainerRuntimeError, match="the transfer broke off"):
            await relay.pull(runtime, source, "reg.example/broken:1")
    assert await runtime.image("reg.example/broken:1") is None
