"""The setting `pod_confinement`: a new cluster has it, its nodes learn of it, and an upgraded one is offered it."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from kybern.bootstrap.cluster_file import ClusterFile, parse_settings
from kybern.config import settings
from kybern.config.loading import dump
from kybern.config.models import Cluster
from kybern.pki import utc_now
from master.health import nodes
from node.agent.containers import docker_defaults
from node.runtime.interface import ContainerSecurityContext, PodIdentity, RuntimeVersion, SandboxConfig

_PORT_START = "net.ipv4.ip_unprivileged_port_start"


@pytest.mark.parametrize(("cluster", "is_new"), [(parse_settings([]), True), (Cluster(), False)])
def test_only_the_nodes_of_a_new_cluster_add_a_filter(tmp_path: Path, cluster: Cluster, is_new: bool) -> None:
    own, path = settings.for_nodes(cluster), tmp_path / "cluster.yaml"
    assert "pod_confinement" not in dump(own), "released agents refuse unknown fields"
    path.write_text(dump(ClusterFile("https://10.0.0.1:6443", {"m1": "10.0.0.1"}, cluster)))
    in_force = settings.with_cluster_file(own, path)
    security = docker_defaults.for_container(ContainerSecurityContext(seccomp_unset=True), in_force)
    assert security.seccomp_unset is not is_new
    assert settings.for_nodes(in_force) == own


@pytest.mark.parametrize("text", ["cluster: [", "cluster: 3", "cluster: {pod_confinement: podman}"])
def test_with_a_damaged_cluster_file_the_agent_starts_says_so_and_confines_pods(tmp_path, text, caplog):
    path = tmp_path / "cluster.yaml"
    assert settings.with_cluster_file(Cluster(), path) == Cluster()
    path.write_text(text)
    assert settings.with_cluster_file(Cluster(), path) == Cluster(pod_confinement="docker")
    assert str(path) in caplog.text


def test_containerd_1_gets_low_ports_unless_the_pod_says_otherwise() -> None:
    def port_start(version: str = "v1.7.24", cluster: Cluster | None = None, **fields) -> str | None:
        config = SandboxConfig(PodIdentity("a", "b", "c"), **fields)
        runtime = RuntimeVersion("containerd", version)
        return docker_defaults.for_sandbox(config, cluster or parse_settings([]), runtime).sysctls.get(_PORT_START)

    assert (port_start(), port_start("1.6.20~ds1"), port_start(sysctls={_PORT_START: "80"})) == ("0", "0", "80")
    others = port_start("v2.1.0"), port_start(host_network=True), port_start(runtime_handler="runsc")
    assert {*others, port_start(cluster=Cluster())} == {None}


@pytest.mark.parametrize(
    ("value", "runtime", "is_offered"),
    [("undecided", "containerd", True), ("undecided", "docker", False), ("runtime", "containerd", False)],
)
def test_it_is_offered_where_it_would_change_something(value: str, runtime: str, is_offered: bool) -> None:
    info = {"kubeletVersion": "v1.37.0+kybern.0.4.0", "containerRuntimeVersion": f"{runtime}://1.6.20"}
    node = nodes.facts_of(msgspec.json.encode({"metadata": {"name": "n1"}, "status": {"nodeInfo": info}}), utc_now())
    found = nodes.unconfined([node], settings.overlay(Cluster(), {"pod_confinement": value}))
    assert [finding.reason for finding in found] == (["PodsUnconfined"] if is_offered else [])
