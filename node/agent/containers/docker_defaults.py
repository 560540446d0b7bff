"""Gives a pod Docker's defaults on other runtimes, where the setting `pod_confinement` asks for that. Pure."""

from __future__ import annotations

from dataclasses import replace

from kybern.api.helpers.sysctls import DOCKER_SYSCTLS
from kybern.config.models import Cluster
from node.runtime.interface import ContainerSecurityContext, RuntimeVersion, SandboxConfig


def for_container(security: ContainerSecurityContext, cluster: Cluster) -> ContainerSecurityContext:
    """A container that names no seccomp profile gets the runtime's default one, and none may open a billion files."""
    if cluster.pod_confinement != "docker":
        return security
    return replace(security, seccomp_unset=False, caps_open_files=True)


def for_sandbox(config: SandboxConfig, cluster: Cluster, runtime: RuntimeVersion) -> SandboxConfig:
    """Low ports and ping need no root. From version 2 on, containerd sees to that itself."""
    is_lacking = runtime.name == "containerd" and runtime.version.removeprefix("v").startswith("1.")
    # The host's sysctls are not the pod's to set, and another runtime, such as gVisor, may lack these.
    if cluster.pod_confinement != "docker" or not is_lacking or config.host_network or config.runtime_handler:
        return config
    return replace(config, sysctls={**DOCKER_SYSCTLS, **config.sysctls})
