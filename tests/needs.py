"""What a test needs of the machine, beyond Python.

A test is marked `needs("etcd")`, or its fixture calls `require("etcd")`. A need is the name of a program, or one of:

- `root`: the user is root.
- `namespaces`: root may make namespaces, mounts and cgroups.
- `lab`: that, and the programs of a lab. The marker `lab` says the same, and all tests in tests/lab need it.
- `history`: the checkout has the released commits. The marker `history` says the same.

Under plain pytest an unmet need fails the test. `make test` lists such tests as not run, which is a failure only in CI.
"""

from __future__ import annotations

import functools
import os

import pytest

from lab import system


class UnmetNeedError(Exception):
    """The machine lacks something that a test needs."""


@functools.cache
def obstacle(need: str) -> str:
    """Why a need is not met here; empty if it is."""
    match need:
        case "root":
            return "" if os.geteuid() == 0 else system.lab_obstacle()
        case "namespaces":
            return system.lab_obstacle()
        case "lab":
            return next(filter(None, map(obstacle, ("namespaces", *system.PACKAGES["run"]))), "")
        case "history":
            from tests.lab.machines.earlier import missing_commits

            if commits := " ".join(commit[:8] for commit in missing_commits()):
                return f"this checkout lacks the released commits {commits}; use a full clone"
            return ""
    packages = {program: package for purpose in system.PACKAGES.values() for program, package in purpose.items()}
    # Looked up first, so that a test cannot need a program that nothing installs.
    package = packages[need]
    return "" if system.find_program(need) else f"{need} is not installed (Debian's package {package})"


def require(*needs: str) -> None:
    """Raise `UnmetNeedError` unless all needs are met."""
    for need in needs:
        if reason := obstacle(need):
            raise UnmetNeedError(reason)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("lab") or item.nodeid.startswith("tests/lab/"):
        require("lab")
    if item.get_closest_marker("history"):
        require("history")
    for marker in item.iter_markers("needs"):
        require(*marker.args)
