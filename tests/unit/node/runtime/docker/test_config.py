"""What the engine is asked for."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from node.runtime.docker import config as words
from node.runtime.interface import (
    ContainerConfig,
    ContainerResources,
    ContainerSecurityContext,
    Mount,
    PodIdentity,
    Sandbox,
    SandboxConfig,
)

POD = PodIdentity("shop", "web", "u1")
SANDBOX = Sandbox("s" * 64, POD, 2, True, datetime.now(UTC), Path("/proc/1/ns/net"))
JOINED = f"container:{SANDBOX.id}"


def body(shared: frozenset[str] = frozenset(), lowest: int = -1000, **fields: Any) -> dict[str, Any]:
    config = ContainerConfig("main", "app:1", **fields)
    return words.container_body(SANDBOX, shared, config, words.Engine("/parent", lowest))


def host(shared: frozenset[str] = frozenset(), lowest: int = -1000, **fields: Any) -> dict[str, Any]:
    host_config: dict[str, Any] = body(shared, lowest, **fields)["HostConfig"]
    return host_config


def test_a_container_joins_its_sandbox() -> None:
    host_config = host()
    assert (host_config["NetworkMode"], host_config["IpcMode"], host_config["PidMode"], host_config["UTSMode"]) == (
        JOINED,
        JOINED,
        "",
        "",
    )
    assert host_config["CgroupParent"] == "/parent"


def test_what_a_sandbox_shares_decides_for_its_containers() -> None:
    config = SandboxConfig(POD, host_network=True, host_pid=True, host_ipc=True, share_process_namespace=True)
    everything = words.shares(config)
    host_config = host(everything)
    assert {host_config[mode] for mode in ("NetworkMode", "IpcMode", "PidMode", "UTSMode")} == {"host"}
    shared = words.shares(SandboxConfig(POD, share_process_namespace=True))
    assert host(shared)["PidMode"] == JOINED


def test_sandbox_has_a_hostname_only_without_host_network() -> None:
    own = words.sandbox_body(SandboxConfig(POD, hostname="web-1"), "", -1000)
    assert (own["Hostname"], own["NetworkDisabled"], own["HostConfig"]["NetworkMode"]) == ("web-1", True, "none")
    hosts = words.sandbox_body(SandboxConfig(POD, hostname="web-1", host_network=True), "", -1000)
    assert (hosts["Hostname"], hosts["NetworkDisabled"], hosts["HostConfig"]["NetworkMode"]) == ("", False, "host")


def test_names_tell_attempts_apart() -> None:
    names = {
        words.sandbox_name(SandboxConfig(POD)),
        words.sandbox_name(SandboxConfig(POD, attempt=1)),
        words.container_name(SANDBOX, ContainerConfig("main", "a")),
        words.container_name(SANDBOX, ContainerConfig("main", "a", attempt=1)),
        words.container_name(SANDBOX, ContainerConfig("side", "a")),
    }
    assert len(names) == 5


@pytest.mark.parametrize(
    ("fields", "entrypoint", "command"),
    [
        ({}, None, None),
        ({"args": ("x",)}, None, ["x"]),
        ({"command": ("c",)}, ["c"], None),
        ({"command": ("c",), "args": ("x", "y")}, ["c"], ["x", "y"]),
    ],
)
def test_command_and_arguments(fields: dict[str, Any], entrypoint: list[str] | None, command: list[str] | None) -> None:
    create_body = body(**fields)
    assert (create_body.get("Entrypoint"), create_body.get("Cmd")) == (entrypoint, command)


def test_labels_cannot_be_forged() -> None:
    labels = body(labels={"kybern.io/hash": "1", words.POD_UID: "forged", words.KIND: "trial"})["Labels"]
    assert labels["kybern.io/hash"] == "1"
    assert (labels[words.POD_UID], labels[words.KIND]) == ("u1", "container")


@pytest.mark.parametrize(("asked", "lowest", "got"), [(-997, -1000, -997), (-997, 0, 0), (500, 0, 500), (0, 0, 0)])
def test_oom_score_adj_is_raised_to_the_allowed_minimum(asked: int, lowest: int, got: int) -> None:
    assert host(lowest=lowest, limits=ContainerResources(oom_score_adj=asked))["OomScoreAdj"] == got


def test_limits_of_zero_are_not_sent() -> None:
    assert not {"Memory", "MemorySwap", "CpuShares", "CpuQuota", "CpuPeriod"} & host().keys()
    # A period alone would be refused where it means nothing.
    assert "CpuPeriod" not in host(limits=ContainerResources(cpu_period_us=100_000))
    host_config = host(
        limits=ContainerResources(cpu_shares=2, cpu_period_us=100_000, cpu_quota_us=5_000, memory_bytes=2**30)
    )
    assert (host_config["Memory"], host_config["MemorySwap"], host_config["CpuShares"]) == (2**30, 2**30, 2)
    assert (host_config["CpuPeriod"], host_config["CpuQuota"]) == (100_000, 5_000)


def test_memory_limit_is_raised_to_the_docker_minimum() -> None:
    assert host(limits=ContainerResources(memory_bytes=4 * 2**20))["Memory"] == 6 * 2**20


def test_resource_update_replaces_all_previous_limits() -> None:
    assert words.update_arguments(ContainerResources(cpu_shares=512, memory_bytes=2**30)) == {
        "cpu_shares": 512,
        "cpu_period": 100_000,
        "cpu_quota": -1,
        "mem_limit": 2**30,
        "memswap_limit": 2**30,
    }


def test_security() -> None:
    security = ContainerSecurityContext(
        user="7:8", add_capabilities=("net_admin", "ALL"), drop_capabilities=("CAP_MKNOD",), supplemental_groups=(5,)
    )
    host_config = host(security=security)
    assert (host_config["CapAdd"], host_config["CapDrop"], host_config["GroupAdd"]) == (
        ["NET_ADMIN", "ALL"],
        ["MKNOD"],
        ["5"],
    )
    assert host_config["SecurityOpt"] == []
    assert host(security=ContainerSecurityContext(allow_privilege_escalation=False))["SecurityOpt"] == [
        "no-new-privileges"
    ]
    # The kernel cannot have both, and a privileged container is allowed everything anyway.
    both = ContainerSecurityContext(allow_privilege_escalation=False, privileged=True)
    assert host(security=both)["SecurityOpt"] == []


def test_mounts() -> None:
    mounts = [Mount(Path("/a"), "/b", read_only=True), Mount(Path("/c"), "/d", propagation="rslave")]
    first, second = host(mounts=mounts)["Mounts"]
    # Of what its own files lie in the engine takes no private mount: it chooses the mode itself.
    assert first == {"Type": "bind", "Source": "/a", "Target": "/b", "ReadOnly": True}
    assert (second["ReadOnly"], second["BindOptions"]["Propagation"]) == (False, "rslave")


def test_read_only_mounts_are_recursive_when_asked_alone() -> None:
    mounts = [Mount(Path("/a"), "/b", read_only=True, recursive=recursive) for recursive in (True, False)]
    config = ContainerConfig("main", "app:1", mounts=[*mounts, Mount(Path("/c"), "/d")])
    body = words.container_body(SANDBOX, frozenset(), config, words.Engine(recursive_read_only=True))
    recursive = [mount.get("BindOptions") for mount in body["HostConfig"]["Mounts"]]
    assert recursive == [{"ReadOnlyForceRecursive": True}, {"ReadOnlyNonRecursive": True}, None]


def test_profiles() -> None:
    assert host(security=ContainerSecurityContext(seccomp="unconfined", apparmor="unconfined"))["SecurityOpt"] == [
        "seccomp=unconfined",
        "apparmor=unconfined",
    ]
    config = ContainerConfig(
        "main", "app:1", security=ContainerSecurityContext(seccomp="/p.json", selinux={"level": "s0"})
    )
    host_config = words.container_body(SANDBOX, frozenset(), config, words.Engine(), "{}")["HostConfig"]
    assert host_config["SecurityOpt"] == ["seccomp={}", "label=level:s0"]
    # Engines before 28 have a shorter list of their own.
    assert {"/proc/interrupts", "/proc/kcore"} <= set(host_config["MaskedPaths"])
    assert host(security=ContainerSecurityContext(unmasked=True))["MaskedPaths"] == []


@pytest.mark.parametrize(("grace", "seconds"), [(0, 0), (0.1, 1), (30, 30), (30.5, 31), (-1, 0)])
def test_grace_periods_are_never_cut_short(grace: float, seconds: int) -> None:
    assert words.stop_seconds(grace) == seconds


def test_a_privileged_container_has_no_filter_no_masks_and_the_hosts_cgroup_namespace() -> None:
    host_config = host(security=ContainerSecurityContext(privileged=True, seccomp="/profiles/strict.json"))
    assert (host_config["SecurityOpt"], host_config["CgroupnsMode"]) == ([], "host")
    assert "MaskedPaths" not in host_config


def test_the_engines_own_defaults_do_not_reach_a_pod() -> None:
    sandbox = words.sandbox_body(SandboxConfig(POD), "/parent", 0)["HostConfig"]
    assert (host()["Init"], sandbox["Init"], sandbox["ShmSize"]) == (False, False, 64 * 2**20)
