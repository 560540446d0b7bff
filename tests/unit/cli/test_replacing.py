"""What an upgrade keeps, so that it can go back."""

import contextlib
import ctypes
import errno
import itertools
import json
import os
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest

from cli import replacing

FILES = ("pyvenv.cfg", "bin/kybern", "lib/a.py", "lib/b.py")


def test_drop_in_folders_and_masked_units_do_not_stop_an_upgrade(tmp_path, monkeypatch):
    units, prefix = tmp_path / "units", tmp_path / "kybern"
    (units / "kybern-master.service.d").mkdir(parents=True)
    (units / "kybern-master.service").write_text("[Unit]\n")
    (units / "kybern-node.service").symlink_to("/dev/null")
    prefix.mkdir()
    monkeypatch.setattr(replacing, "ETC", tmp_path / "etc")
    monkeypatch.setattr(replacing, "UNITS", units)
    assert [path.name for path in replacing.save_previous(prefix).glob("settings/*")] == ["kybern-master.service"]


class PowerCut(BaseException):
    pass


def version_in(folder):
    """Of a whole installation."""
    (version,) = {(folder / name).read_text() for name in FILES}
    return version


def install(version, prefix):
    for name in FILES:
        if not (prefix / name).parent.exists():
            (prefix / name).parent.mkdir(parents=True)
        # As pip does it, so that a saved hard link keeps its content.
        (prefix / "new").write_text(version)
        (prefix / "new").replace(prefix / name)


def cut_power(patch, after):
    calls = itertools.count()

    def cutting(function):
        def call(*arguments, **options):
            if next(calls) == after:
                raise PowerCut
            return function(*arguments, **options)

        return call

    for name in ("unlink", "rmdir", "rename", "link", "mkdir"):
        patch.setattr(os, name, cutting(getattr(os, name)))


@pytest.mark.parametrize("serves", [True, False])
def test_a_power_cut_at_any_step_leaves_a_whole_version_and_the_way_back(tmp_path, monkeypatch, serves):
    def restart(prefix):
        if version_in(prefix) == "new" and not serves:
            raise replacing.UpgradeError("it does not serve")

    def upgrade(prefix):
        with contextlib.suppress(replacing.UpgradeError):
            replacing.replace(tmp_path / "wheel", prefix)

    monkeypatch.setattr(replacing, "ETC", tmp_path / "etc")
    monkeypatch.setattr(replacing, "UNITS", tmp_path / "units")
    monkeypatch.setattr(replacing, "restart", restart)
    monkeypatch.setattr(replacing, "_install", lambda _, prefix: install("new", prefix))
    monkeypatch.setattr(subprocess, "run", lambda words, **_: subprocess.CompletedProcess(words, 0))
    monkeypatch.setattr(replacing, "_sync", lambda _: None)
    monkeypatch.setattr(os, "sync", lambda: pytest.fail("this waits for a volume that hangs"))
    for step in itertools.count():
        prefix, previous = tmp_path / f"{step}/kybern", tmp_path / f"{step}/kybern.previous"
        install("old", prefix)
        with monkeypatch.context() as patch, contextlib.suppress(PowerCut):
            cut_power(patch, step)
            upgrade(prefix)
            break
        if (previous / "settings").exists():
            assert (version_in(previous), version_in(prefix)) in (("old", "old"), ("old", "new"))
        else:
            assert version_in(prefix) in (("old", "new") if serves else ("old",))
        upgrade(prefix)
        assert version_in(prefix) == ("new" if serves else "old")
        assert [path.name for path in prefix.parent.iterdir()] == ["kybern"]
        assert not (prefix / "settings").exists()
    assert step > len(FILES)


def test_an_upgrade_syncs_only_its_own_file_systems(tmp_path, monkeypatch):
    synced = []
    libc = SimpleNamespace(syncfs=lambda descriptor: synced.append(Path(f"/proc/self/fd/{descriptor}").readlink()))
    monkeypatch.setattr(ctypes, "CDLL", lambda _: libc)
    monkeypatch.setattr(os, "sync", lambda: pytest.fail("this waits for a volume that hangs"))
    monkeypatch.setattr(replacing, "ETC", tmp_path / "etc")
    monkeypatch.setattr(replacing, "UNITS", tmp_path / "units")
    install("old", tmp_path / "kybern")
    replacing.save_previous(tmp_path / "kybern")
    assert tmp_path in synced


def install_with_script(tmp_path, monkeypatch, installed):
    """Leave a node as `install.sh` does: with the old version saved, but not its unchanged settings."""
    prefix, etc = tmp_path / "kybern", tmp_path / "etc"
    etc.mkdir()
    monkeypatch.setattr(replacing, "ETC", etc)
    monkeypatch.setattr(replacing, "UNITS", tmp_path / "units")
    monkeypatch.setattr(replacing, "_sync", lambda _: None)
    monkeypatch.setattr(replacing, "_version", lambda folder: (folder / "bin/kybern").read_text())
    install("old", prefix)
    replacing.save_previous(prefix)
    install(installed, prefix)
    (etc / "node.yaml").write_text("name: n1\naddress: edited since\n")
    return prefix


@pytest.mark.parametrize(
    ("installed", "running", "state", "restored"),
    [
        ("middle", "middle", "Serving", "middle"),
        ("middle", "old", "Serving", "old"),
        ("middle", "middle", "NotServing", "old"),
        # The libraries may be half replaced.
        ("old", "old", "Serving", "old"),
    ],
)
def test_a_rollback_returns_to_what_has_served_last(tmp_path, monkeypatch, installed, running, state, restored):
    def upgrade(_, prefix):
        install("new", prefix)
        (tmp_path / "etc/node.yaml").write_text("name: n1\nfield: of the new version\n")
        raise replacing.UpgradeError("it does not serve")

    prefix = install_with_script(tmp_path, monkeypatch, installed)
    (tmp_path / "kybern.previous/whole").touch()
    status = json.dumps({"daemons": [{"kind": "node", "name": "n1", "state": state, "version": running, "detail": ""}]})
    monkeypatch.setattr(subprocess, "run", lambda words, **_: subprocess.CompletedProcess(words, 0, status))
    monkeypatch.setattr(replacing, "restart", lambda _: None)
    monkeypatch.setattr(replacing, "_install", upgrade)
    with pytest.raises(replacing.UpgradeError):
        replacing.replace(tmp_path / "wheel", prefix)
    assert (version_in(prefix), (prefix / "whole").exists()) == (restored, restored == "old")
    assert "edited since" in (tmp_path / "etc/node.yaml").read_text()


@pytest.mark.parametrize("failing", ["save_previous", "_install", "older_libraries", "_discard"])
def test_a_full_disk_is_a_message_and_leaves_a_whole_version(tmp_path, monkeypatch, capsys, failing):
    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    prefix = tmp_path / "kybern"
    install("old", prefix)
    monkeypatch.setattr(replacing, "ETC", tmp_path / "etc")
    monkeypatch.setattr(replacing, "UNITS", tmp_path / "units")
    monkeypatch.setattr(replacing, "restart", lambda _: None)
    monkeypatch.setattr(replacing, "_install", lambda *_: install("new", prefix))
    monkeypatch.setattr(replacing, "_sync", lambda _: None)
    monkeypatch.setattr(subprocess, "run", lambda words, **_: subprocess.CompletedProcess(words, 0))
    monkeypatch.setattr("sys.prefix", str(prefix))
    monkeypatch.setenv("PYTHONPATH", "wheel")
    monkeypatch.setattr(replacing, failing, fail)
    assert replacing.main(["wheel"]) == 1
    assert capsys.readouterr().err.endswith("No space left on device\n")
    assert version_in(prefix) == ("new" if failing == "_discard" else "old")


@pytest.mark.parametrize(
    ("printed", "reason"),
    [
        ("note: cgroups\n==> put the units\nkybern: not valid\n  correct it\n", "kybern: not valid correct it"),
        ("  ERROR: Failed to restore /opt/kybern/bin/kybern\nERROR: No space left\n", "ERROR: No space left"),
        ("ERROR: a needs b\nERROR: ResolutionImpossible\n", "ERROR: a needs b ERROR: ResolutionImpossible"),
    ],
)
def test_the_reason_for_a_rollback_is_the_error_without_the_lines_of_progress(printed, reason):
    assert replacing._describe_error(subprocess.CalledProcessError(1, "program", stderr=printed)) == reason


@pytest.mark.parametrize("before", ["encryption: null\nname: m1\n", "name: m1", '{"name": "m1"}', "# A\n{name: m1}"])
def test_a_rollback_keeps_the_key_that_secrets_may_have_by_then(tmp_path, monkeypatch, before):
    etc, prefix = tmp_path / "etc", tmp_path / "kybern"
    etc.mkdir()
    (etc / "master.yaml").write_text(before)
    install("old", prefix)
    (module := prefix / "lib/python3.11/site-packages/kybern/config/encryption.py").parent.mkdir(parents=True)
    module.touch()

    def restart(prefix):
        if version_in(prefix) == "new":
            edited = "" if "{" in before else "new: true\n"
            (etc / "master.yaml").write_text(f"name: m1\nencryption: /etc/kybern/pki/encryption.key\n{edited}")
            raise replacing.UpgradeError("the node does not serve")

    monkeypatch.setattr(replacing, "ETC", etc)
    monkeypatch.setattr(replacing, "UNITS", tmp_path / "units")
    monkeypatch.setattr(replacing, "restart", restart)
    monkeypatch.setattr(replacing, "_install", lambda _, prefix: install("new", prefix))
    monkeypatch.setattr(subprocess, "run", lambda *_, **__: SimpleNamespace(returncode=0))
    with pytest.raises(replacing.UpgradeError, match="the old version is running again"):
        replacing.replace(tmp_path / "wheel", prefix)
    assert (etc / "master.yaml").read_text() == "name: m1\nencryption: /etc/kybern/pki/encryption.key\n"


def test_a_larger_jump_is_refused_before_any_change(tmp_path):
    prefix = tmp_path / "kybern"
    (prefix / "lib/python3.11/site-packages/kybern-0.5.0.dist-info").mkdir(parents=True)
    (prefix / "pyvenv.cfg").touch()
    with pytest.raises(replacing.UpgradeError, match=r"cannot upgrade from 0\.5\.0.* 1821643e"):
        replacing.replace(tmp_path / "kybern.whl", prefix)
    assert list(tmp_path.iterdir()) == [prefix]
