"""Which image a container gets when it may have been pushed, also while no master answers."""

import contextlib
from dataclasses import dataclass, replace
from typing import Any
from unittest.mock import AsyncMock

import msgspec
import pytest

from kybern.api import errors
from kybern.api.types import Pod
from kybern.client.fake import FakeClient
from kybern.clock import SystemClock
from node.agent.api_sources import ApiSources
from node.agent.images.manager import ImageManager
from node.agent.images.pull_records import PullIntent, PullRecords
from node.agent.state.failures import ActionError
from node.images import names, relay
from node.runtime.fake.runtime import FakeRuntime
from node.runtime.layers.model import Layer
from node.runtime.references import parse
from node.volumes.interface import run_inline

STATIC = {"kubernetes.io/config.source": "file"}


@dataclass
class Pushed:
    digest: str

    def is_same(self, image):
        return image.id == self.digest


class Node:
    """An image manager, and the masters that it asks."""

    def __init__(self, folder, kind=FakeRuntime):
        self.runtime = kind(SystemClock(), pull_seconds=0)
        self.pull = self.runtime.pull_image
        self.records = PullRecords(folder / "pulls.json", run_inline)
        self.pushed: Pushed | None = None
        self.up, self.may_be_pushed, self.relayed = True, True, 0
        cluster: Any = self
        sources = ApiSources(FakeClient(SystemClock()))
        self.manager = ImageManager(self.runtime, sources, self.records, run_inline, cluster=cluster)

    async def find_pushed(self, reference, *, optional):
        if not self.up:
            raise errors.unavailable("no master answers")
        return self.pushed

    async def relay(self, runtime, source, name):
        self.relayed += 1
        runtime._images[name] = replace(runtime.add_image(name), id=source.digest)
        return runtime._images[name]

    async def image_id(self, image="app:1", policy="IfNotPresent", in_use=(), annotations=None):
        spec = {"containers": [{"name": "c", "image": image, "imagePullPolicy": policy}]}
        metadata = {"name": "p", "uid": "0" * 32, "annotations": annotations or {}}
        pod = msgspec.convert({"metadata": metadata, "spec": spec}, Pod)
        return (await self.manager.ensure(pod, pod.spec.containers[0], lambda *_: None, in_use)).id


@pytest.fixture
def node(tmp_path, monkeypatch):
    made = Node(tmp_path)
    monkeypatch.setattr(relay, "pull", made.relay)
    return made


@pytest.mark.parametrize("policy", ["IfNotPresent", "Always", "Never"])
async def test_a_new_pod_gets_the_last_push_and_the_registrys_image_after_a_removal(node, policy):
    loaded = node.runtime.add_image("app:1")
    for digest in ("one", "one", "two"):
        node.pushed = Pushed(digest)
        assert await node.image_id(policy=policy) == digest
    assert node.relayed == 2
    node.pushed = None
    assert await node.image_id(policy=policy) == loaded.id


@pytest.mark.parametrize("policy", ["IfNotPresent", "Always"])
async def test_without_masters_only_restarts_and_static_pods_start(node, policy):
    node.pushed = Pushed("one")
    await node.image_id()
    other = node.runtime.add_image("other:1")
    node.up = False
    assert await node.image_id(policy=policy, in_use={"one"}) == "one"
    assert await node.image_id("other:1", policy, in_use={other.id}) == other.id
    assert await node.image_id(policy=policy, annotations=STATIC) == "one"
    for image in ("app:1", "unknown:1"):
        with pytest.raises(ActionError, match="the masters cannot tell"):
            await node.image_id(image, policy)


async def test_a_cluster_that_never_had_a_push_needs_no_master(node):
    node.up = node.may_be_pushed = False
    assert await node.image_id()


async def test_a_container_restarts_after_its_image_was_removed(node):
    node.pushed = Pushed("one")
    await node.image_id()
    node.pushed = None
    assert await node.image_id(in_use={"one"}) == "one"


PRIVATE = f"reg.example/app@sha256:{'0' * 64}"


@pytest.mark.parametrize("name", [names.relayed_name(parse(PRIVATE)), f"127.0.0.1:4000/{names.RELAYED}ab:image"])
async def test_a_private_image_is_not_open_under_the_nodes_own_names_after_a_crash(node, name):
    await node.records.begin(PullIntent(PRIVATE))
    image = node.runtime.add_image(name)
    for reference in (name, image.id, PRIVATE):
        with pytest.raises(ActionError):
            await node.image_id(reference, "Never")


async def test_a_damaged_image_without_an_origin_stays_and_serves_only_restarts(tmp_path, monkeypatch):
    class Damaged(FakeRuntime):
        async def image_layers(self, image_id):
            return [Layer("sha256:0", tmp_path, is_intact=lambda: False)]

    monkeypatch.setattr("node.runtime.layers.keeper.sync_file_system", lambda _: None)
    node = Node(tmp_path, Damaged)
    image = node.runtime.add_image("app:1")
    with pytest.raises(ActionError, match="damaged"):
        await node.image_id(image.id)
    assert await node.image_id(image.id, in_use=[image.id]) == image.id


@pytest.mark.parametrize("is_confined", [True, False])
async def test_a_tenant_does_not_get_a_projects_build_by_its_id(node, is_confined):
    build = node.runtime.add_image("pushed.kybern.invalid/localhost/shop/web:latest")
    node.runtime.image = AsyncMock(return_value=build)
    sources, confined = ApiSources(FakeClient(SystemClock())), AsyncMock(return_value=is_confined)
    node.manager = ImageManager(node.runtime, sources, node.records, run_inline, confined=confined)
    with pytest.raises(ActionError, match="not present") if is_confined else contextlib.nullcontext():
        assert await node.image_id(build.id, "Never") == build.id
