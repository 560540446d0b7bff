"""A pushed image is read back as an OCI layout."""

from __future__ import annotations

import io
from dataclasses import replace

import pytest

from kybern.admin.moving import layout
from kybern.admin.moving.sources import Cluster
from kybern.api.errors import StatusError
from kybern.client.objects import ObjectsClient
from kybern.errors import UserError
from kybern.formats.image_archive import image_archive
from kybern.images import pull, references
from kybern.images.manifests import Blob, PushedImage, digest_of
from tests.integration.images.conftest import World
from tests.integration.moving.other_cluster import Said
from tests.integration.ui.cluster import token


async def saved(world: World, image: PushedImage) -> bytes:
    file = io.BytesIO()
    await layout.write(image, Cluster(ObjectsClient(world.access), "", "", Said()).read_image(image), file.write)
    return file.getvalue()


async def test_an_image_keeps_its_digest_on_its_way_out_and_in(world: World) -> None:
    pushed = await world.push(image_archive(["docker.io/library/shop:1"], b"layer" * 100, {}))
    assert await pull.find(world.api, references.parse("shop:2")) is None
    image = await pull.find(world.api, references.parse("shop:1"))
    assert image is not None
    assert (await world.push(await saved(world, image), name="again:1")).digest == pushed.digest
    for node in world.holders(b"layer" * 100):
        world.path(node, b"layer" * 100).write_bytes(b"other" * 100)
    with pytest.raises((UserError, StatusError), match=r"damaged|broke off|digest"):
        await saved(world, image)


async def test_reading_takes_a_right_of_its_own_and_gives_only_the_images_blobs(world: World) -> None:
    await world.push(image_archive(["docker.io/library/shop:1"], b"public", {}))
    await world.push(image_archive(["docker.io/library/other:1"], b"private", {}))
    image = await pull.find(world.api, references.parse("shop:1"))
    assert image is not None
    with pytest.raises(StatusError, match="no such blob"):
        await anext(pull.blob(world.api, image, Blob(digest_of(b"private"), 7)))
    for role in ("system:aggregate-to-edit", "kybern:image-pusher"):
        bearer = await token(world, role.rpartition(":")[2], role)  # type: ignore[arg-type]
        api = ObjectsClient(replace(world.access, certificate=b"", key=b"", token=bearer))
        with pytest.raises(StatusError, match="forbidden"):
            await pull.find(api, references.parse("shop:1"))
        with pytest.raises(StatusError, match="forbidden"):
            await anext(pull.blob(api, image, Blob(digest_of(b"public"), 6)))
