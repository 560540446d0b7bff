"""The README is short, and its first screen says what Kybern is. The manual and the architecture page begin alike."""

from __future__ import annotations

import pytest

from tests.manual import ROOT

README = (ROOT / "README.md").read_text()
PARTS = ("gRPC", "Protobuf", "Raft", "PySyncObj", "docker-py", "pyroute2", "iptables", "systemd", "Vagrant", "grpcurl")


@pytest.mark.parametrize("word", [*PARTS, "make up", "make test"])
def test_the_first_screen_names_the_architecture_and_the_two_commands(word: str) -> None:
    assert word in "\n".join(README.splitlines()[:40])


def test_the_readme_is_short() -> None:
    assert len(README.split()) <= 1100


@pytest.mark.parametrize("page", ["docs/index.md", "docs/design/architecture.md"])
def test_a_first_page_begins_as_the_readme_does(page: str) -> None:
    opening = README.partition("# Kybern\n\n")[2].split("\n\n")[:2]
    assert (ROOT / page).read_text().split("\n\n")[1:3] == opening
