"""Decides which sysctls a pod may set: the safe ones, and those on a node's allow list. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

# The sysctls that Docker sets in a container with its own network, so that low ports and ping need no root. Docker's
# range of groups is wider, but the kernel refuses that range in a user namespace. So other nodes widen it themselves.
DOCKER_SYSCTLS = {"net.ipv4.ip_unprivileged_port_start": "0", "net.ipv4.ping_group_range": "0 65535"}
# Sysctls that affect only the pod, with the minor version of Kubernetes 1 from which Pod Security allows each.
SAFE_SINCE: Mapping[str, int] = {
    "kernel.shm_rmid_forced": 0,
    "net.ipv4.ip_local_port_range": 0,
    "net.ipv4.ip_unprivileged_port_start": 0,
    "net.ipv4.ping_group_range": 0,
    "net.ipv4.tcp_syncookies": 0,
    "net.ipv4.ip_local_reserved_ports": 27,
    "net.ipv4.tcp_fin_timeout": 29,
    "net.ipv4.tcp_keepalive_intvl": 29,
    "net.ipv4.tcp_keepalive_probes": 29,
    "net.ipv4.tcp_keepalive_time": 29,
    "net.ipv4.tcp_rmem": 32,
    "net.ipv4.tcp_wmem": 32,
    "net.ipv4.tcp_notsent_lowat": 37,
    "net.ipv4.tcp_slow_start_after_idle": 37,
}
DOMAINNAME = "kernel.domainname"
NETWORK = "net"
IPC = "ipc"

_IPC_NAMES = frozenset({
    "kernel.sem", "kernel.shm", "kernel.shmall", "kernel.shmmax", "kernel.shmmni", "kernel.shm_rmid_forced",
    "kernel.msg", "kernel.msgmax", "kernel.msgmnb", "kernel.msgmni",
})  # fmt: skip
_PATTERN = re.compile(r"[a-z0-9][-_a-z0-9./]{0,251}\*?")
_SWAP_SEPARATORS = str.maketrans("./", "/.")


def normalize(name: str) -> str:
    """Return a sysctl's name with dots as separators.

    sysctl(8) also takes slashes, in which case a dot is part of an interface's name.
    """
    return name.translate(_SWAP_SEPARATORS) if "/" in name.partition(".")[0] else name


def namespace_of(name: str) -> str:
    """Return the kernel namespace that confines a sysctl (`NETWORK` or `IPC`); empty if it acts on the whole host."""
    name = normalize(name)
    if name.startswith("net."):
        return NETWORK
    return IPC if name in _IPC_NAMES or name.startswith("fs.mqueue.") else ""


def pattern_error(pattern: str) -> str:
    """Return why an entry of a sysctl allow list is invalid, or an empty string if it is valid."""
    if not _PATTERN.fullmatch(pattern):
        return "must be the name of a sysctl, or a prefix that ends in *"
    if not namespace_of(pattern.removesuffix("*")):
        return "is not confined to a pod; only net.*, kernel.shm*, kernel.msg*, kernel.sem and fs.mqueue.* are"
    return ""


def is_allowed(name: str, allow_list: Iterable[str]) -> bool:
    """Return whether a sysctl is safe, or matches an entry of the allow list."""
    name = normalize(name)
    patterns = (normalize(pattern) for pattern in allow_list)
    return name in SAFE_SINCE or any(name.startswith(p[:-1]) if p.endswith("*") else name == p for p in patterns)
