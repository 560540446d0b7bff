"""Which processes count as a container's, and so may be killed."""

import os
from pathlib import Path

import pytest

from node.runtime.processes import is_member

WHOLE = "ab" * 32


@pytest.mark.parametrize(("container_id", "expected"), [(WHOLE, True), (WHOLE[:12], False), ("/", False), ("", False)])
def test_only_a_whole_id_selects_a_process(container_id, expected, monkeypatch):
    with monkeypatch.context() as patched:
        patched.setattr(Path, "read_text", lambda _: f"0::/kybern/{WHOLE}\n")
        assert is_member(os.getpid(), container_id) is expected
