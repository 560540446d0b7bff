"""Stories: files whose tests take only the fixture `site`, and continue with the hosts as the test before left them."""

from __future__ import annotations

import pytest

from tests.lab.machines.hosts import Site


@pytest.fixture(scope="module")
def failed_before(request: pytest.FixtureRequest) -> int:
    return request.session.testsfailed


@pytest.fixture(scope="module")
def steps_left(request: pytest.FixtureRequest) -> list[str]:
    """The names of the story's tests that have not begun, in the order of the file."""
    return [name for name in vars(request.module) if name.startswith("test_")]


@pytest.fixture
def site(machines: Site, failed_before: int, steps_left: list[str], request: pytest.FixtureRequest) -> Site:
    """The hosts of the file's fixture `machines`, after all earlier steps: those that were not selected run here."""
    # Each later step would wait for minutes before it failed too.
    assert request.session.testsfailed == failed_before, "an earlier step has failed"
    assert request.node.name in steps_left, "the steps of a story must run in the order of their file"
    while (step := steps_left.pop(0)) != request.node.name:
        getattr(request.module, step)(machines)
    return machines
