"""A pytest plugin for a run that takes hours and may be ended early: what matters comes first, and shows at once."""

from collections.abc import Generator

import pytest

_DEPEND_ON_CGROUPS = (
    "agent/test_cgroups.py",
    "agent/test_resources.py",
    "runtime/test_containers.py",
    "test_statistics",
)


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> Generator[None, None, None]:
    yield
    # The sort is stable, so pytest's grouping by runtime holds within each half.
    items.sort(key=lambda item: not any(part in item.nodeid for part in _DEPEND_ON_CGROUPS))


@pytest.hookimpl(trylast=True)
def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    if report.failed:
        print(f"\n{report.longreprtext}\n{report.caplog[-4000:]}", flush=True)
