"""Each guide with transcripts prints what it shows."""

from __future__ import annotations

import os

import pytest

from lab.cluster import state
from lab.host.names import Names
from tests.lab.guides.reader import Reader
from tests.lab.labs import LabCommand
from tests.manual import GUIDES, ROOT

pytestmark = [pytest.mark.lab, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def lab():
    command = LabCommand(f"g{os.getpid()}")
    try:
        command("up", "--masters", "1", "--nodes", "2", timeout=300)
        yield state.open_lab(Names(command.name))
    finally:
        command("down")


# Debian has no package of Helm, so the long suite `helm` types that guide. The guide on CI comes last, because it
# leaves a layer behind that the guide on images expects to be new.
_LAST = "docs/ci.md"
_PAGES = [*(page for page in GUIDES if page not in ("docs/helm.md", _LAST)), _LAST]


@pytest.mark.parametrize("page", _PAGES)
def test_a_guide_shows_what_its_commands_print(lab, page, tmp_path):
    different = Reader(lab, tmp_path).follow((ROOT / page).read_text())
    assert not different, "".join(f"$ {command.line}\n{printed}" for command, printed in different.items())
