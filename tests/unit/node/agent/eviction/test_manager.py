"""Who has to go when the node runs short, and what is said about it."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from kybern.api import resources
from kybern.config.rules.thresholds import IMAGE_DISK, MEMORY, NODE_DISK, parse
from node.agent.eviction.manager import (
    PodUsage,
    SignalObservation,
    node_message,
    rank_for_eviction,
    storage_message,
    threshold_met,
)
from node.agent.eviction.stats import tree_size
from tests.unit.node.agent.bench import Bench, container, scenario
from tests.unit.node.agent.facts import pod

MIB = 2**20
THRESHOLDS = parse("eviction", {MEMORY: "100Mi", NODE_DISK: "10%", IMAGE_DISK: "15%"})


def using(name: str, used: int, request: str = "0", priority: int = 0) -> PodUsage:
    spec = {"name": "main", "image": "i", "resources": {"requests": {"memory": request}}}
    return PodUsage(pod(spec, metadata={"name": name}, priority=priority), {"main": used * MIB}, {})


def test_eviction_ranking() -> None:
    uses = [
        using("guaranteed", 900, "1Gi"),
        using("important", 800, "10Mi", priority=1000),
        using("small", 20),
        using("large", 50, "10Mi"),
        using("within", 100, "100Mi"),
    ]
    assert [use.pod.name for use in rank_for_eviction(uses, "memory")] == [
        "large",
        "small",
        "important",
        "within",
        "guaranteed",
    ]


def test_thresholds() -> None:
    fine = {MEMORY: SignalObservation(2**30, 2**34), NODE_DISK: SignalObservation(20, 100)}
    assert threshold_met(fine, THRESHOLDS) is None
    assert threshold_met(fine | {NODE_DISK: SignalObservation(9, 100)}, THRESHOLDS) == THRESHOLDS[NODE_DISK]
    assert threshold_met(fine | {IMAGE_DISK: SignalObservation(14, 100)}, THRESHOLDS) == THRESHOLDS[IMAGE_DISK]
    both = {MEMORY: SignalObservation(2**20, 2**34), NODE_DISK: SignalObservation(9, 100)}
    assert threshold_met(both, THRESHOLDS) == THRESHOLDS[MEMORY]


@pytest.mark.parametrize("values", [{"memory": "1Gi"}, {MEMORY: "x"}, {MEMORY: "-1"}, {NODE_DISK: "120%"}])
def test_invalid_thresholds(values: dict[str, str]) -> None:
    with pytest.raises(ValueError, match=r"^eviction"):
        parse("eviction", values)


def test_the_message_says_what_was_used() -> None:
    assert node_message(using("web", 50, "10Mi"), THRESHOLDS[MEMORY], 3 * MIB) == (
        "The node was low on resource: memory. Threshold quantity: 100Mi, available: 3072Ki. "
        "Container main was using 51200Ki, request is 10Mi, has larger consumption of memory. "
    )


def test_the_message_names_a_sidecar() -> None:
    sidecar = {"name": "proxy", "image": "i", "restartPolicy": "Always"}
    usage = PodUsage(pod(initContainers=[sidecar]), {"proxy": MIB}, {})
    assert "Container proxy was using 1024Ki" in node_message(usage, THRESHOLDS[MEMORY], 0)


@pytest.mark.parametrize(
    ("volume", "limit", "used", "message"),
    [
        (5, None, 0, 'Usage of EmptyDir volume "v" exceeds the limit "4Mi". '),
        (3, "1Mi", 2, 'Container main exceeded its local ephemeral storage limit "1Mi". '),
        (3, "4Mi", 2, "Pod ephemeral local storage usage exceeds the total limit of containers 4Mi. "),
        (3, "9Mi", 2, ""),
        (3, None, 2000, ""),
    ],
)
def test_ephemeral_storage_limits(volume: int, limit: str | None, used: int, message: str) -> None:
    limits = {"ephemeral-storage": limit} if limit is not None else {}
    spec = {"name": "main", "image": "i", "resources": {"limits": limits}}
    manifest = pod(spec, volumes=[{"name": "v", "emptyDir": {"sizeLimit": "4Mi"}}])
    assert storage_message(PodUsage(manifest, {"main": used * MIB}, {"v": volume * MIB})) == message


def test_a_pod_is_evicted_and_its_object_says_why(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        for name, request in (("small", "1Gi"), ("large", "1Mi")):
            node.pod(name, containers=[container(resources={"requests": {"memory": request}})])
        await node.running("small", "large")
        node.measure.used = {"small": (MIB, {}), "large": (50 * MIB, {})}
        node.measure.left[MEMORY] = SignalObservation(MIB, 2**34)
        await node.until(lambda: node.status("large").get("phase") == "Failed")
        node.measure.left[MEMORY] = SignalObservation(2**33, 2**34)
        status = node.status("large")
        assert status["reason"] == "Evicted"
        assert status["message"].startswith("The node was low on resource: memory.")
        assert node.condition("large", "DisruptionTarget")["reason"] == "TerminationByKubelet"
        assert "Evicted" in node.reasons("large")
        await asyncio.sleep(120)
        assert node.status("small")["phase"] == "Running"
        assert len(await node.containers()) == 1

    scenario(tmp_path, steps)


def test_the_next_pod_is_evicted_once_the_last_is_cleaned_up_and_the_condition_stays(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        def pressure() -> str:
            (document,) = node.client.all(resources.NODES)
            return str(next(c["status"] for c in document["status"]["conditions"] if c["type"] == "MemoryPressure"))

        node.start()
        for name in "abc":
            node.pod(name)
        await node.running(*"abc")
        node.measure.used = {"a": (3 * MIB, {}), "b": (2 * MIB, {}), "c": (MIB, {})}
        node.measure.left[MEMORY] = SignalObservation(MIB, 2**34)
        await node.until(lambda: node.status("a").get("phase") == "Failed")
        async with asyncio.timeout(10):
            await node.until(lambda: node.status("b").get("phase") == "Failed")
        node.measure.left[MEMORY] = SignalObservation(2**33, 2**34)
        await asyncio.sleep(25)
        assert pressure() == "True"
        await node.until(lambda: pressure() == "False")
        assert node.status("c")["phase"] == "Running"

    scenario(tmp_path, steps)


def test_disk_pressure_runs_image_gc_before_eviction(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.runtime.add_image("pushed.kybern.invalid/docker.io/library/old:1")
        node.pod("web")
        await node.running("web")
        await asyncio.sleep(600)
        remove = node.runtime.remove_image

        async def freeing(image_id: str) -> None:
            await remove(image_id)
            node.measure.left[NODE_DISK] = SignalObservation(50, 100)

        node.runtime.remove_image = freeing  # type: ignore[method-assign]
        node.measure.left[NODE_DISK] = SignalObservation(5, 100)
        await asyncio.sleep(60)
        assert [i.tags for i in await node.runtime.images()] == [("busybox:1",)]
        assert node.status("web")["phase"] == "Running"

    scenario(tmp_path, steps)


def test_empty_dir_size_limit(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("web", volumes=[{"name": "v", "emptyDir": {"sizeLimit": "1Mi"}}])
        await node.running("web")
        used: dict[str, Any] = {"v": 2 * MIB}
        node.measure.used["web"] = (0, used)
        await node.until(lambda: node.status("web").get("phase") == "Failed")
        assert node.status("web")["message"] == 'Usage of EmptyDir volume "v" exceeds the limit "1Mi". '

    scenario(tmp_path, steps)


def test_the_size_of_a_directory(tmp_path: Path) -> None:
    before = tree_size(tmp_path)
    (tmp_path / "a").write_bytes(b"x" * 100_000)
    (tmp_path / "b").hardlink_to(tmp_path / "a")
    assert 100_000 <= tree_size(tmp_path) - before < 200_000
