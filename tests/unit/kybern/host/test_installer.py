"""What `kybern install` finds to do, and to complain about."""

from __future__ import annotations

import contextlib
from dataclasses import replace
from pathlib import Path

import pytest

from kybern.bootstrap.bundles import encode_config
from kybern.bootstrap.cluster_file import ClusterFile, Layout, NodeOptions, node_config
from kybern.config import validation
from kybern.config.models import Cluster
from kybern.host import installer, package_data
from kybern.host.installer import HostFacts, InstallPaths, missing_packages, plan, preflight_checks

READY = HostFacts(
    programs=frozenset(
        {"dockerd", "iptables-restore", "conntrack", "busybox", "ip", "nft", "haproxy", "wg", "drbdsetup", "dmsetup"}
        | {"chattr", "pgrep"}
    )
)


def test_a_host_that_has_all_needs_commands_and_units() -> None:
    settled = replace(READY, docker_settings={"live-restore": True})
    assert missing_packages(settled, node=True) == []
    assert preflight_checks(settled, node=True) == []
    texts = [step.text for step in plan(settled, InstallPaths(), Path(), node=True)]
    assert len(texts) == 2
    assert "commands" in texts[0]
    assert "units" in texts[1]


def test_masters_and_nodes_get_a_restic_if_theirs_is_too_old() -> None:
    for node in (False, True):
        assert "restic" in " ".join(s.text for s in plan(HostFacts(restic=False), InstallPaths(), Path(), node=node))


def test_a_node_gets_what_its_pods_need() -> None:
    bare = HostFacts(apparmor=True, networkd=True)
    packages = [
        "docker.io",
        "iptables",
        "conntrack",
        "busybox-static",
        "iproute2",
        "nftables",
        "haproxy",
        "wireguard-tools",
        "drbd-utils",
        "dmsetup",
        "e2fsprogs",
        "procps",
        "apparmor",
    ]
    assert missing_packages(bare, node=True) == packages
    assert missing_packages(bare, node=False) == []
    texts = " ".join(step.text for step in plan(bare, InstallPaths(), Path(), node=True))
    for part in ("docker.io", "live-restore", "systemd-networkd"):
        assert part in texts
        assert part not in " ".join(step.text for step in plan(bare, InstallPaths(), Path(), node=False))


def test_a_node_on_another_runtime_needs_no_docker() -> None:
    bare = HostFacts(runtime="containerd", docker_settings=None)
    assert missing_packages(bare, node=True)[0] == "containerd"
    assert "tini" in missing_packages(bare, node=True)
    assert missing_packages(replace(bare, runtime="cri"), node=True)[0] == "iptables"
    assert preflight_checks(bare, node=True) == []
    assert "ocker" not in " ".join(step.text for step in plan(bare, InstallPaths(), Path(), node=True))


@pytest.mark.parametrize(
    ("endpoint", "runtime"),
    [("", "docker"), ("unix:///run/containerd/containerd.sock", "containerd"), ("unix:///run/crio/crio.sock", "cri")],
)
def test_the_runtime_of_a_node_is_read_from_its_settings(endpoint: str, runtime: str) -> None:
    file = ClusterFile("https://192.168.1.11:6443", {"m1": "192.168.1.11"}, Cluster())
    layout, options = Layout(Path("/etc/kybern"), Path("/var/lib/kybern")), NodeOptions(cri=endpoint)
    written = encode_config(node_config(file, "n1", "192.168.1.101", layout, options)).decode()
    assert installer.configured_runtime(written) == runtime


def test_name_length_limits_match_validation() -> None:
    assert installer.MAX_NODE_NAME_LENGTH == validation.MAX_NODE_NAME_LENGTH
    assert installer.MAX_MASTER_NAME_LENGTH == validation.MAX_MASTER_NAME_LENGTH


@pytest.mark.parametrize(
    ("host", "says", "fatal"),
    [
        (replace(READY, name="localhost"), "'localhost'", False),
        (replace(READY, name="web_1"), "'web_1'", False),
        (replace(READY, name="n" * 53), "host name", False),
        (
            replace(READY, runtime="containerd", cri_disabled=True, programs=READY.programs | {"containerd"}),
            "CRI",
            False,
        ),
        (replace(READY, root=False), "root", True),
        (replace(READY, taken_ports=[6443]), "6443 (Kubernetes API)", False),
        (replace(READY, apt=False, programs=frozenset()), "docker.io", True),
        (replace(READY, controllers=frozenset({"cpu", "pids"})), "memory", True),
        (replace(READY, clock_in_step=False), "clock", False),
        (
            replace(
                READY, kernel_lacks=installer.missing_kernel_options("CONFIG_BRIDGE=m\n# CONFIG_VETH is not set\n")
            ),
            "CONFIG_VETH, CONFIG_NF_CONNTRACK",
            False,
        ),
        (replace(READY, firewall="ufw"), "ufw", False),
        (replace(READY, firewall="firewalld"), "firewalld", False),
        (replace(READY, python_prerelease=True), "pre-release", False),
        (replace(READY, python_too_new=True), "only the client", True),
        (replace(READY, memory_accounted=False), "kubectl top pods", False),
        (HostFacts(docker_snap=True), "snap", True),
        (replace(READY, swap=True), "swap", False),
        (replace(READY, apparmor_stacks_unconfined=True), "Ubuntu 26.04", False),
        (replace(READY, memory=512 << 20), "512 MiB", False),
        (replace(READY, docker_settings=None), "daemon.json", False),
    ],
)
def test_preflight_problems_come_with_a_remedy(host: HostFacts, says: str, fatal: bool) -> None:
    (problem,) = preflight_checks(host, node=True)
    assert says in problem.text
    assert problem.remedy
    assert problem.fatal is fatal


def test_a_member_of_a_cluster_has_its_own_ports() -> None:
    assert preflight_checks(replace(READY, taken_ports=[2379, 6443], member=True), node=True) == []


@pytest.mark.parametrize(
    ("settings", "disabled"),
    [
        ('disabled_plugins = ["cri"]', True),
        ("version = 2\ndisabled_plugins = [\n  'io.containerd.grpc.v1.cri',\n]", True),
        ('#disabled_plugins = ["cri"]', False),
        ('disabled_plugins = []\n[plugins."io.containerd.grpc.v1.cri"]', False),
    ],
)
def test_a_disabled_cri_plugin_is_noticed(settings: str, disabled: bool) -> None:
    assert installer.cri_disabled(settings) is disabled


def test_a_sandboxed_daemon_sees_an_installation_in_a_home_folder() -> None:
    unit = (package_data.units() / "kybern-store.service").read_text()
    assert installer.unit_for(unit, Path("/opt/kybern"), Path("/usr")) == unit
    lines = installer.unit_for(unit, Path("/tmp/venv"), Path("/root/python")).splitlines()
    assert {"ProtectHome=tmpfs", "BindReadOnlyPaths=/root/python /tmp/venv"} <= set(lines)


@pytest.mark.parametrize(
    ("endpoint", "runtime"),
    [("", "docker"), ("unix:///run/containerd/containerd.sock", "containerd"), ("unix:///run/crio/crio.sock", "cri")],
)
def test_a_host_keeps_the_runtime_that_it_has_until_a_node_names_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, endpoint: str, runtime: str
) -> None:
    monkeypatch.setattr(installer, "_NODE_SETTINGS", tmp_path / "node.yaml")
    monkeypatch.setattr(installer, "cri_endpoint", lambda **_: endpoint)
    assert installer.runtime_in_use() == runtime
    (tmp_path / "node.yaml").write_text("runtime:\n  kind: docker\n")
    assert installer.runtime_in_use() == "docker"


def test_a_host_without_a_runtime_gets_containerd_only_for_a_new_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("_NODE_SETTINGS", "_DOCKER_SOCKET"):
        monkeypatch.setattr(installer, name, tmp_path / name)
    monkeypatch.setattr(installer, "_CRI_SOCKETS", (tmp_path / "containerd.sock",))
    monkeypatch.setattr(installer, "ADMIN_PATH", str(tmp_path))
    files = {"/proc/self/status": "CapBnd:\t000001fffeffffff\n", "/proc/self/uid_map": "0 0 4294967295\n"}
    monkeypatch.setattr(installer, "_read", files.__getitem__)
    assert installer.runtime_in_use(new_cluster=True) == "docker", "it lacks CAP_SYS_RESOURCE"
    files["/proc/self/status"] = "CapBnd:\t000001ffffffffff\n"
    assert (installer.runtime_in_use(new_cluster=True), installer.runtime_in_use()) == ("containerd", "docker")
    assert installer.cri_endpoint(new_cluster=True) == f"unix://{tmp_path}/containerd.sock"
    (tmp_path / "dockerd").touch(0o755)
    assert installer.runtime_in_use(new_cluster=True) == "docker"


def test_a_failed_installation_has_the_reasons_of_dpkg_and_of_the_update(tmp_path, monkeypatch) -> None:
    script = 'case "$*" in *update) echo E: no route >&2 ;; *) echo dpkg: no space ;; esac; exit 100'
    (tmp_path / "apt-get").write_text(f"#!/bin/sh\n{script}\n")
    (tmp_path / "apt-get").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(OSError, match=r"dpkg: no space.*E: no route"):
        installer._install(["conntrack"])


def test_apt_is_waited_for_while_it_is_locked_and_repaired_when_it_was_interrupted(tmp_path, monkeypatch) -> None:
    said = ["E: Could not get lock /var/lib/apt/lists/lock", "E: dpkg was interrupted", "E: Unable to locate package"]
    (tmp_path / "said").write_text("\n".join(said))
    (tmp_path / "apt-get").write_text(f"#!/bin/sh\ncd {tmp_path}; head -n 1 said >&2; sed -i 1d said; exit 100\n")
    (tmp_path / "dpkg").write_text(f"#!/bin/sh\ntouch {tmp_path}/repaired\n")
    for program in ("apt-get", "dpkg"):
        (tmp_path / program).chmod(0o755)
    monkeypatch.setattr(installer, "_APT_INTERVAL", 0)
    assert installer._apt(["apt-get"], {"PATH": f"{tmp_path}:/usr/bin:/bin"}) == said[-1]
    assert (tmp_path / "repaired").exists()


def test_a_node_on_crio_gets_skopeo_and_a_running_crio() -> None:
    host = replace(READY, runtime="cri", programs=READY.programs | {"crio"}, disabled_runtimes=frozenset({"crio"}))
    assert missing_packages(host, node=True) == ["skopeo"]
    assert "enable and start crio.service" in [step.text for step in plan(host, InstallPaths(), Path(), node=True)]
    assert missing_packages(replace(host, runtime="docker"), node=True) == []


def test_a_kernel_without_wireguard_gets_the_program() -> None:
    assert missing_packages(replace(READY, wireguard=False), node=True) == ["wireguard-go"]


@pytest.mark.parametrize(
    ("runtime", "node", "disabled", "enables"),
    [
        ("docker", True, {"docker", "containerd"}, ["docker.service"]),
        ("containerd", True, {"docker", "containerd"}, ["containerd.service"]),
        ("docker", True, {"containerd"}, []),
        ("docker", False, {"docker"}, []),
    ],
)
def test_a_nodes_runtime_is_enabled_if_a_lab_left_it_disabled(runtime, node, disabled, enables):
    host = replace(READY, runtime=runtime, disabled_runtimes=frozenset(disabled))
    texts = [step.text for step in plan(host, InstallPaths(), Path(), node=node)]
    assert [text.split()[-1] for text in texts if text.startswith("enable")] == enables


@pytest.mark.parametrize(("lacking", "is_needed"), [("tini-static", False), ("dmsetup", False), ("conntrack", True)])
def test_only_a_needed_package_fails_an_upgrade_without_a_mirror(lacking, is_needed, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(installer, "_apt", lambda *_: "E: no route")
    programs = {
        *installer._ENGINES["containerd"],
        *installer._NODE_PROGRAMS,
        *installer._OPTIONAL_PROGRAMS,
        "tini-static",
    }
    host = installer.HostFacts(runtime="containerd", member=True, programs=frozenset(programs - {lacking}))
    step = installer.plan(host, installer.InstallPaths(tmp_path, tmp_path, tmp_path), tmp_path, node=True)[0]
    with pytest.raises(OSError, match="no route") if is_needed else contextlib.nullcontext():
        step.act()
    assert is_needed or "no route" in capsys.readouterr().err
