"""The version of a checkout. This test is here with the others that need the real git."""

import subprocess

from kybern.version import build_of


def test_a_checkout_is_named_by_its_commit(tmp_path, monkeypatch):
    monkeypatch.setenv("GIT_COMMITTER_DATE", "2026-01-31T19:00:00+01:00")

    def git(*words):
        command = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com", *words]
        return subprocess.run(command, cwd=tmp_path, check=True, capture_output=True, text=True).stdout

    (tmp_path / "kybern").mkdir()
    (tmp_path / "example.yaml").write_text("a: 1")
    (tmp_path / "kybern/module.py").write_text("a = 1")
    git("init")
    git("add", ".")
    git("commit", "--message=first")
    commit = git("rev-parse", "HEAD")[:10]
    (tmp_path / "example.yaml").write_text("a: 2")
    assert build_of(tmp_path) == f"g{commit}.20260131180000"
    (tmp_path / "kybern/module.py").write_text("a = 2")
    assert build_of(tmp_path) == f"g{commit}.20260131180000.dirty"
