"""The failure of another program is not taken for success, or for an empty answer."""

import asyncio
import os

import pytest

from cli.cluster.host import authorized_keys, identity
from cli.cluster.host.systemd import Systemd
from cli.data.volumes import archives
from kybern.backups import steps
from kybern.backups.errors import BackupError
from kybern.errors import UserError
from kybern.host import docker_settings, installer
from kybern.host.docker_engine import Engine
from kybern.host.installer import HostFacts
from kybern.pb.v1 import node_agent_pb2 as pb


@pytest.fixture
def program(tmp_path, monkeypatch):
    """Puts a shell script first on the PATH."""
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")

    def write(name, script):
        (tmp_path / name).write_text(f"#!/bin/sh\ncd {tmp_path}\n{script}\n")
        (tmp_path / name).chmod(0o755)

    return write


@pytest.mark.parametrize("state", ["is-active) ;;", "is-active) exit 3;; is-enabled) echo enabled;;", ""])
def test_a_daemon_that_systemd_does_not_stop_and_disable_ends_a_reset(program, state):
    program("systemctl", f"case $1 in {state} *) echo Connection timed out >&2; exit 1;; esac")
    with pytest.raises(UserError, match="Connection timed out"):
        Systemd().stop(["kybern-store"])


def test_units_that_are_not_installed_need_no_stopping(program):
    program("systemctl", "case $1 in is-active) exit 3;; *) exit 1;; esac")
    assert Systemd().stop(["kybern-store"]) == []


def test_a_folder_is_measured_with_a_du_that_has_only_the_options_of_posix(program, tmp_path):
    program("du", 'while getopts aHkLsx option; do [ "$option" != "?" ] || exit 64; done; echo 12 folder')
    assert archives.size_of(str(tmp_path)) == 12 * 1024


def test_the_error_of_ip_is_passed_on(program):
    program("ip", "echo Cannot open netlink socket >&2; exit 1")
    with pytest.raises(UserError, match="netlink"):
        identity.default_address()


def test_keys_are_not_taken_for_complete_if_sshd_does_not_tell_its_settings(program, monkeypatch):
    program("sshd", "echo Bad configuration option >&2; exit 255")
    monkeypatch.setattr(authorized_keys, "files_of", lambda *_: [])
    assert authorized_keys.take_out([])["errors"] == ["sshd -T: Bad configuration option"]


def test_a_share_that_cannot_be_read_is_not_taken_for_an_empty_one(program, tmp_path):
    request = pb.VolumeRequest(repository=pb.BackupRepository(location=str(tmp_path / "absent")))
    assert not asyncio.run(steps._repositories(request)).ids
    program("find", "echo 'find: /mnt/backup/shop: Stale file handle' >&2; exit 1")
    with pytest.raises(BackupError, match="Stale file handle"):
        asyncio.run(steps._repositories(request))


def test_live_restore_is_left_alone_if_dockers_flags_are_unknown(program, tmp_path):
    program("systemctl", "exit 1")
    host = HostFacts(docker_flags=installer._docker_flags())
    assert not any(
        "live-restore" in s.text for s in installer.plan(host, installer.InstallPaths(), tmp_path, node=True)
    )
    assert "does not tell Docker's flags" in installer.preflight_checks(host, node=True)[0].text


@pytest.mark.parametrize("script", ["exit 1", "kill -KILL $$"])
def test_a_dockerd_that_fails_without_a_word_has_not_accepted_the_settings(program, script):
    program("dockerd", script)
    assert docker_settings.refusal_of({}, [])


@pytest.mark.parametrize("is_on", [False, True])
def test_live_restore_is_read_back_after_the_reload(program, tmp_path, monkeypatch, capsys, is_on):
    for name in ("systemctl", "dockerd"):
        program(name, "exit 0")
    monkeypatch.setattr(installer, "DOCKER_SETTINGS", tmp_path / "daemon.json")
    monkeypatch.setattr(docker_settings, "_RELOAD_TIMEOUT", 0)
    monkeypatch.setattr(Engine, "info", lambda _: {"LiveRestoreEnabled": is_on})
    installer._live_restore(HostFacts())
    assert ("Docker runs without live-restore" in capsys.readouterr().err) != is_on


@pytest.mark.parametrize(
    ("depends", "added"),
    [("  Recommends: docker-cli", ["docker-cli", "docker-buildx"]), ("  Depends: containerd", [])],
    ids=["Debian 13", "Debian 12"],
)
def test_docker_comes_with_its_command_and_its_builder(program, tmp_path, depends, added):
    program("apt-cache", f"echo '{depends}'")
    program("apt-get", 'echo "$@" >asked')
    installer._install(["docker.io"])
    assert (tmp_path / "asked").read_text().partition("--no-install-recommends")[2].split() == ["docker.io", *added]
