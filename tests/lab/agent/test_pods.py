"""Real pods: what is in their containers, what survives the agent, what is left behind."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import Any

from kybern.api import resources
from node.volumes.fs.mounts import mount_points
from tests.lab.agent.conftest import TIMEOUT, WAIT, Node, shell


async def test_containers_get_their_environment_and_volumes(node: Node) -> None:
    runtime = node.start()
    metadata = {"namespace": "default"}
    node.client.put(resources.SECRETS, {"metadata": {"name": "s", **metadata}, "data": {"password": "aHVudGVyMg=="}})
    node.client.put(resources.CONFIG_MAPS, {"metadata": {"name": "c", **metadata}, "data": {"colour": "blue"}})
    mounts = [
        {"name": "memory", "mountPath": "/memory"},
        {"name": "secret", "mountPath": "/secret", "readOnly": True},
        {"name": "config", "mountPath": "/colour", "subPath": "colour"},
        {"name": "scratch", "mountPath": "/scratch"},
    ]
    uid = node.pod(
        "web",
        shell(
            f"echo said once; {WAIT}",
            volumeMounts=mounts,
            env=[{"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
            readinessProbe={"exec": {"command": ["test", "-e", "/scratch/ready"]}, "periodSeconds": 1},
            lifecycle={"postStart": {"exec": {"command": ["touch", "/scratch/ready"]}}},
            resources={"limits": {"memory": "32Mi"}},
            securityContext={"runAsUser": 1234},
        ),
        volumes=[
            {"name": "memory", "emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}},
            {"name": "secret", "secret": {"secretName": "s"}},
            {"name": "config", "configMap": {"name": "c"}},
            {"name": "scratch", "emptyDir": {}},
        ],
        hostAliases=[{"ip": "10.1.2.3", "hostnames": ["db"]}],
    )
    entry = await node.running("web")
    key = entry["containerID"].partition("//")[2]

    async def says(script: str) -> str:
        result = await runtime.exec_sync(key, ["sh", "-c", script], TIMEOUT)
        return result.output.decode().strip()

    assert await says("cat /secret/password /colour; echo; id -u; echo $POD; hostname") == "hunter2blue\n1234\nweb\nweb"
    assert "tmpfs" in await says("grep ' /memory ' /proc/mounts")
    assert "size=1024k" in await says("grep ' /memory ' /proc/mounts")
    assert "tmpfs" in await says("grep ' /secret ' /proc/mounts")
    assert await says("touch /secret/x 2>&1; echo $?") != "0"
    assert "10.1.2.3\tdb" in await says("cat /etc/hosts")
    assert "search default.svc.cluster.local" in await says("cat /etc/resolv.conf")
    logs = node.config.data_dir / "log"
    await node.until(lambda: any(logs.glob("containers/*")))
    (link,) = (logs / "containers").iterdir()
    assert link.name == f"web_default_main-{key}.log"
    assert link.readlink() == logs / f"pods/default_web_{uid}/main/0.log"
    await node.until(lambda: "said once" in link.read_text())
    root = node.config.data_dir / "pods" / uid
    assert len([p for p in mount_points() if root in p.parents]) == 3
    await node.clear()
    await node.until(lambda: not list((logs / "containers").iterdir()) and not list((logs / "pods").iterdir()))
    assert not root.exists()
    assert not [p for p in mount_points() if root in p.parents]
    assert not await runtime.containers()
    assert not await runtime.sandboxes()


async def test_pods_survive_the_agent(node: Node) -> None:
    node.start()
    node.pod("web", shell(WAIT))
    node.pod("crash", shell("exit 3"), restartPolicy="Never")
    before = await node.running("web")
    await node.until(lambda: node.status("crash").get("phase") == "Failed")
    await node.kill()
    runtime = node.start()
    await asyncio.sleep(1)
    node.pod("second", shell(WAIT))
    await node.running("second")
    assert await node.running("web") == before
    assert node.status("crash")["containerStatuses"][0]["state"]["terminated"]["exitCode"] == 3
    assert len(await runtime.sandboxes()) == 3


async def test_a_container_that_ends_is_started_again(node: Node) -> None:
    node.start()
    node.pod("web", shell("echo bye > /dev/termination-log; sleep 0.2; exit 7"))
    await node.until(lambda: node.status("web").get("containerStatuses", [{}])[0].get("restartCount") == 1)
    await node.until(lambda: "terminated" in node.status("web")["containerStatuses"][0].get("lastState", {}))
    ended = node.status("web")["containerStatuses"][0]["lastState"]["terminated"]
    assert (ended["exitCode"], ended["reason"], ended["message"]) == (7, "Error", "bye\n")


async def test_a_command_that_does_not_exist(node: Node) -> None:
    node.start()
    node.pod("bad", {**shell(""), "command": ["/no/such/program"]})

    def entry() -> dict[str, Any]:
        container_status: dict[str, Any] = node.status("bad").get("containerStatuses", [{}])[0]
        return container_status

    await node.until(lambda: bool(entry().get("state", {}).get("waiting", {}).get("message")))
    await node.until(
        lambda: "no/such/program" in str(entry()) and entry()["state"].get("waiting", {}).get("reason") is not None
    )


async def test_volumes_of_pods_that_are_gone_are_removed(node: Node, tmp_path: Path) -> None:
    node.start()
    uid = node.pod("web", shell(WAIT), volumes=[{"name": "m", "emptyDir": {"medium": "Memory"}}])
    await node.running("web")
    await node.kill()
    await node.client.delete(resources.PODS, "web", "default", grace_seconds=0)
    runtime = node.start()
    await node.until(lambda: not (tmp_path / "pods" / uid).exists())
    async with asyncio.timeout(30):
        while True:
            if not await runtime.sandboxes():
                break
            await asyncio.sleep(0.1)
    assert not [p for p in mount_points() if tmp_path in p.parents]


async def test_what_pods_ask_of_the_node(node: Node) -> None:
    """Its root, the engine's own files, profiles; what the engine cannot give is refused with a reason."""
    profiles = node.config.data_dir / "seccomp"
    profiles.mkdir()
    denied = {"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO"}
    (profiles / "no-mkdir.json").write_text(json.dumps({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [denied]}))
    runtime = node.start()
    mounts = [{"name": "host", "mountPath": "/host", "readOnly": True, "mountPropagation": "HostToContainer"}]
    mounts += [{"name": "engine", "mountPath": "/engine"}, {"name": "files", "mountPath": "/files"}]
    paths = {"host": "/", "engine": str(await runtime.image_directory())}
    profile = {"seccompProfile": {"type": "Localhost", "localhostProfile": "no-mkdir.json"}}
    node.pod(
        "web",
        shell(WAIT, volumeMounts=mounts, securityContext=profile, resources={"limits": {"memory": "5Mi"}}),
        volumes=[
            {"name": "files", "image": {"reference": "busybox", "pullPolicy": "Never"}},
            *({"name": name, "hostPath": {"path": path}} for name, path in paths.items()),
        ],
        hostname="db",
        subdomain="data",
        setHostnameAsFQDN=True,
    )
    for name in ("Unconfined", "RuntimeDefault"):
        node.pod(name.lower(), shell(WAIT, securityContext={"seccompProfile": {"type": name}}))
    node.pod("missing", shell(WAIT, securityContext={"seccompProfile": {"type": "Localhost", "localhostProfile": "x"}}))
    key = (await node.running("web"))["containerID"].partition("//")[2]
    # Not into the engine's folders, where the other pods' files come and go.
    script = "ls -d /host/etc/debian_version /engine/* /files/bin/busybox >/dev/null && mkdir /x 2>/dev/null"
    script += "; echo $?; hostname; touch /files/x 2>/dev/null || echo read-only"
    output = (await runtime.exec_sync(key, ["sh", "-c", script], TIMEOUT)).output.decode()
    assert output == "1\ndb.data.default.svc.cluster.local\nread-only\n"
    await node.until(lambda: "cannot load seccomp profile" in node.waits("missing"))
    filters = []
    for name in ("unconfined", "runtimedefault"):
        await node.running(name)
        filters.append(int((await node.says(name, "grep Seccomp_filters /proc/1/status")).split()[1]))
    assert filters[0] < filters[1]
