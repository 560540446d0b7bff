"""The sysctls that Docker sets, and that a pod's spec lacks because the kernel refuses them in a user namespace."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from kybern.api.helpers.sysctls import DOCKER_SYSCTLS, DOMAINNAME
from node.runtime.interface import SandboxConfig

_PING = "net.ipv4.ping_group_range"
_ALL_GROUPS = "0 2147483647"


def has_all_ids() -> bool:
    """Whether the node runs outside of any user namespace. Blocks."""
    file = Path("/proc/self/gid_map")
    return not file.exists() or file.read_text().split() == ["0", "0", "4294967295"]


def with_sysctls(config: SandboxConfig, domainname: str) -> SandboxConfig:
    """A sandbox with a domain name, in which every group may ping unless the pod has chosen some. Pure."""
    # The host's sysctls are not the pod's to set, and another runtime, such as gVisor, may lack these.
    if config.host_network or config.runtime_handler or config.first_host_id:
        return config
    added = {DOMAINNAME: domainname} if domainname else {}
    added |= {_PING: _ALL_GROUPS} if config.sysctls.get(_PING) == DOCKER_SYSCTLS[_PING] else {}
    return replace(config, sysctls={**config.sysctls, **added})
