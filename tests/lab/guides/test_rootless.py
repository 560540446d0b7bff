"""The guide on Compose with a developer's tools. It has a lab of its own, since a guide shows a first time."""

from __future__ import annotations

import pytest

from tests.lab.guides import rootless
from tests.lab.guides.reader import check_guide

pytestmark = [pytest.mark.lab, pytest.mark.timeout(900)]


@pytest.mark.parametrize("page", ["docs/compose.md", "tests/lab/guides/rootless_owners.md"])
def test_compose_needs_only_bsdtar_and_a_rootless_docker(lab, page):
    with rootless.computer() as computer:
        check_guide(lab, page, computer.home, computer.variables)
