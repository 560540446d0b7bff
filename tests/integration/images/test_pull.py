"""A pushed image is read back as an OCI layout."""

from __future__ import annotations

import io
from collections.abc import AsyncIterator
from dataclasses import replace

import pytest

from cli.data.moving import oci_layout
from cli.data.moving.sources import Cluster
from kybern.api.errors import StatusError
from kybern.api.kinds.rbac import CLUSTER_ROLES
from kybern.client.objects import ObjectsClient
from kybern.client.store import Delete
from kybern.errors import UserError
from kybern.formats.image_archive import image_archive
from kybern.images import pull, push, references
from kybern.images.manifests import BLOB_PATH, Blob, PushedImage, blobs_of, digest_of
from tests.integration.images.conftest import World
from tests.integration.moving.other_cluster import Said
from tests.integration.ui.cluster import token


async def saved(world: World, image: PushedImage) -> bytes:
    file = io.BytesIO()
    await oci_layout.write(image, Cluster(ObjectsClient(world.access), "", "", Said()).read_image(image), file.write)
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


async def limited(world: World, name: str, **repositories: list[str]) -> ObjectsClient:
    """A user who has each verb on its repositories, or on all if it has none."""
    images = {"apiGroups": ["kybern.io"], "resources": ["images"]}
    rules = [images | {"verbs": [verb], "resourceNames": names} for verb, names in repositories.items()]
    await world.client.create(CLUSTER_ROLES, {"metadata": {"name": name}, "rules": rules})
    bearer = await token(world, name, name)  # type: ignore[arg-type]
    return ObjectsClient(replace(world.access, certificate=b"", key=b"", token=bearer))


async def test_a_digest_is_not_enough_to_name_the_layer_of_another_repository(world: World) -> None:
    async def guess() -> AsyncIterator[bytes]:
        yield b"guessed"

    # The name of one repository begins with that of the other.
    await world.push(image_archive(["docker.io/library/shop-keys:1"], b"private", {}))
    other = await pull.find(world.api, references.parse("shop-keys:1"))
    assert other is not None
    api = await limited(world, "shop", create=["shop"], get=["shop"])
    with pytest.raises(StatusError, match="do not match"):
        await api.upload(BLOB_PATH, {"name": "shop:1", "digest": digest_of(b"private"), "size": "7"}, guess())
    assert (await push.give_name(api, other.variants, "shop:1")).missing == blobs_of(other.variants)
    assert await pull.find(api, references.parse("shop:1")) is None


async def test_a_push_skips_the_layers_that_its_user_has_or_may_read(world: World) -> None:
    async def sent(api: ObjectsClient, name: str) -> int:
        return (await world.push(image_archive([f"docker.io/library/{name}"], b"base", {}), api)).sent_layers

    assert await sent(ObjectsClient(world.access), "base:1") == 1
    own = await limited(world, "own", create=["shop", "blog"])
    assert [await sent(own, name) for name in ("shop:1", "shop:2", "blog:1")] == [1, 0, 1]
    # The repository has the layer, also when nothing remembers its upload.
    await world.store.txn((), [Delete(pair.key) for pair in (await world.store.range(b"/", b"0")).items if pair.lease])
    assert await sent(own, "shop:3") == 0
    assert await sent(await limited(world, "reader", create=["wiki"], get=["base"]), "wiki:1") == 0
    assert await sent(await limited(world, "pusher", create=[]), "mail:1") == 0
