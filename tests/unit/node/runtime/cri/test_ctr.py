"""How failures of containerd's `ctr` are reported."""

from __future__ import annotations

from pathlib import Path

import pytest

from node.runtime.cri import ctr
from node.runtime.interface import ContainerRuntimeError


async def test_missing_ctr_is_distinguished_from_failing_ctr(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(ContainerRuntimeError, match="cannot run ctr") as caught:
        await ctr.import_image(tmp_path / "socket", b"archive\n")
    assert caught.value.reason == "RuntimeUnsuitable"
    (tmp_path / "ctr").write_text('#!/bin/sh\nread line\necho "bad $line" >&2\nexit 1\n')
    (tmp_path / "ctr").chmod(0o755)
    with pytest.raises(ContainerRuntimeError, match="failed: bad archive") as caught:
        await ctr.import_image(tmp_path / "socket", b"archive\n")
    assert caught.value.reason == "RuntimeError"
