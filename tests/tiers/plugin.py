"""The pytest plugin through which the runner hears of each result at once."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from tests.needs import UnmetNeedError
from tests.tiers.events import Collected, Result


def pytest_addoption(parser):
    parser.addoption("--events", type=Path, help="the file to which results are appended")


def pytest_configure(config):
    config.pluginmanager.register(_Reporter(config.getoption("events")))


class _Reporter:
    def __init__(self, path: Path) -> None:
        # Opened now, because tests replace `open` and change their user.
        self._file = path.open("ab", buffering=0)

    def pytest_unconfigure(self):
        self._file.close()

    def _send(self, event: Collected | Result) -> None:
        self._file.write(msgspec.json.encode(event) + b"\n")

    def _send_failure(self, report) -> None:
        # A failure may quote a file name that is not UTF-8.
        self._send(Result(report.nodeid, "failed", report.longreprtext.encode(errors="replace").decode()))

    def pytest_collectreport(self, report):
        if not report.passed:
            self._send_failure(report)

    def pytest_collection_finish(self, session):
        self._send(Collected(len(session.items)))

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item, call):
        report = yield
        if call.excinfo and call.excinfo.errisinstance(UnmetNeedError):
            reason = str(call.excinfo.value)
            report.outcome = "skipped"
            report.longrepr = (str(item.path), 0, reason)
            self._send(Result(item.nodeid, "not run", reason))
        elif not report.passed:
            # This includes a test that skips itself.
            self._send_failure(report)
        elif report.when == "call":
            self._send(Result(item.nodeid, "passed"))
        return report
