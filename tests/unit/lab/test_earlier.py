"""The upgrade tests notice when the history lacks a release."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from tests.lab.machines import earlier


@pytest.mark.slow
@pytest.mark.needs("git")
def test_a_missing_commit_fails_instead_of_upgrading_this_version_to_itself(tmp_path: Path) -> None:
    with pytest.raises(earlier.MissingCommitError, match="git fetch --unshallow"):
        earlier.export("0" * 40, tmp_path)


def test_a_tarball_lacks_every_release(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(earlier, "ROOT", tmp_path)
    assert earlier.missing_commits() == list(earlier.RELEASES)


def test_without_git_every_release_is_missing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    assert earlier.missing_commits() == list(earlier.RELEASES)


@pytest.mark.slow
@pytest.mark.needs("git")
def test_only_the_commits_that_a_repository_lacks_are_missing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # A git hook sets variables that lead to the real repository.
    environment = {"PATH": os.environ["PATH"]}
    for words in ("init -q", "-c user.name=test -c user.email= commit -q --allow-empty -m test"):
        subprocess.run(["git", *words.split()], cwd=tmp_path, env=environment, check=True)
    monkeypatch.setattr(earlier, "ROOT", tmp_path)
    monkeypatch.setattr(earlier, "RELEASES", (earlier.LATEST, "HEAD"))
    assert earlier.missing_commits() == [earlier.LATEST]
