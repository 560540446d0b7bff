"""The output of `kybern apply --compose`."""

from __future__ import annotations

from pathlib import Path

import pytest

from kybern.cli.main import run


def test_strings_that_kubectl_would_misread_are_quoted(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "compose.yaml"
    file.write_text("name: shop\nservices: {db: {image: db, environment: [ACCEPT_EULA=Y, SIZE=1e3]}}\n")
    assert run(["apply", "--compose", str(file), "-o", "yaml"]) == 0
    assert {"value: 'Y'", "value: '1e3'"} <= {line.strip() for line in capsys.readouterr().out.splitlines()}
