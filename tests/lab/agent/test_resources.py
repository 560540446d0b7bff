"""What bounds real pods: their own limits, their users, and a node that runs short."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from node.agent.containers.user_namespaces import FIRST_HOST_ID
from node.agent.eviction import manager
from tests.lab.agent.conftest import WAIT, Node, shell
from tests.lab.runtime_process import CGROUPS

SCRATCH = [{"name": "scratch", "mountPath": "/scratch"}]


def holding(megabytes: int) -> str:
    """Keeps so much memory: dd blocks with its buffer full."""
    return f"mkfifo /pipe; exec dd if=/dev/zero bs={megabytes}M count=1 1<>/pipe"


async def test_a_pods_limit_bounds_its_containers_together(node: Node) -> None:
    node.start()
    limits = {"resources": {"limits": {"memory": "64Mi", "cpu": "1"}}, "restartPolicy": "Never"}
    uid = node.pod("pair", shell(holding(40), name="a"), shell(holding(40), name="b"), **limits)
    await node.until(lambda: "'exitCode': 137" in str(node.status("pair")))

    def groups() -> list[Path]:
        patterns = (f"*/pod{uid}", f"*/*/pod{uid}", f"*/*-pod{uid.replace('-', '_')}.slice")
        return [group for pattern in patterns for group in CGROUPS.glob(pattern)]

    assert groups()
    await node.clear()
    assert not groups()


async def test_a_pod_gets_a_user_namespace_or_says_why_not(node: Node) -> None:
    """Debian 12's runtimes refuse. With containerd 2 and runc 1.2 first on the PATH, the pods run."""
    runtime = node.start()
    for name in "ab":
        volumes = [{"name": "scratch", "emptyDir": {}}]
        node.pod(name, shell(WAIT, volumeMounts=SCRATCH), hostUsers=False, volumes=volumes)
    version = await runtime.version()
    if version.name == "docker" or version.version.lstrip("v").startswith("1."):
        await node.until(lambda: "no per-pod user namespaces" in node.waits("a"))
        assert not await runtime.sandboxes()
        return
    await asyncio.gather(node.running("a"), node.running("b"))
    maps = [(await node.says(name, "cat /proc/self/uid_map")).split() for name in "ab"]
    assert sorted(maps) == [["0", str(FIRST_HOST_ID), "65536"], ["0", str(FIRST_HOST_ID + 65536), "65536"]]
    assert await node.says("a", "touch /scratch/file; stat -c %u /scratch/file /etc/hosts") == "0\n0"


async def test_pods_that_exceed_their_ephemeral_storage_are_evicted(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(manager, "INTERVAL", 0.3)
    node.start()
    fill = "head -c 2000000 /dev/zero >"
    limit = {"limits": {"ephemeral-storage": "1Mi"}}
    node.pod("modest", shell(WAIT, resources=limit))
    # A pod's total also has /etc/hosts. Without this room, a half-written file could exceed only the pod's limit.
    idle = shell(WAIT, name="idle", resources=limit)
    node.pod("layer", shell(f"{fill} /file; {WAIT}", resources=limit), idle)
    volumes = [{"name": "scratch", "emptyDir": {"sizeLimit": "1Mi"}}]
    node.pod("volume", shell(f"{fill} /scratch/file; {WAIT}", volumeMounts=SCRATCH), volumes=volumes)
    await node.until(lambda: {node.status(name).get("phase") for name in ("layer", "volume")} == {"Failed"})
    assert 'exceeded its local ephemeral storage limit "1Mi"' in node.status("layer")["message"]
    assert 'EmptyDir volume "scratch" exceeds the limit' in node.status("volume")["message"]
    await node.running("modest")


@pytest.mark.parametrize(("signal", "resource"), [("memory", "memory"), ("nodefs", "ephemeral-storage")])
async def test_a_node_under_pressure_evicts_the_greediest_pod_and_no_critical_one(
    node: Node, monkeypatch: pytest.MonkeyPatch, signal: str, resource: str
) -> None:
    monkeypatch.setattr(manager, "INTERVAL", 0.3)
    node.start()
    volumes = [{"name": "scratch", "emptyDir": {}}]
    # Within its request, it would be spared before a critical pod that has none.
    for name, more, requests in (("critical", {"priority": 2_000_000_000}, "0"), ("a", {}, "1Gi"), ("b", {}, "1Gi")):
        main = shell(WAIT, volumeMounts=SCRATCH, resources={"requests": {resource: requests}})
        node.pod(name, main, volumes=volumes, **more)
    await asyncio.gather(*map(node.running, ("critical", "a", "b")))
    await node.says("b", "head -c 20000000 /dev/zero | tee /scratch/file > /dev/shm/file")
    await node.kill()
    node.start(eviction={f"{signal}.available": "1Ei"})
    await node.until(lambda: node.status("b")["phase"] == "Failed")
    assert node.status("b")["message"].startswith(f"The node was low on resource: {resource}.")
    assert [node.status(name)["phase"] for name in ("critical", "a")] == ["Running", "Running"]
