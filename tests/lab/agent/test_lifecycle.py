"""How real containers are restarted and stopped."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

from kybern.api import resources
from kybern.api.kinds.scheduling import RUNTIME_CLASSES
from node.runtime.interface import ContainerState
from tests.lab.agent.conftest import WAIT, Node, shell
from tests.lab.containerd import Containerd
from tests.lab.engine import Engine
from tests.lab.runtime.backends import Backend
from tests.ports import free_port

NOTES = [{"name": "notes", "mountPath": "/notes"}]


def notes(folder: Path) -> list[dict[str, Any]]:
    """A volume that the test can read; it does not exist yet."""
    return [{"name": "notes", "hostPath": {"path": str(folder / "notes")}}]


def noted(folder: Path) -> list[str]:
    file = folder / "notes/log"
    return file.read_text().split() if file.exists() else []


def noting(name: str, signal: str = "TERM", **more: Any) -> dict[str, Any]:
    """A container that notes `up` once it handles the signal, and its name when it gets it."""
    script = f"trap 'echo {name} >> /notes/log; exit 0' {signal}; echo up >> /notes/log; sleep 1000 & wait"
    return shell(script, name=name, volumeMounts=NOTES, **more)


def on_exit(code: int, action: str) -> dict[str, Any]:
    rule = {"action": action, "exitCodes": {"operator": "In", "values": [code]}}
    return {"restartPolicy": "Never", "restartPolicyRules": [rule]}


async def test_graceful_termination_runs_the_prestop_hook_and_sends_the_stop_signal(node: Node, tmp_path: Path) -> None:
    node.start()
    lifecycle = {"stopSignal": "SIGUSR1", "preStop": {"exec": {"command": ["sh", "-c", "echo hook >> /notes/log"]}}}
    sidecar = noting("sidecar", restartPolicy="Always")
    node.pod("web", noting("main", "USR1", lifecycle=lifecycle), initContainers=[sidecar], volumes=notes(tmp_path))
    await node.until(lambda: noted(tmp_path) == ["up", "up"])
    await node.client.delete(resources.PODS, "web", "default", grace_seconds=30)
    await node.until(lambda: not node.status("web"))
    assert noted(tmp_path)[2:] == ["hook", "main", "sidecar"]


async def test_a_restart_rule_goes_by_the_exit_code(node: Node, tmp_path: Path) -> None:
    node.start()
    script = "test -e /notes/log && exit 1; touch /notes/log; exit 42"
    node.pod("job", shell(script, volumeMounts=NOTES, **on_exit(42, "Restart")), volumes=notes(tmp_path))
    await node.until(lambda: node.status("job").get("phase") == "Failed")
    (entry,) = node.status("job")["containerStatuses"]
    assert (entry["restartCount"], entry["state"]["terminated"]["exitCode"]) == (1, 1)


async def test_a_restart_rule_restarts_all_containers_in_place(node: Node, tmp_path: Path) -> None:
    runtime = node.start()
    watcher = "until rm /notes/again 2>/dev/null; do sleep 0.1; done; exit 42"
    node.pod(
        "job",
        noting("main"),
        shell(watcher, name="watcher", volumeMounts=NOTES, **on_exit(42, "RestartAllContainers")),
        initContainers=[shell("echo init >> /notes/log", name="init", volumeMounts=NOTES)],
        restartPolicy="Never",
        volumes=notes(tmp_path),
    )
    await node.until(lambda: "up" in noted(tmp_path))
    (tmp_path / "notes/again").touch()
    await node.until(lambda: [word for word in noted(tmp_path) if word != "main"] == ["init", "up"] * 2)
    await node.until(lambda: [each["restartCount"] for each in node.status("job")["containerStatuses"]] == [1, 1])
    await node.running("job")
    assert [sandbox.attempt for sandbox in await runtime.sandboxes()] == [0]


async def test_finished_work_is_not_done_again_after_a_prune(node: Node, tmp_path: Path) -> None:
    runtime = node.start()
    init, once = (shell(f"echo {name} >> /notes/log", name=name, volumeMounts=NOTES) for name in ("init", "once"))
    node.pod("job", once, shell(WAIT), initContainers=[init], restartPolicy="Never", volumes=notes(tmp_path))

    def states() -> dict[str, str]:
        return {c["name"]: state for c in node.status("job").get("containerStatuses", ()) for state in c["state"]}

    await node.until(lambda: states() == {"once": "terminated", "main": "running"})
    for container in await runtime.containers():
        if container.state is ContainerState.EXITED:
            await runtime.remove_container(container.id)
    await node.kill()
    node.start()
    node.pod("later", shell(WAIT))
    await node.running("later")
    assert (node.status("job")["phase"], states()) == ("Running", {"once": "terminated", "main": "running"})
    assert noted(tmp_path) == ["init", "once"]


async def test_a_node_that_shuts_down_stops_critical_pods_last(node: Node, tmp_path: Path) -> None:
    node.start()
    common = {"volumes": notes(tmp_path), "terminationGracePeriodSeconds": 30}
    node.pod("critical", noting("critical"), priority=2_000_000_000, **common)
    node.pod("job", noting("job"), restartPolicy="Never", **common)
    await asyncio.gather(node.running("critical"), node.running("job"))
    await node.until(lambda: noted(tmp_path) == ["up", "up"])
    await node.agent.shut_down(lambda: None)
    assert noted(tmp_path)[2:] == ["job", "critical"]
    await node.until(lambda: node.status("job")["phase"] == "Failed")
    assert node.status("job")["reason"] == "Terminated"
    await node.kill()
    node.start()
    await node.until(lambda: noted(tmp_path)[4:] == ["up"])


async def test_probes_follow_redirects_on_the_same_host(node: Node) -> None:
    node.start()
    port = free_port()
    # httpd redirects /folder to /folder/, which is not found until it has an index.
    server = f"mkdir -p /www/folder; httpd -p 127.0.0.1:{port} -h /www; {WAIT}"
    probe = {"httpGet": {"host": "127.0.0.1", "port": port, "path": "/folder"}, "periodSeconds": 1}
    node.pod("web", shell(server, readinessProbe=probe), hostNetwork=True)
    await node.until(lambda: "statuscode: 404" in str(node.client.all(resources.EVENTS)))
    await node.says("web", "touch /www/folder/index.html")
    await node.running("web")


async def test_a_runtime_class_chooses_the_handler(node: Node, backend: Backend) -> None:
    node.start()
    for name in ("other", "missing"):
        node.client.put(RUNTIME_CLASSES, {"metadata": {"name": name}, "handler": name})
        node.pod(name, shell(WAIT), runtimeClassName=name)
    key = (await node.running("other"))["containerID"].partition("//")[2]
    if isinstance(backend, Containerd):
        assert (backend.folder / "other/k8s.io" / key).exists()
    else:
        assert isinstance(backend, Engine)
        assert backend.request("GET", f"/containers/{key}/json")["HostConfig"]["Runtime"] == "other"
    await node.until(lambda: 'no runtime for "missing" is configured' in node.waits("missing"))
