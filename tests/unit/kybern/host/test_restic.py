"""Finding a restic that is new enough, and installing one."""

import bz2
import hashlib

import pytest

from cli.main import run
from kybern.backups import restic_program
from kybern.errors import UserError
from kybern.host import restic


def program(version):
    return f"#!/bin/sh\necho restic {version} compiled with go1.24 on linux/arm64\n".encode()


def test_an_old_restic_of_the_system_is_refused_and_a_new_one_is_used(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(UserError, match="not installed"):
        restic_program.find(tmp_path / "prefix")
    (tmp_path / "restic").touch(0o755)
    (tmp_path / "restic").write_bytes(program("0.14.0"))
    with pytest.raises(UserError, match=r"restic 0\.14\.0, and backups need 0\.17\.0"):
        restic_program.find(tmp_path / "prefix")
    (tmp_path / "restic").write_bytes(program("0.100.0-dev"))
    assert restic_program.find(tmp_path / "prefix") == tmp_path / "restic"


def test_arm64_gets_restics_release_if_it_matches_its_checksum(tmp_path, monkeypatch):
    monkeypatch.setattr("platform.machine", lambda: "aarch64")
    name, packed = f"restic_{restic.VERSION}_linux_arm64.bz2", bz2.compress(program(restic.VERSION))
    monkeypatch.setattr(restic, "ARM64_RELEASE", (tmp_path / name).as_uri())
    monkeypatch.setattr(restic, "ARM64_CHECKSUM", f"sha256:{hashlib.sha256(packed).hexdigest()}")
    (tmp_path / name).write_bytes(packed[:-1])
    with pytest.raises(UserError, match="does not match its checksum"):
        restic.ensure_restic(tmp_path / "prefix/bin")
    assert not (tmp_path / "prefix").exists()
    (tmp_path / name).write_bytes(packed)
    assert restic.ensure_restic(tmp_path / "prefix/bin") == restic_program.find(tmp_path / "prefix")


def test_a_laptop_without_restic_fetches_it_once(tmp_path, monkeypatch):
    (tmp_path / "bin").mkdir()
    monkeypatch.setenv("PATH", "")
    monkeypatch.setattr("sys.prefix", str(tmp_path))
    monkeypatch.setattr("platform.machine", lambda: "x86_64")
    monkeypatch.setattr(restic, "_from_package", lambda _: program(restic.VERSION))
    lines: list[str] = []
    restic.provide_restic(lines.append)
    restic.provide_restic(lines.append)
    assert (len(lines), restic_program.find(tmp_path)) == (1, tmp_path / "bin/restic")


def test_a_restore_on_a_laptop_downloads_restic(tmp_path, monkeypatch, capsys):
    def offline(*_):
        raise UserError("there is no network")

    monkeypatch.setattr(restic, "download", offline)
    monkeypatch.setattr("sys.prefix", str(tmp_path))
    monkeypatch.setenv("PATH", "")
    (tmp_path / "bin").mkdir()
    (tmp_path / "password").write_text("secret")
    assert run(["backup", "restore", str(tmp_path), "--list", f"--password-file={tmp_path}/password"]) == 1
    assert "Downloading restic" in capsys.readouterr().err
