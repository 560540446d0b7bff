"""The lab's hosts: links, engines, faults, and that nothing stays behind. Kybern's daemons have stand-ins here."""

from __future__ import annotations

import errno
import os
import re
import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from kybern.host.docker_engine import Engine
from lab.cluster import state
from lab.host import names, network, processes
from lab.host.processes import Process
from tests.lab.labs import ROOT, LabCommand
from tests.waiting import eventually

pytestmark = pytest.mark.lab


def reaches(lab: LabCommand, host: str, address: str) -> bool:
    """Whether a host gets an answer from an address."""
    return lab.run("exec", host, "--", "busybox", "ping", "-c", "1", "-W", "1", address).returncode == 0


def address(lab: LabCommand, host: str) -> str:
    return next(str(one["address"]) for (name, _), one in lab.status().items() if name == host)


def docker_socket(lab: LabCommand, host: str) -> Path:
    return state.run_folder(names.Names(lab.name)) / host / "docker.sock"


def run_container(lab: LabCommand, host: str) -> str:
    """A container that goes on, and its id."""
    command = ["docker", "-H", f"unix://{docker_socket(lab, host)}", "run", "--detach", "--network=none"]
    command += ["kybern/busybox:1", "sleep", "100000"]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()


def test_everything_that_was_asked_for_runs(hosts: LabCommand) -> None:
    lab_status = hosts.status()
    expected = {("machine", "balancer"), ("m1", "store"), ("m1", "master")}
    expected |= {(n, d) for n in ("n1", "n2") for d in ("containerd", "docker", "node")}
    assert set(lab_status) == expected
    assert {one["state"] for one in lab_status.values()} == {"Ready"}
    assert hosts.run("status").returncode == 0


def test_hosts_reach_each_other_and_nothing_else(hosts: LabCommand) -> None:
    assert reaches(hosts, "m1", address(hosts, "n1"))
    assert reaches(hosts, "n1", address(hosts, "n2"))
    # TEST-NET-3, which nobody has: the answer is the lab's own gateway's.
    stderr = hosts.run("exec", "n1", "--", "bash", "-c", "echo > /dev/tcp/203.0.113.1/80").stderr
    assert "unreachable" in stderr or "No route to host" in stderr


def test_the_machine_reaches_the_hosts(hosts: LabCommand) -> None:
    ping = ["busybox", "ping", "-c", "1", "-W", "1", address(hosts, "n2")]
    assert subprocess.run(ping, capture_output=True, check=False).returncode == 0


def test_a_host_that_is_cut_off_reaches_nobody_until_it_is_healed(hosts: LabCommand) -> None:
    n1 = address(hosts, "n1")
    hosts("cut", "n1")
    try:
        assert not reaches(hosts, "m1", n1)
        assert reaches(hosts, "m1", address(hosts, "n2"))
        assert hosts.status()["n1", "node"]["link"] == "Cut"
        assert hosts.run("status").returncode == 1
    finally:
        hosts("heal", "n1")
    # The kernel puts a link into service a moment after it is up.
    eventually(lambda: reaches(hosts, "m1", n1), "n1 is reached again")
    assert hosts.status()["n1", "node"]["link"] == "Up"


def received(lab: LabCommand, host: str, counter: str) -> int:
    """One of a host's counters of ICMP messages."""
    lines = lab("exec", host, "--", "grep", "^Icmp:", "/proc/net/snmp").splitlines()
    return int(dict(zip(*map(str.split, lines), strict=True))[counter])


def test_a_one_way_cut_drops_only_that_direction_between_those_hosts(hosts: LabCommand) -> None:
    m1, n1 = address(hosts, "m1"), address(hosts, "n1")
    before = {host: received(hosts, host, "InEchos") for host in ("m1", "n1")}
    hosts("cut", "n1", "--to", "m1")
    try:
        assert not reaches(hosts, "m1", n1)
        assert not reaches(hosts, "n1", m1)
        assert {host: received(hosts, host, "InEchos") - count for host, count in before.items()} == {"m1": 0, "n1": 1}
        assert reaches(hosts, "n2", n1)
        assert hosts.status()["n1", "node"]["link"] == "Cut"
    finally:
        hosts("heal", "n1")
    assert reaches(hosts, "m1", n1)


def answers(address: str, port: int) -> bool:
    """Whether an attempt to connect to a closed port is refused, and so got there and back."""
    with socket.socket() as client:
        client.settimeout(1)
        return client.connect_ex((address, port)) == errno.ECONNREFUSED


def test_cuts_of_single_ports_and_of_new_connections_add_up(hosts: LabCommand) -> None:
    m1, n1 = address(hosts, "m1"), address(hosts, "n1")
    try:
        hosts("cut", "n1", "--from", "machine", "--port", "1")
        hosts("cut", "n1", "--to", "all", "--source-port", "2")
        assert [answers(n1, port) for port in (1, 2, 3)] == [False, False, True]
        hosts("cut", "n1", "--from", "all", "--new")
        assert not answers(n1, 3)
        assert "refused" in hosts.run("exec", "n1", "--", "bash", "-c", f"echo >/dev/tcp/{m1}/3").stderr
    finally:
        hosts("heal", "n1")


def test_every_node_has_an_engine_of_its_own_with_the_images(hosts: LabCommand) -> None:
    container = run_container(hosts, "n1")
    assert Engine(docker_socket(hosts, "n1")).containers() == [container]
    assert Engine(docker_socket(hosts, "n2")).containers() == []
    Engine(docker_socket(hosts, "n1")).remove(container)


def test_containers_outlive_their_engine(hosts: LabCommand) -> None:
    container = run_container(hosts, "n2")
    hosts("kill", "n2", "docker")
    assert hosts.status()["n2", "docker"]["state"] == "Dead"
    hosts("start", "n2", "docker")
    ask = ["docker", "-H", f"unix://{docker_socket(hosts, 'n2')}", "ps", "--quiet", "--no-trunc"]
    assert subprocess.run(ask, capture_output=True, text=True, check=True).stdout.split() == [container]
    Engine(docker_socket(hosts, "n2")).remove(container)


def test_a_killed_daemon_is_dead_and_can_be_started_again(hosts: LabCommand) -> None:
    before = hosts.status()["m1", "store"]["pid"]
    hosts("kill", "m1", "store")
    assert hosts.status()["m1", "store"]["state"] == "Dead"
    refused = hosts.run("kill", "m1", "store")
    assert refused.returncode == 1
    assert "store on m1 is not running" in refused.stderr
    hosts("start", "m1", "store")
    after = hosts.status()["m1", "store"]
    assert after["state"] == "Ready"
    assert after["pid"] != before


def test_a_stopped_daemon_is_said_to_be_stopped(hosts: LabCommand) -> None:
    hosts("kill", "m1", "master", "--signal", "STOP")
    assert hosts.status()["m1", "master"]["state"] == "Stopped"
    hosts("kill", "m1", "master", "--signal", "CONT")
    assert hosts.status()["m1", "master"]["state"] == "Ready"


def shell(lab: LabCommand, host: str, script: str) -> str:
    return lab("exec", host, "--", "sh", "-ec", script).strip()


def test_each_host_has_its_own_file_system(hosts: LabCommand) -> None:
    folders = ("", "/etc", "/var/lib", "/var/lib/kybern/volumes", "/var/lib/kubelet", "/var/log", "/run", "/dev/shm")
    files = [f"{folder}/only-{hosts.name}" for folder in folders]
    shell(hosts, "n1", f"touch {' '.join(files)}")
    existing = f"for file in {' '.join(files)}; do if [ -e $file ]; then echo $file; fi; done"
    assert shell(hosts, "n1", existing).split() == files
    assert shell(hosts, "n2", existing) == ""
    assert [file for file in files if Path(file).exists()] == []
    for folder in ("volumes/n1", "hosts/n1/data/kubelet", "hosts/n1/data/log"):
        assert (hosts.folder() / folder / f"only-{hosts.name}").exists()


def test_a_restarted_engine_binds_the_folders_of_its_own_host(hosts: LabCommand) -> None:
    shell(hosts, "n1", "mkdir /bound; echo n1 >/bound/file")
    hosts("kill", "n1", "docker")
    hosts("start", "n1", "docker")
    command = ["docker", "-H", f"unix://{docker_socket(hosts, 'n1')}", "run", "--rm", "--network=none"]
    command += ["--volume=/bound:/bound:rshared", "kybern/busybox:1", "cat", "/bound/file"]
    assert subprocess.run(command, capture_output=True, text=True, check=True).stdout == "n1\n"


def test_hosts_share_temporary_files_and_start_in_the_working_directory(hosts: LabCommand, tmp_path: Path) -> None:
    shell(hosts, "n1", f"echo n1 >{tmp_path}/witness")
    assert shell(hosts, "n2", f"cat {tmp_path}/witness; pwd -P").splitlines() == ["n1", str(ROOT.resolve())]
    assert (tmp_path / "witness").read_text() == "n1\n"


def test_the_machines_mounts_in_the_labs_folder_reach_a_host_but_not_the_reverse(hosts: LabCommand) -> None:
    outer, inner = (hosts.folder() / "hosts/n1/data" / name for name in ("outer", "inner"))
    shell(hosts, "n1", f"mkdir {outer} {inner}; mount -t tmpfs tmpfs {inner}")
    assert not inner.is_mount()
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", outer], check=True)
    assert shell(hosts, "n1", f"stat -f -c %T {outer}") == "tmpfs"
    subprocess.run(["umount", outer], check=True)
    assert str(outer) not in shell(hosts, "n1", "cat /proc/self/mountinfo")


def test_pause_stops_a_hosts_daemons_and_containers_and_no_others(hosts: LabCommand) -> None:
    def states(host: str) -> set[str]:
        return {process.state for process in processes.of_host(names.Names(hosts.name), host)}

    container = run_container(hosts, "n1")
    inspect = ["docker", "-H", f"unix://{docker_socket(hosts, 'n1')}", "inspect", "--format={{.State.Pid}}", container]
    pid = int(subprocess.run(inspect, capture_output=True, text=True, check=True).stdout)
    assert pid in {process.pid for process in processes.of_host(names.Names(hosts.name), "n1")}
    hosts("pause", "n1")
    try:
        assert processes.wait_for(lambda: states("n1") == {"T"}, 60)
        assert "T" not in states("n2")
    finally:
        hosts("resume", "n1")
    assert "T" not in states("n1")
    Engine(docker_socket(hosts, "n1")).remove(container)


def test_a_reboot_keeps_only_files(hosts: LabCommand) -> None:
    container = run_container(hosts, "n2")
    identity = "cat /etc/machine-id /proc/sys/kernel/random/boot_id"
    machine_id, boot_id = shell(hosts, "n2", identity).split()
    shell(hosts, "n2", "touch /kept /run/lost; mkdir /memory; mount -t tmpfs tmpfs /memory; touch /memory/lost")
    before = processes.of_host(names.Names(hosts.name), "n2")
    hosts("reboot", "n2")
    assert [process for process in before if process.state] == []
    shell(hosts, "n2", "test -e /kept; test ! -e /run/lost; test ! -e /memory/lost")
    assert [value in shell(hosts, "n2", identity) for value in (machine_id, boot_id)] == [True, False]
    assert hosts.run("status").returncode == 0
    eventually(lambda: reaches(hosts, "m1", address(hosts, "n2")), "n2 is reached again")
    assert Engine(docker_socket(hosts, "n2")).containers() == [container]
    Engine(docker_socket(hosts, "n2")).remove(container)


def test_up_again_starts_what_does_not_run(hosts: LabCommand) -> None:
    before = hosts.status()
    hosts("kill", "n1", "node")
    hosts("up", "--masters", "1", "--nodes", "2")
    after = hosts.status()
    assert after["n1", "node"]["state"] == "Ready"
    changed = {key for key, one in after.items() if one["pid"] != before[key]["pid"]}
    assert changed == {("n1", "node")}
    assert hosts.run("up", "--masters", "3").returncode == 1


def test_another_checkout_cannot_take_the_name(hosts: LabCommand, tmp_path: Path) -> None:
    other = LabCommand(hosts.name, {**hosts.environment, "KYBERN_HOME": str(tmp_path)})
    for words in (("up", "--masters", "1", "--nodes", "0"), ("down",)):
        refused = other.run(*words)
        assert refused.returncode == 1
        assert str(hosts.folder()) in refused.stderr
    assert hosts.run("status").returncode == 0


def test_settings_are_refused_for_a_lab_that_exists(hosts: LabCommand) -> None:
    done = hosts.run("up", "--set=leader_lease=30")
    assert done.returncode != 0
    assert "kybern config set" in done.stderr


def test_env_names_files_that_are_there(hosts: LabCommand) -> None:
    lines = [line.removeprefix("export ") for line in hosts("env").splitlines()]
    values = dict(line.split("=", 1) for line in lines if not line.startswith("PATH="))
    for name in ("KUBECONFIG", "ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY", "KYBERN_CACERT", "KYBERN_KEY"):
        assert Path(values[name]).is_file(), name
    assert values["ETCDCTL_ENDPOINTS"] == f"https://{address(hosts, 'm1')}:2379"


def test_logs_hold_what_the_daemon_printed(hosts: LabCommand) -> None:
    assert "kybern-store --config" in hosts("logs", "m1", "store")
    assert hosts("logs", "--tail", "0", "m1", "store") == ""


@pytest.mark.parametrize(
    ("words", "says"),
    [
        (("cut", "m9"), "no host m9"),
        (("cut", "m1", "--to", "m9"), "no host m9"),
        (("cut", "m1", "--port", "1"), "need a direction"),
        (("add", "--clone", "m1"), "m1 is no node"),
        (("pause", "m9"), "no host m9"),
        (("reboot", "m9"), "no host m9"),
        (("kill", "m1", "docker"), "m1 has no docker"),
        (("kill", "m1"), "which daemon?"),
        (("kill", "m1", "store", "--signal", "NOSUCH"), "no signal"),
        (("kill", "leader:docker"), "no leader of docker"),
        (("start", "m1", "store"), "runs already"),
        (("exec", "n1", "--"), "command"),
    ],
)
def test_wrong_words_are_explained(hosts: LabCommand, words: tuple[str, ...], says: str) -> None:
    refused = hosts.run(*words)
    assert refused.returncode in (1, 2)
    assert says in refused.stderr


def test_a_signal_never_reaches_a_process_that_got_the_id_later(hosts: LabCommand) -> None:
    sleeper = subprocess.Popen(["sleep", "100"])
    try:
        earlier = Process(sleeper.pid, 1)
        assert not earlier.signal(signal.SIGKILL)
        assert earlier.state == ""
        assert sleeper.poll() is None
    finally:
        sleeper.kill()
        sleeper.wait()


@pytest.fixture
def small(stand_ins: Path, tmp_path: Path) -> Iterator[LabCommand]:
    """A lab of one node that its test takes down."""
    lab = LabCommand(f"d{os.getpid()}", {"KYBERN_LAB_BIN": str(stand_ins), "KYBERN_HOME": str(tmp_path)})
    lab("up", "--masters", "1", "--nodes", "1")
    assert lab.leftovers() != []
    try:
        yield lab
    finally:
        lab("down")


def test_a_clone_has_the_files_and_machine_id_of_its_original_and_down_leaves_nothing(small: LabCommand) -> None:
    shell(small, "n1", "echo one >/file; echo two >/var/lib/kybern/volumes/file")
    assert "n2 has the address" in small("add", "--clone", "n1")
    files = "cat /file /var/lib/kybern/volumes/file /etc/machine-id"
    assert shell(small, "n2", files) == shell(small, "n1", files)
    config = (small.folder() / "hosts/n2/etc/node.yaml").read_text()
    assert [line for line in config.splitlines() if re.search(r"\bn1\b|\.101\b", line)] == ["name: n1"]
    run_container(small, "n2")
    result = small("down")
    assert "1 containers" in result
    assert small.leftovers() == []
    assert "There is no lab named" in small("down")


def test_down_keeps_the_logs_if_asked(small: LabCommand, tmp_path: Path) -> None:
    log = (small.folder() / "hosts/n1/log/node.log").read_text()
    LabCommand(small.name, {**small.environment, "KYBERN_LAB_KEEP_LOGS": str(tmp_path / "kept")})("down")
    assert (tmp_path / "kept" / small.name / "n1-node.log").read_text().startswith(log)


def test_down_leaves_nothing_after_everything_was_killed(small: LabCommand) -> None:
    run_container(small, "n1")
    for (host, daemon), one in small.status().items():
        assert one["pid"] > 0, (host, daemon)
        os.kill(one["pid"], signal.SIGKILL)
    assert small.leftovers() != []
    small("down")
    assert small.leftovers() == []


def test_down_finds_everything_when_its_files_are_gone(small: LabCommand) -> None:
    run_container(small, "n1")
    (small.folder() / "lab.json").unlink()
    for file in small.folder().glob("hosts/*/run/*.process"):
        file.unlink()
    small("down")
    assert small.leftovers() == []
    assert [n for n in network.namespaces(names.Names(small.name)) if n] == []


def test_up_after_a_crash_begins_anew(small: LabCommand) -> None:
    subprocess.run(["ip", "netns", "delete", names.Names(small.name).namespace("m1")], check=True)
    small("up", "--masters", "1", "--nodes", "1")
    assert {one["state"] for one in small.status().values()} == {"Ready"}


def test_a_daemon_that_exits_at_once_is_reported_with_its_log(small: LabCommand, tmp_path: Path) -> None:
    small("kill", "m1", "store")
    broken = tmp_path / "broken"
    broken.mkdir()
    program = broken / "kybern-store"
    program.write_text("#!/bin/sh\necho 'kybern-store: the port is taken' >&2\nexit 78\n")
    program.chmod(0o755)
    result = LabCommand(small.name, {**small.environment, "KYBERN_LAB_BIN": str(broken)}).run("start", "m1", "store")
    assert result.returncode == 1
    assert "the port is taken" in result.stderr
