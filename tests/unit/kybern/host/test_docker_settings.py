"""When the installer switches Docker's `live-restore` on, and when Docker would not start with it."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from kybern.host import docker_settings, installer
from kybern.host.installer import HostFacts, InstallPaths, plan, preflight_checks


def is_planned(host):
    return any("live-restore" in step.text for step in plan(host, InstallPaths(), Path(), node=True))


def test_a_swarm_member_keeps_its_settings_and_gets_a_note():
    host = HostFacts(docker_in_swarm=True)
    assert is_planned(replace(host, docker_in_swarm=False))
    assert not is_planned(host)
    note, _about_the_port = preflight_checks(host, node=True)
    assert not note.fatal
    assert "docker swarm leave" in note.remedy


def test_a_swarm_member_with_live_restore_is_told_that_docker_will_not_start_again():
    host = HostFacts(docker_in_swarm=True, docker_settings={"live-restore": True})
    note, _about_the_port = preflight_checks(host, node=True)
    assert "will not start" in note.text


@pytest.mark.parametrize("flag", ["--live-restore", "--live-restore=false"])
def test_a_flag_is_not_repeated_in_the_file(flag):
    assert not is_planned(HostFacts(docker_flags=("-H", "fd://", flag)))
    [note] = preflight_checks(HostFacts(docker_flags=(flag,), docker_settings={"live-restore": True}), node=True)
    assert "will not start" in note.text


@pytest.mark.parametrize("words", [["--data-root", "{}"], ["--data-root={}"], []])
def test_a_swarm_is_found_in_the_files_of_a_stopped_engine(tmp_path, words):
    flags = [word.format(tmp_path) for word in words]
    settings = {} if words else {"data-root": str(tmp_path)}
    # Docker makes this folder also without a Swarm.
    (tmp_path / "swarm").mkdir()
    assert not docker_settings.has_swarm_state(settings, flags)
    (tmp_path / "swarm/docker-state.json").write_text("{}")
    assert docker_settings.has_swarm_state(settings, flags)


def test_flags_are_read_from_the_unit_with_its_variables(tmp_path):
    (tmp_path / "docker").write_text('# DOCKER_OPTS="--old"\nDOCKER_OPTS="--live-restore --debug"\nOTHER=--unused\n')
    shown = (
        "ExecStart={ path=/usr/sbin/dockerd ; argv[]=/usr/sbin/dockerd -H fd:// $DOCKER_OPTS ${MORE} ; pid=0 }\n"
        'Environment="MORE=--ipv6" A=b\n'
        f"EnvironmentFiles={tmp_path}/docker (ignore_errors=yes)\n"
    )
    assert docker_settings.flags_of_unit(shown) == ["-H", "fd://", "--live-restore", "--debug", "--ipv6"]
    assert docker_settings.flags_of_unit("") == []


@pytest.mark.parametrize(
    ("before", "edited", "after"),
    [
        (None, {}, None),
        ("{}", {}, {}),
        (None, {"debug": True}, {"debug": True}),
        ("{}", {"live-restore": False}, {"live-restore": False}),
    ],
)
def test_uninstalling_takes_back_only_what_the_installer_has_added(tmp_path, monkeypatch, before, edited, after):
    monkeypatch.setattr(installer, "DOCKER_SETTINGS", path := tmp_path / "daemon.json")
    monkeypatch.setenv("PATH", str(tmp_path))
    if before is not None:
        path.write_text(before)
    installer._live_restore(HostFacts(systemd=False))
    path.write_text(json.dumps(json.loads(path.read_text()) | edited))
    docker_settings.take_back(path)
    assert {file.name: json.loads(file.read_text()) for file in tmp_path.iterdir()} == (
        {} if after is None else {path.name: after}
    )


def test_uninstalling_goes_on_after_an_interruption(tmp_path, monkeypatch):
    def interrupt(**_):
        raise KeyboardInterrupt

    monkeypatch.setattr(installer, "DOCKER_SETTINGS", path := tmp_path / "daemon.json")
    monkeypatch.setenv("PATH", str(tmp_path))
    installer._live_restore(HostFacts(systemd=False))
    with monkeypatch.context() as patches, pytest.raises(KeyboardInterrupt):
        patches.setattr(docker_settings, "reload", interrupt)
        docker_settings.take_back(path)
    docker_settings.take_back(path)
    assert not list(tmp_path.iterdir())


def test_uninstalling_leaves_the_users_own_live_restore(tmp_path):
    (path := tmp_path / "daemon.json").write_text('{"live-restore": true}')
    docker_settings.take_back(path)
    assert path.read_text() == '{"live-restore": true}'


@pytest.mark.parametrize(("said", "is_written"), [("unknown flag: --validate", True), ("conflicting options", False)])
def test_settings_that_docker_refuses_are_not_written(tmp_path, monkeypatch, capsys, said, is_written):
    (dockerd := tmp_path / "dockerd").write_text(f"#!/bin/sh\necho '{said}' >&2; exit 1\n")
    dockerd.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(installer, "DOCKER_SETTINGS", path := tmp_path / "daemon.json")
    installer._live_restore(HostFacts(systemd=False))
    assert (path.exists(), said in capsys.readouterr().err) == (is_written, not is_written)
