"""Pushing images: what is sent, what is refused, and what stays when something fails."""

import asyncio
import dataclasses
import gzip
import json
import random

import msgspec
import pytest

from kybern.api.errors import StatusError
from kybern.api.kinds.rbac import CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES
from kybern.api.resources import NODES, SERVICE_ACCOUNTS
from kybern.client.rest import Api
from kybern.client.store import Put
from kybern.errors import UserError
from kybern.formats import packing
from kybern.images import push as client
from kybern.images.manifests import BLOB_PATH, IMAGES_PATH, MAX_IMAGE_BYTES, UNUSED_TIMEOUT, Blob, digest_of
from kybern.images.references import parse
from kybern.rpc.agents import AgentAddress
from master.images import catalog
from master.images.keys import IMAGES
from node.agent.images.cluster import ClusterImages
from node.runtime.fake.runtime import FakeRuntime
from node.runtime.interface import ContainerRuntimeError
from tests.image_archives import NATIVE, oci_files, saved, tar
from tests.packed import unpacked_sizes
from tests.waiting import eventually_async

BASE, ONE, TWO = random.Random(1).randbytes(3_000_000), b"one" * 1000, b"two" * 2000


async def upload(api, data, digest="", size=None):
    async def body():
        yield data

    query = {"name": "app:1", "digest": digest or digest_of(data), "size": str(len(data) if size is None else size)}
    await api.upload(BLOB_PATH, query, body())


async def fetch(world, node, layer, name="app:1"):
    """A layer, as a node gets it."""
    cluster = ClusterImages(world.grpc("node"), FakeRuntime(world.clock), world.blobs[node])
    source = await cluster.find_pushed(parse(name), optional=False)
    return source and b"".join([chunk async for chunk in source.blob(digest_of(layer))])


async def test_only_missing_layers_are_sent_and_none_enters_the_store(world):
    first = await world.push(saved("app:1", BASE, ONE))
    second = await world.push(gzip.compress(saved("app:1", BASE, TWO), 1))
    assert [(p.sent_layers, p.layers, p.copies, p.warnings) for p in (first, second)] == [(2, 2, 2, []), (1, 2, 2, [])]
    assert len(TWO) < second.sent_bytes < len(TWO) + 1000
    assert world.holders(BASE) == world.holders(TWO) == ["n1", "n2"]
    assert len((await world.store.range(IMAGES + b"docker.io/library/app:1")).items[0].value) < 2000
    assert await fetch(world, "n3", BASE) == BASE
    assert await fetch(world, "n3", TWO, f"app@{second.digest}") == TWO
    assert await fetch(world, "n3", ONE, f"app@{first.digest}") is None


async def test_each_node_takes_its_platform_of_an_oci_archive(world):
    archive = tar(oci_files("1", {"linux/s390x": [ONE], f"linux/{NATIVE}": [TWO]}))
    with pytest.raises(UserError, match="has no name"):
        await world.push(archive)
    await world.push(archive, name="app:1")
    assert gzip.decompress(await fetch(world, "n3", gzip.compress(TWO, mtime=0))) == TWO


async def test_bad_uploads_are_refused_and_leave_nothing(world):
    cases: list[tuple[dict[str, object], str]] = [
        ({"digest": digest_of(ONE)}, "do not match"),
        ({"size": 10}, "longer than 10 bytes"),
        ({"size": len(TWO) + 1}, "do not match"),
        ({"size": MAX_IMAGE_BYTES + 1}, "the limit is 64 GiB"),
        ({"size": -1}, "size: "),
        ({"digest": "sha256:../../x"}, "digest: "),
    ]
    for options, problem in cases:
        with pytest.raises(StatusError, match=problem) as refused:
            await upload(world.api, TWO, **options)
        assert refused.value.code == 400
    assert world.files() == []


async def test_a_name_needs_a_valid_manifest_and_all_its_blobs(world):
    part = {"mediaType": "application/vnd.oci.image.config.v1+json", "digest": digest_of(ONE), "size": len(ONE)}

    async def commit(**changes):
        manifest = json.dumps({"schemaVersion": 2, "config": part, "layers": [part]} | changes)
        body = json.dumps({"variants": [{"platform": "linux/amd64", "manifest": manifest}]}).encode()
        return json.loads(await world.api.ask("PUT", IMAGES_PATH, {"name": "app:1"}, body))

    assert (await commit())["missing"] == [msgspec.to_builtins(Blob(digest_of(ONE), len(ONE)))]
    await upload(world.api, ONE)
    for layers in ([], [part | {"urls": ["http://example.org/"]}], [part | {"size": 1}], "text"):
        with pytest.raises(StatusError) as refused:
            await commit(layers=layers)
        assert refused.value.code == 400
    assert await world.copies() == {}


async def test_an_interrupted_upload_leaves_nothing(world):
    async def body():
        yield BASE[:2_000_000]
        await asyncio.Event().wait()

    query = {"name": "app:1", "digest": digest_of(BASE), "size": str(len(BASE))}
    sending = asyncio.create_task(world.api.upload(BLOB_PATH, query, body()))
    await eventually_async(lambda: any(path.stat().st_size for path in world.files()), "the upload has begun")
    sending.cancel()
    await asyncio.gather(sending, return_exceptions=True)
    await eventually_async(lambda: not world.files(), "the partial file is gone")


async def test_rbac_decides_by_verb_and_repository(world):
    await world.client.create(SERVICE_ACCOUNTS, {"metadata": {"name": "ci"}}, "default")
    token = await world.client.create(SERVICE_ACCOUNTS, {"spec": {}}, "default", name="ci", subresource="token")
    api = Api(dataclasses.replace(world.access, certificate=b"", token=json.loads(token)["status"]["token"]))

    async def bind(role):
        subjects = [{"kind": "ServiceAccount", "name": "ci", "namespace": "default"}]
        reference = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role}
        binding = {"metadata": {"name": f"ci-{role}"}, "subjects": subjects, "roleRef": reference}
        await world.client.create(CLUSTER_ROLE_BINDINGS, binding)

    async def forbidden(call):
        with pytest.raises(StatusError) as refused:
            await call
        return refused.value.code == 403

    assert await forbidden(upload(api, ONE))
    assert world.files() == []
    rule = {"apiGroups": ["kybern.io"], "resources": ["images"], "verbs": ["create"], "resourceNames": ["team/app"]}
    await world.client.create(CLUSTER_ROLES, {"metadata": {"name": "team"}, "rules": [rule]})
    await bind("team")
    await world.push(saved("docker.io/team/app:1", ONE), api)
    assert await forbidden(world.push(saved("postgres:17", ONE), api))
    assert await forbidden(client.list_images(api))
    assert await forbidden(client.remove_image(api, "team/app:1"))
    await bind("kybern:image-pusher")
    await client.remove_image(api, "team/app:1")
    assert await client.list_images(api) == []


async def test_nodes_may_only_read_blobs_and_only_nodes_may_ask_masters(world):
    await world.push(saved("app:1", ONE))
    with pytest.raises(StatusError, match="this call is for kybern:masters"):
        await world.blobs["n3"].peers.stored(AgentAddress("n1", world.agents["n1"].address))
    stranger = ClusterImages(world.grpc("admin"), FakeRuntime(world.clock), world.blobs["n3"])
    with pytest.raises(StatusError, match="only nodes"):
        await stranger.find_pushed(parse("app:1"), optional=False)


async def test_a_push_is_not_acknowledged_with_one_copy_while_a_second_node_is_ready(empty):
    with pytest.raises(StatusError, match=r"no node .* is Ready"):
        await empty.push(saved("app:1", ONE))
    await empty.join("n1")
    await empty.join("n2", full=True)
    with pytest.raises(StatusError, match="above the eviction threshold"):
        await empty.push(saved("app:1", ONE))
    await empty.agents["n2"].stop(0)
    with pytest.raises(StatusError, match="too few nodes answer"):
        await empty.push(saved("app:1", ONE))
    assert await empty.copies() == {}
    await empty.set_ready("n2", ready=False)
    assert (await empty.push(saved("app:1", ONE))).warnings[0].startswith("only n1 has the image")
    await empty.join("n3")
    await empty.maintain()
    assert await empty.copies() == {"app:1": 2}


async def test_full_nodes_are_passed_over(empty):
    for name, options in {"n2": {"full": True}, "n3": {}, "n4": {}}.items():
        await empty.join(name, **options)
    await empty.push(saved("app:1", BASE))
    assert empty.holders(BASE) == ["n3", "n4"]
    assert await fetch(empty, "n2", BASE) == BASE


async def test_lost_truncated_and_damaged_copies_are_replaced(world):
    await world.push(saved("app:1", BASE, ONE, TWO))
    world.path("n1", ONE).unlink()
    world.path("n2", TWO).write_bytes(TWO[:10])
    world.path("n1", BASE).write_bytes(BASE[::-1])
    assert await world.copies() == {"app:1": 1}
    with pytest.raises(ContainerRuntimeError, match="damaged"):
        await fetch(world, "n3", BASE)
    assert await fetch(world, "n3", BASE) == BASE
    await world.maintain()
    assert all(world.path(n, layer).read_bytes() == layer for n in ("n1", "n2") for layer in (BASE, ONE, TWO))


async def test_an_image_survives_the_loss_of_one_node_after_the_other(world):
    await world.push(saved("app:1", BASE))
    for lost in ("n1", "n2"):
        await world.agents[lost].stop(0)
        await world.join(f"new-{lost}")
        assert await fetch(world, f"new-{lost}", BASE) == BASE
        await world.maintain()
        assert await world.copies() == {"app:1": 2}


async def test_unused_layers_are_collected_and_shared_ones_stay(world):
    await world.push(saved("app:1", BASE, ONE))
    await world.push(saved("app:2", BASE, TWO))
    await client.remove_image(world.api, "app:1")
    await world.maintain(after=UNUSED_TIMEOUT - 1)
    assert world.holders(ONE)
    await world.maintain(after=1)
    assert (world.holders(ONE), world.holders(BASE), await world.copies()) == ([], ["n1", "n2"], {"app:2": 2})
    await client.remove_image(world.api, "app:2")
    await world.maintain()
    assert world.files() == []


async def test_no_layer_is_collected_while_the_gate_is_closed(world, monkeypatch):
    await world.push(saved("app:1", ONE))
    await client.remove_image(world.api, "app:1")
    monkeypatch.setattr(world.images.pushed, "_may_purge", lambda: asyncio.sleep(0, result=False))
    await world.maintain(after=UNUSED_TIMEOUT)
    assert world.holders(ONE)


async def test_a_push_between_the_collectors_listing_and_its_deletions_keeps_its_layers(world, monkeypatch):
    await world.push(saved("app:1", BASE))
    await client.remove_image(world.api, "app:1")
    read_names = world.images.pushed.catalog.all

    async def read_names_then_push():
        names = await read_names()
        patch.undo()
        assert (await world.push(saved("app:1", BASE))).sent_bytes == 0
        return names

    with monkeypatch.context() as patch:
        patch.setattr(world.images.pushed.catalog, "all", read_names_then_push)
        await world.maintain(after=UNUSED_TIMEOUT)
    assert await world.copies() == {"app:1": 2}


async def test_nothing_is_collected_while_a_name_cannot_be_read(world, monkeypatch):
    monkeypatch.setattr("kybern.client.paging.MIN_KEYS", 1)
    await world.push(saved("app:1", ONE))
    await world.push(saved("app:2", TWO))
    await world.store.txn((), [Put(IMAGES + b"docker.io/library/app:2", b"{")])
    await world.maintain(after=UNUSED_TIMEOUT)
    assert world.holders(TWO) == ["n1", "n2"]
    await client.remove_image(world.api, "app:2")
    await world.maintain()
    assert (world.holders(ONE), world.holders(TWO)) == (["n1", "n2"], [])


async def test_the_number_of_images_is_limited_but_a_tag_can_be_pushed_again(world, monkeypatch):
    monkeypatch.setattr(catalog, "MAX_IMAGES", 1)
    await world.push(saved("app:1", ONE))
    with pytest.raises(StatusError, match="which is the limit"):
        await world.push(saved("app:2", TWO))
    await world.push(saved("app:1", TWO))


async def test_a_push_says_whether_some_or_all_nodes_have_another_processor(world):
    nodes = ["n1", "n2", "n3"]
    for node in nodes:
        await world.client.patch(NODES, node, {"metadata": {"labels": {"kubernetes.io/arch": "s390x"}}})

        async def is_right(start="no node can run it" if node == nodes[-1] else "the image is for"):
            warnings = (await world.push(saved("app:1", ONE))).warnings
            return [text.startswith(start) and "--platform linux/s390x" in text for text in warnings] == [True]

        await eventually_async(is_right, f"the push knows of {node}")


async def test_zstd_layers_get_a_warning_where_a_runtime_cannot_unpack_them(world):
    packed = saved("app:1", b"\x28\xb5\x2f\xfd" + ONE)
    for runtime, warned in (("docker://23.0.1", False), ("containerd://1.6.20", False), ("docker://20.10.24+d", True)):
        status = {"status": {"nodeInfo": {"containerRuntimeVersion": runtime}}}
        await world.client.patch(NODES, "n3", status, subresource="status")

        async def is_right(warned=warned):
            return ["node n3 cannot unpack" in text for text in (await world.push(packed)).warnings] == [True] * warned

        await eventually_async(is_right, f"the push knows of {runtime}")
    assert (await world.push(saved("app:2", ONE))).warnings == []


async def test_layers_are_packed(world, monkeypatch):
    sizes = unpacked_sizes(monkeypatch)
    pushed = await world.push(saved("app:1", BASE, ONE))
    assert sum(sizes) == pushed.sent_bytes
    assert await fetch(world, "n3", BASE) == BASE


async def test_the_size_of_a_packed_blob_counts_its_unpacked_bytes(world):
    async def body(data):
        yield data

    query = {"name": "app:1", "digest": digest_of(TWO), "size": "1000", packing.PARAMETER: "true"}
    packed = await packing.blocks_of(TWO)
    for data, problem in ((packed, "longer than 1000 bytes"), (packed[:-1], "ends within"), (TWO, "packed block")):
        with pytest.raises(StatusError, match=problem) as refused:
            await world.api.upload(BLOB_PATH, query, body(data))
        assert refused.value.code == 400
    await eventually_async(lambda: not world.files(), "the partial file is gone")
