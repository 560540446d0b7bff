"""What a user reads about a wrong password."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from cli.cluster.fleet.connection.shell import Shell


@pytest.mark.parametrize(
    ("said", "shown"),
    [
        ("Sorry, try again.\nsudo: no password was provided\nsudo: 1 incorrect password attempt", "incorrect password"),
        ("sudo: Authentication failed, try again.\nsudo: Authentication required but not attempted", "failed"),
    ],
    ids=["sudo", "sudo-rs"],
)
async def test_the_refusal_is_about_the_password_that_was_given(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, said: str, shown: str
) -> None:
    (tmp_path / "sudo").write_text(f"#!/bin/sh\nread -r password\necho '{said}' >&2\nexit 1\n")
    (tmp_path / "sudo").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    assert shown in await Shell("m1", sudo=True, password="wrong").refusal_of_sudo()
