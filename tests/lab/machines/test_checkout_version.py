"""The version of a checkout. This test is here with the others that need the real git."""

import subprocess

from kybern.version import build_of


def test_a_checkout_is_named_by_its_commit(tmp_path):
    def git(*words):
        command = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com", *words]
        return subprocess.run(command, cwd=tmp_path, check=True, capture_output=True, text=True).stdout

    (tmp_path / "module.py").write_text("a = 1")
    git("init")
    git("add", ".")
    git("commit", "--message=first")
    commit = git("rev-parse", "HEAD")[:10]
    assert build_of(tmp_path) == f"g{commit}"
    (tmp_path / "module.py").write_text("a = 2")
    assert build_of(tmp_path) == f"g{commit}.dirty"
