"""Fields of pods and nodes that no other test of the agent sets or looks at."""

from __future__ import annotations

import asyncio
import os
import platform
import stat
from pathlib import Path

import pytest

from kybern.api import resources
from node.agent.containers.config import sandbox_config
from node.agent.containers.security_context import security_of
from node.agent.nodestatus import machine_info
from node.agent.staticpods.file_source import parse
from node.runtime.interface import Image
from tests.unit.node.agent import facts
from tests.unit.node.agent.bench import NODE, Bench, container, scenario
from tests.unit.node.agent.staticpods.manifests import FILE
from tests.unit.node.proxy.objects import service_document
from tests.unit.node.volumes import claims


def test_terminal_sub_path_expression_and_service_links(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.client.put(resources.SERVICES, service_document())
        node.start()
        main = container(
            tty=True, stdin=True, stdinOnce=True, env=[{"name": "PART", "value": "logs"}],
            volumeMounts=[{"name": "v", "mountPath": "/v", "subPathExpr": "$(PART)"}],
        )  # fmt: skip
        node.pod("set", containers=[main], volumes=[{"name": "v", "emptyDir": {}}], enableServiceLinks=False)
        node.pod("plain")
        await node.running("set", "plain")
        for name, expected in (("set", True), ("plain", False)):
            [running] = await node.containers(name)
            config = node.runtime.config(running.id)
            assert (config.tty, config.stdin_once, "WEB_SERVICE_HOST" not in dict(config.env)) == (expected,) * 3
        assert [Path(source[0]).parts[-2:] for source in node.mounter.sources.values()] == [("v", "logs")]
        assert node.status("plain")["hostIPs"] == [{"ip": node.config.address}]

    scenario(tmp_path, steps)


def test_a_container_is_ready_after_its_success_threshold(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        probe = {"exec": {"command": ["true"]}, "periodSeconds": 5, "successThreshold": 3}
        node.pod("p", containers=[container(readinessProbe=probe)])
        await node.until(lambda: bool(node.entry("p").get("ready")))
        assert len(node.prober.asked) == 3

    scenario(tmp_path, steps)


def test_a_sandbox_gets_the_shared_process_namespace_and_the_bandwidths() -> None:
    limits = {"kubernetes.io/ingress-bandwidth": "1M", "kubernetes.io/egress-bandwidth": "2M"}
    pod = facts.pod(facts.container(), metadata={"annotations": {**limits, "a": "b"}}, shareProcessNamespace=True)
    config = sandbox_config(pod, 0, "p")
    assert (config.share_process_namespace, config.annotations) == (True, limits)


def test_selinux_options_and_the_apparmor_annotation_reach_the_runtime() -> None:
    label = {"user": "system_u", "role": "system_r", "type": "container_t", "level": "s0"}
    annotations = {"container.apparmor.security.beta.kubernetes.io/c": "localhost/strict"}
    pod = facts.pod(
        facts.container("c"), metadata={"annotations": annotations}, securityContext={"seLinuxOptions": label}
    )
    security = security_of(pod, pod.spec.containers[0], Image("sha256:1", (), (), 0))
    assert (security.selinux, security.apparmor) == (label, "strict")


@pytest.mark.parametrize(("policy", "mode"), [("Always", 0o660), ("OnRootMismatch", 0o600)])
def test_fs_group_change_policy_can_spare_a_volume_whose_root_is_right(tmp_path: Path, policy: str, mode: int) -> None:
    data = tmp_path / "data"
    data.mkdir()
    data.chmod(0o2770)
    (data / "rows").touch(0o600)

    context = {"fsGroup": os.getgid(), "fsGroupChangePolicy": policy}
    user = claims.pod({"persistentVolumeClaim": {"claimName": "data"}}, securityContext=context)
    claims.Node(tmp_path, claims.claim(), local={"path": str(data)}).set_up(user)
    assert stat.S_IMODE((data / "rows").stat().st_mode) == mode


def test_a_node_describes_its_machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files = {"machine-id": "machine", "product_uuid": "board", "os-release": 'PRETTY_NAME="Some Linux"'}
    read = machine_info._read
    monkeypatch.setattr(machine_info, "_read", lambda path: files.get(path.name) or read(path))

    async def steps(node: Bench) -> None:
        node.start()
        await asyncio.sleep(5)
        stored = node.client.read(resources.NODES, NODE) or {}
        info, labels = stored["status"]["nodeInfo"], stored["metadata"]["labels"]
        assert (info["machineID"], info["systemUUID"], info["osImage"]) == ("machine", "board", "Some Linux")
        assert (info["kernelVersion"], info["bootID"]) == (platform.release(), machine_info.boot_id())
        assert all(condition["message"] for condition in stored["status"]["conditions"])
        assert info["kubeletVersion"] == info["kubeProxyVersion"] != ""
        assert info["operatingSystem"] == labels["kubernetes.io/os"] == labels["beta.kubernetes.io/os"] == "linux"
        assert info["architecture"] == labels["kubernetes.io/arch"] == labels["beta.kubernetes.io/arch"] != ""

    scenario(tmp_path, steps)


def test_a_static_pod_names_its_source_and_its_hash() -> None:
    static = parse("proxy.yaml", FILE.encode(), NODE)
    assert static.metadata.annotations == {
        "kubernetes.io/config.source": "file",
        "kubernetes.io/config.hash": static.uid,
    }


def test_arguments_host_namespaces_and_a_projected_secret(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.client.put(resources.SECRETS, {"metadata": {"name": "s", "namespace": "default"}, "data": {"k": "dg=="}})
        sources = [
            {"secret": {"name": "s", "items": [{"key": "k", "path": "file"}]}},
            {"secret": {"name": "missing", "optional": True}},
        ]
        main = container(
            args=["$(A)"], env=[{"name": "A", "value": "1"}], volumeMounts=[{"name": "v", "mountPath": "/v"}],
            securityContext={"procMount": "Unmasked", "capabilities": {"drop": ["NET_RAW"]}},
        )  # fmt: skip
        node.start()
        node.pod("p", containers=[main], volumes=[{"name": "v", "projected": {"sources": sources}}])
        await node.running("p")
        [running] = await node.containers("p")
        config = node.runtime.config(running.id)
        assert (config.args, config.security.unmasked, config.security.drop_capabilities) == (
            ("1",),
            True,
            ("NET_RAW",),
        )
        assert (config.mounts[0].host_path / "file").read_text() == "v"

    scenario(tmp_path, steps)
    sandbox = sandbox_config(facts.pod(hostPID=True, hostIPC=True), 0, "p")
    assert (sandbox.host_pid, sandbox.host_ipc) == (True, True)


def test_an_event_has_its_type_and_the_version_of_its_object(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        created = node.pod("p", containers=[container(imagePullPolicy="Never")])
        await node.until(lambda: "ErrImageNeverPull" in node.reasons("p"))
        event = next(e for e in node.client.all(resources.EVENTS) if e["reason"] == "ErrImageNeverPull")
        assert event["type"] == "Warning"
        assert int(event["involvedObject"]["resourceVersion"]) >= int(created["metadata"]["resourceVersion"])

    scenario(tmp_path, steps)
