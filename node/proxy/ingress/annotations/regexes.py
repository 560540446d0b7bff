"""Paths that are regular expressions. Pure.

As in ingress-nginx, they match at the start of the path and in any case, and longer paths of any kind come first.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass

# What one counts for in a namespace's budget: they are tried one by one.
COST = 20
# Plain paths that may have precedence over one expression.
MAX_SHADOWS = 200
# One expression must not hold up the other hosts' requests by backtracking.
_FLAGS = "(*LIMIT_MATCH=100000)(?i)"
# Nothing that could end the quotes around it.
_CHARACTERS = re.compile(r"/[!$-&(-~]*")
_PART = re.compile(r"\\[^A-Za-z0-9]|\\[dDwWsSbB]|\[\^?\]?(?:\\.|\[:[a-z]+:\]|[^\]\\])*\]|\(\?(?:[:=!]|<[=!]|i\))|.")
_SPECIAL = re.compile(r"[*+?()|^$\[\]{}\\]")


def is_expression(path: str) -> bool:
    """Whether a path has special characters other than dots."""
    return _SPECIAL.search(path) is not None


def is_supported(pattern: str) -> bool:
    """Whether its parentheses are balanced, and it has no back references, recursion, or options of its own."""
    if not _CHARACTERS.fullmatch(pattern):
        return False
    depth, previous = 0, ""
    for part in _PART.findall(pattern):
        if part in ("\\", "[") or (previous == "(" and part in "?*+"):
            return False
        depth += (part[0] == "(") - (part in (")", "(?i)"))
        if depth < 0:
            return False
        previous = part
    return depth == 0


def for_prefix(path: str) -> str:
    """An expression for a plain prefix."""
    return f"{path.rstrip('/')}(/|$)(.*)"


def for_rewrite(path: str) -> str:
    """What a rewrite replaces, for an expression that `is_supported` or a plain path that has matched already."""
    return f"{_FLAGS}^(?:{path})" if is_expression(path) and is_supported(path) else "^"


@dataclass(frozen=True, slots=True)
class Rule:
    """An expression on a host, and its backend."""

    host: str
    pattern: str
    backend: str
    # What a path must begin with, in this case, to stay within the namespace's claim on a shared host; or empty.
    prefix: str
    # The file with the plain prefixes that have precedence; or empty.
    shadows: str
    guarded: bool

    def lines(self, result: str, host: str, path: str) -> Iterator[str]:
        """Set the variable `result`, unless it is set, if the variables `host` and `path` match."""
        tests = [f"!{{ var(txn.{result}) -m found }}", f"{{ var(txn.{host}) -m str {self.host} }}"]
        if self.prefix:
            tests.append(f"{{ var(txn.{path}),concat(/),hex -m beg {self.prefix.encode().hex().upper()} }}")
        if self.shadows:
            tests.append(f"!{{ var(txn.{path}),concat(/) -m beg -f {self.shadows} }}")
        start = f"{{ var(txn.{path}) -m reg '{_FLAGS}^"
        matches = f"{' '.join(tests)} {start}(?:{self.pattern})' }}"
        yield f"http-request set-var(txn.{result}) str({self.backend}) if {matches}"
        if self.guarded:
            # At the limit, neither it nor its opposite matches. Such a path must not reach a rule without the guard.
            yield f"http-request deny deny_status 400 if {' '.join(tests)} !{start}(?!{self.pattern})' }}"
