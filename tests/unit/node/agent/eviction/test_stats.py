"""Pods' files are counted whatever one pod does to its own."""

import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from kybern.api.types import Pod
from node.agent.eviction import stats
from node.agent.eviction.manager import rank_for_eviction, storage_message
from node.runtime.interface import ContainerRuntimeError
from node.volumes.fs import tree
from node.volumes.interface import run_inline
from tests.unit.node.agent.bench import pod
from tests.unit.node.volumes.fs.trees import nest

MIB = 1 << 20


@pytest.fixture
def node(tmp_path):
    """Each pod has one container, with the pid 1, an emptyDir `v` and an image volume `i`."""

    async def usage():
        return [SimpleNamespace(container_id="id", pid=1)]

    async def layer_bytes():
        return {}

    def add(name):
        (tmp_path / name / "volumes/v").mkdir(parents=True)
        volumes = [{"name": "v", "emptyDir": {"sizeLimit": "1Gi"}}, {"name": "i", "image": {"reference": "data"}}]
        return msgspec.convert(pod(name, uid=name, volumes=volumes), Pod)

    runtime = SimpleNamespace(usage=usage, layer_bytes=layer_bytes)
    seen = SimpleNamespace(containers=[SimpleNamespace(id="id", name="main", log_path=None)])
    pleg: Any = SimpleNamespace(seen=lambda _: seen)
    volumes: Any = SimpleNamespace(pod_dir=tmp_path.joinpath)
    provider = stats.NodeStatsProvider(runtime, pleg, volumes, tmp_path, run_inline)
    return SimpleNamespace(add=add, runtime=runtime, disk=provider.disk)


@pytest.fixture(autouse=True)
def overlays(monkeypatch):
    """By process, in place of the machine's."""
    mounted: dict[str, dict[Path, str]] = {"self": {}, "1": {}}
    monkeypatch.setattr(stats, "_upper_directories", mounted.get)
    return mounted


async def test_etc_hosts_and_termination_logs_count_cve_2020_8557(node, tmp_path):
    web = node.add("web")
    for name in ("etc/hosts", "containers/main/0"):
        (tmp_path / "web" / name).parent.mkdir(parents=True)
        (tmp_path / "web" / name).write_bytes(os.urandom(MIB))
    assert (await node.disk([web]))[0].total >= 2 * MIB


async def test_image_volumes_count_for_the_node_but_not_against_limits(node, tmp_path):
    pods = [node.add("plain"), node.add("image")]
    (tmp_path / "plain/volumes/v/file").write_bytes(os.urandom(MIB))
    (tmp_path / "image/volumes/i").mkdir()
    (tmp_path / "image/volumes/i/file").write_bytes(os.urandom(2 * MIB))
    plain, image = await node.disk(pods)
    assert image.total < MIB
    assert rank_for_eviction([plain, image], "ephemeral-storage") == [image, plain]


async def test_a_pod_with_too_many_files_does_not_hold_up_the_others_and_goes_first(node, tmp_path, monkeypatch):
    monkeypatch.setattr(stats, "COUNT_TIMEOUT", -1)
    pods = [node.add("many"), node.add("large")]
    for number in range(1100):
        (tmp_path / f"many/volumes/v/{number}").touch()
    (tmp_path / "large/volumes/v/file").write_bytes(os.urandom(MIB))
    many, large = await node.disk(pods)
    assert many.total < MIB <= large.total
    assert rank_for_eviction([large, many], "ephemeral-storage") == [many, large]
    assert not storage_message(many)


async def test_a_count_that_was_cut_short_goes_on_in_the_next_round(node, tmp_path, monkeypatch):
    monkeypatch.setattr(stats, "COUNT_TIMEOUT", -1)
    pods = [node.add("many")]
    for number in range(1100):
        (tmp_path / f"many/volumes/v/{number}").touch()
    assert [(await node.disk(pods))[0].incomplete for _ in range(2)] == [True, False]


async def test_a_count_that_fails_is_incomplete(node, monkeypatch):
    def refuse(root):
        raise OSError("too many open files")

    monkeypatch.setattr(tree, "usage_steps", refuse)
    assert (await node.disk([node.add("web")]))[0].incomplete


async def test_depth_does_not_hide_files_from_a_limit(node, tmp_path, monkeypatch):
    monkeypatch.setattr(tree, "MAX_REMEMBERED", 40)
    deep = node.add("deep")
    nest(tmp_path / "deep/volumes/v", 50)
    assert "cannot be measured: more than 40 directories" in storage_message((await node.disk([deep]))[0])


@pytest.mark.parametrize("known", [True, False])
async def test_a_layer_is_counted_without_the_runtime_if_the_host_has_mounted_it(node, tmp_path, overlays, known):
    async def give_up():
        raise ContainerRuntimeError("no answer")

    node.runtime.layer_bytes = give_up
    (tmp_path / "upper").mkdir()
    (tmp_path / "upper/file").write_bytes(os.urandom(MIB))
    overlays["1"][tmp_path / "upper"] = "/"
    overlays["self"][tmp_path / "upper" if known else Path("/other")] = "/run/rootfs"
    assert ((await node.disk([node.add("web")]))[0].containers["main"] >= MIB) == known
