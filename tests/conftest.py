"""What holds for every test."""

import gc
import random

import pytest

from kybern.problems import PROBLEMS, Problems
from kybern.process import decoding
from tests.needs import pytest_runtest_setup
from tests.seeds import pytest_sessionstart
from tests.task_guard import crashes, pytest_configure, pytest_runtest_teardown

__all__ = ["crashes", "pytest_configure", "pytest_runtest_setup", "pytest_runtest_teardown", "pytest_sessionstart"]

# Tests run the daemons' code and its threads in this process.
decoding.guard_msgspec()

# A failed `assert` in a helper module shows its values, as one in a test does.
pytest.register_assert_rewrite("tests.conformance", "tests.integration", "tests.lab", "tests.property", "tests.unit")


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Modules and collected tests live to the end, so the garbage collector need not look at them."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        # The daemons collect young objects as seldom.
        gc.set_threshold(20_000)
        gc.enable()


@pytest.fixture(autouse=True)
def repeatable_jitter(request):
    """A test on virtual time gets the same delays in every run, whatever ran before it."""
    random.seed(request.node.nodeid)


@pytest.fixture(autouse=True)
def own_problems():
    """What the code of one test reports is no finding of the next."""
    token = PROBLEMS.set(Problems())
    yield
    PROBLEMS.reset(token)


@pytest.fixture
def frozen_heap():
    """As in a daemon (`tune_gc`): a full collection of what all other tests hold would count as a stall."""
    gc.collect()
    gc.freeze()
