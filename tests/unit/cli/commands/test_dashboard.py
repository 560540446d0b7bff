"""`kybern dashboard` where no master answers: what it says about its arguments."""

from __future__ import annotations

from pathlib import Path

import pytest

from cli.main import run
from tests.unit.kybern.bootstrap.commands import init


@pytest.mark.parametrize(
    ("option", "value", "message"),
    [
        ("--ttl", "5m", "must be from 10m to 24h"),
        ("--ttl", "2d", "must be from 10m to 24h"),
        ("--ttl", "soon", "must be a number with s, m, h or d"),
        ("--service-account", "viewer", "must be NAMESPACE/NAME"),
    ],
)
def test_a_wrong_argument_is_named(
    option: str, value: str, message: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert init(tmp_path / "m1") == 0
    assert run(["dashboard", option, value, "--dir", str(tmp_path / "m1")]) == 1
    assert message in capsys.readouterr().err
