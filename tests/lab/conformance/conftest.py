"""Our versions of the conformance tests that upstream's suite of 1.20 lacks, on one master and two real nodes.

They run on Docker and then on containerd, or on the runtimes that KYBERN_TEST_RUNTIMES names. Tests mostly wait, so all
that are selected start as soon as their lab is up, several at a time, and pytest only collects each one's outcome.
A test therefore takes no fixture but `space`, and must not disturb the others.
"""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import pytest

from lab.cluster import state
from lab.host.names import Names
from tests.lab.conformance.spaces import Space
from tests.lab.labs import PATIENT, LabCommand

_HERE = Path(__file__).parent
_AT_A_TIME = 12
_RUNTIMES = os.environ.get("KYBERN_TEST_RUNTIMES", "").split() or [state.DOCKER, state.CONTAINERD]

Outcomes = dict[pytest.Item, Future[None]]


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if item.path.parent == _HERE:
            # The first one waits for the lab too. Each wait within a test has its own limit.
            item.add_marker(pytest.mark.timeout(1200))


@pytest.fixture(scope="package", params=_RUNTIMES)
def outcomes(request: pytest.FixtureRequest) -> Iterator[Outcomes]:
    command, ended = LabCommand(f"k{os.getpid()}"), threading.Event()
    tests = [
        item
        for item in request.session.items
        if isinstance(item, pytest.Function)
        and item.path.parent == _HERE
        and item.callspec.params["outcomes"] == request.param
    ]
    try:
        command("up", "--masters", "1", "--nodes", "2", "--runtime", request.param, *PATIENT, timeout=300)
        lab = state.open_lab(Names(command.name))
        with ThreadPoolExecutor(_AT_A_TIME) as pool:
            try:
                yield {test: pool.submit(_run, test, Space(lab, f"t{n}", ended)) for n, test in enumerate(tests)}
            finally:
                ended.set()
                pool.shutdown(cancel_futures=True)
    finally:
        command("down", timeout=600)


def _run(test: pytest.Function, space: Space) -> None:
    parameters = {name: value for name, value in test.callspec.params.items() if name != "outcomes"}
    with contextlib.closing(space), space.opened():
        test.function(space, **parameters)


@pytest.fixture
def space(outcomes: Outcomes, request: pytest.FixtureRequest) -> Future[None]:
    """For pytest, the test that is under way. The test's function gets a `Space` under this name."""
    return outcomes[request.node]


def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool:
    outcome = pyfuncitem.funcargs["space"]
    assert isinstance(outcome, Future)
    outcome.result()
    return True
