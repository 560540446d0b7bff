"""`kybern volume import` with a source that stalls."""

import threading
from unittest.mock import AsyncMock, Mock

import pytest

from cli.commands import volume
from cli.data.volumes import archives
from cli.util import claims
from kybern.errors import UserError


def test_the_timeout_covers_a_source_that_never_begins(monkeypatch):
    is_over = threading.Event()

    def pieces(*_):
        assert is_over.wait(10), "the timeout has not ended the wait"
        yield b""

    monkeypatch.setattr(archives, "pieces", pieces)
    monkeypatch.setattr(claims, "load_access", Mock())
    monkeypatch.setattr(claims, "ObjectsClient", lambda _: AsyncMock(__aexit__=AsyncMock(return_value=False)))
    try:
        with pytest.raises(UserError, match="--timeout of 1 s"):
            volume.import_("data", "-", timeout=1)
    finally:
        is_over.set()
