"""The lab on which the guides of one test file are typed."""

from __future__ import annotations

import os

import pytest

from lab.cluster import state
from lab.host.names import Names
from tests.lab.labs import LabCommand


@pytest.fixture(scope="module")
def lab():
    command = LabCommand(f"g{os.getpid()}")
    try:
        command("up", "--masters", "1", "--nodes", "2", timeout=300)
        yield state.open_lab(Names(command.name))
    finally:
        command("down")
