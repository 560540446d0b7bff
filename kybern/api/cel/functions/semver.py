"""Semantic versions: `semver("1.2.3").isLessThan(semver("2.0.0"))`."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from kybern.api.cel.values import EvaluationError

_NUMBER = r"(0|[1-9]\d*)"
_FORM = re.compile(
    rf"{_NUMBER}\.{_NUMBER}\.{_NUMBER}(?:-([0-9A-Za-z-]+(?:\.[0-9A-Za-z-]+)*))?(?:\+[0-9A-Za-z-]+(?:\.[0-9A-Za-z-]+)*)?",
    re.ASCII,
)


@dataclass(frozen=True, slots=True)
class Semver:
    """A version; `prerelease` are the parts of a pre-release, which come before the release."""

    major: int
    minor: int
    patch: int
    prerelease: tuple[str, ...] = ()

    def order(self) -> tuple[Any, ...]:
        """The sort key."""
        # Numbers come before words, fewer parts before more, and none at all last.
        parts = tuple((0, int(p), "") if p.isdigit() else (1, 0, p) for p in self.prerelease)
        return (self.major, self.minor, self.patch, not self.prerelease, parts)


def parse(text: str, normalize: bool = False) -> Semver:
    """Parse a version. With `normalize`, `v1.2` and `01.2.0` are accepted too.

    Raises:
        EvaluationError: when it is malformed.
    """
    match = _FORM.fullmatch(_normal(text) if normalize else text)
    if match is None or any(p.isdigit() and p != "0" and p[0] == "0" for p in (match[4] or "").split(".")):
        raise EvaluationError(f"invalid semantic version: {text!r}")
    before = tuple(match[4].split(".")) if match[4] else ()
    return Semver(int(match[1]), int(match[2]), int(match[3]), before)


def _normal(text: str) -> str:
    core, mark, rest = re.fullmatch(r"v?([^-+]*)([-+]?)(.*)", text, re.DOTALL).groups()  # type: ignore[union-attr]
    parts = [p.lstrip("0") or "0" if p else p for p in core.split(".")]
    return ".".join(parts + ["0"] * (3 - len(parts))) + mark + rest


def _valid(text: str, normalize: bool = False) -> bool:
    try:
        parse(text, normalize)
    except EvaluationError:
        return False
    return True


def _compare(left: Semver, right: Semver) -> int:
    if left.order() == right.order():
        return 0
    return 1 if left.order() > right.order() else -1


FUNCTIONS: Mapping[str, Callable[..., Any]] = {
    "semver(string): Semver": parse,
    "semver(string, bool): Semver": parse,
    "isSemver(string): bool": _valid,
    "isSemver(string, bool): bool": _valid,
    "Semver.major(): int": lambda v: v.major,
    "Semver.minor(): int": lambda v: v.minor,
    "Semver.patch(): int": lambda v: v.patch,
    "Semver.isLessThan(Semver): bool": lambda a, b: _compare(a, b) < 0,
    "Semver.isGreaterThan(Semver): bool": lambda a, b: _compare(a, b) > 0,
    "Semver.compareTo(Semver): int": _compare,
}
