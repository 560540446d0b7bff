"""Benchmarks. Each module measures one thing, and prints its figures as lines of JSON."""

from __future__ import annotations

import errno
import json
import sys
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from kybern.errors import UserError
from lab import system

# The Debian packages that only benchmarks need, by program.
_PACKAGES = {"iperf3": "iperf3", "openssl": "openssl", "strace": "strace", "time": "time", "wrk": "wrk"}


def report(name: str, value: float, unit: str, ratio: float | None = None) -> None:
    """Print one figure as a line of JSON."""
    figure = {"name": name, "value": round(value, 3), "unit": unit, "ratio": ratio and round(ratio, 3)}
    print(json.dumps(figure), flush=True)


def require(*programs: str) -> None:
    """Check for programs before the work begins. Raises UserError, which `plain_errors` prints.

    A program that runs through another, such as `nsenter`, needs this: its absence would be only an exit code.
    """
    if absent := [program for program in programs if system.find_program(program) is None]:
        raise _missing(absent)


@contextmanager
def plain_errors() -> Iterator[None]:
    """Every benchmark runs in this. A missing program, or another error that the user can fix, ends it in a line."""
    try:
        yield
    except Exception as error:
        if (cause := next(_fixable(error), None)) is None:
            raise
        sys.exit("; ".join(filter(None, (str(cause), cause.hint))))


def _fixable(error: BaseException | None) -> Iterator[UserError]:
    """Taking a lab down may fail for the same lack of a program, and so hide the first error. That one comes first."""
    if error is None:
        return
    for inner in error.exceptions if isinstance(error, BaseExceptionGroup) else ():
        yield from _fixable(inner)
    if isinstance(error, UserError):
        yield error
    yield from _fixable(error.__cause__ or error.__context__)
    if isinstance(error, OSError) and error.errno == errno.ENOENT and error.filename:
        frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
        if frames and frames[-1].f_globals.get("__name__") == "subprocess":
            yield _missing([Path(error.filename).name])


def _missing(programs: list[str]) -> UserError:
    known = _PACKAGES | {name: package for each in system.PACKAGES.values() for name, package in each.items()}
    packages = dict.fromkeys(known[program] for program in programs if program in known)
    hint = f"on Debian, run `apt-get install {' '.join(packages)}`" if packages else ""
    return UserError(f"this benchmark needs {' and '.join(programs)}, which it cannot find", hint)
