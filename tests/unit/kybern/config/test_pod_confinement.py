"""The setting `pod_confinement`."""

from __future__ import annotations

import pytest

from kybern.bootstrap.cluster_file import parse_settings
from kybern.config.models import Cluster
from node.agent.containers import docker_defaults
from node.runtime.interface import ContainerSecurityContext, PodIdentity, RuntimeVersion, SandboxConfig

_PORT_START = "net.ipv4.ip_unprivileged_port_start"


@pytest.mark.parametrize(("cluster", "has_filter"), [(Cluster(), True), (Cluster(pod_confinement="runtime"), False)])
def test_a_container_gets_a_filter_by_default(cluster: Cluster, has_filter: bool) -> None:
    security = docker_defaults.for_container(ContainerSecurityContext(seccomp_unset=True), cluster)
    assert security.seccomp_unset is not has_filter


def test_containerd_1_gets_low_ports_unless_the_pod_says_otherwise() -> None:
    def port_start(version: str = "v1.7.24", cluster: Cluster | None = None, **fields) -> str | None:
        config = SandboxConfig(PodIdentity("a", "b", "c"), **fields)
        runtime = RuntimeVersion("containerd", version)
        return docker_defaults.for_sandbox(config, cluster or parse_settings([]), runtime).sysctls.get(_PORT_START)

    assert (port_start(), port_start("1.6.20~ds1"), port_start(sysctls={_PORT_START: "80"})) == ("0", "0", "80")
    others = port_start("v2.1.0"), port_start(host_network=True), port_start(runtime_handler="runsc")
    assert {*others, port_start(cluster=Cluster(pod_confinement="runtime"))} == {None}
