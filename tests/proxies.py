"""Gives a test an /etc/environment of its own."""

import os
from pathlib import Path

import pytest

from kybern.client import host_proxy


def set_environment_file(monkeypatch: pytest.MonkeyPatch, folder: Path, text: str) -> None:
    """Replace the file's text for this test, and remove the proxy variables that would override it."""
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    (folder / "environment").write_text(text)
    monkeypatch.setattr(host_proxy, "ENVIRONMENT_FILE", folder / "environment")
