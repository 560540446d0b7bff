"""The kubectl installer on a machine for which no wheel has the program."""

from __future__ import annotations

import hashlib
from pathlib import Path

import pytest

from kybern.errors import UserError
from kybern.host import kubectl

PROGRAM = f"""#!/bin/sh\necho '{{"clientVersion": {{"gitVersion": "v{kubectl.MINOR}.0"}}}}'\n""".encode()


def test_arm64_gets_the_release_for_its_architecture(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("platform.machine", lambda: "aarch64")
    monkeypatch.setattr(kubectl, "RELEASES", tmp_path.as_uri())
    with pytest.raises(UserError, match=r"cannot download .*/linux/arm64/kubectl"):
        kubectl.ensure_kubectl(tmp_path / "bin")
    release = tmp_path / f"v{kubectl.MINOR}.0/bin/linux/arm64"
    release.mkdir(parents=True)
    (release / "kubectl.sha256").write_text(hashlib.sha256(PROGRAM).hexdigest())
    (release / "kubectl").write_bytes(PROGRAM[:-1])
    with pytest.raises(UserError, match="does not match its checksum"):
        kubectl.ensure_kubectl(tmp_path / "bin")
    assert not list((tmp_path / "bin").iterdir())
    (release / "kubectl").write_bytes(PROGRAM)
    assert kubectl.ensure_kubectl(tmp_path / "bin").read_bytes() == PROGRAM
