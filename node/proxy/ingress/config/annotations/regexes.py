"""Paths that are regular expressions. Pure.

As in ingress-nginx, they match at the start of the path and in any case, and longer paths of any kind come first.

PCRE counts steps, and one step may read the whole path and the whole expression. So the work of a match is bounded by
allowing fewer steps on a longer path, and the expressions that one request can meet share `MAX_WORK`. At its limit
neither an expression nor its opposite matches, which is how the proxy knows that it could not decide.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

# What one counts for in a namespace's budget: they are tried one by one.
COST = 20
# Plain paths that may have precedence over one expression.
MAX_SHADOWS = 200
# Of a request's path, as in nginx.
MAX_REQUEST_PATH = 8192
# Characters that may be read to try a namespace's expressions on one path: some milliseconds.
MAX_WORK = 8_000_000
_PATH_LENGTHS = (256, 2048, MAX_REQUEST_PATH)
# How `txn.to` begins between the two lines of a rule, and after them if it could not be decided.
UNDECIDED = "?"
# Nothing that could end the quotes around it.
_CHARACTERS = re.compile(r"/[!$-&(-~]*")
# Classes must end where they do for PCRE, or a hidden parenthesis could undo the anchor, and with it the limit.
_PART = re.compile(
    r"\\[^A-Za-z0-9]|\\[dDwWsSbB]|\[\^?\]?(?:\\[^cQE]|\[:\^?[a-z]+:\]|[^\]\\])*\]|\(\?(?:[:=!]|<[=!]|i\))|\{[0-9,]+\}|."
)
_SPECIAL = re.compile(r"[*+?()|^$\[\]{}\\]")


def is_expression(path: str) -> bool:
    """Whether a path has special characters other than dots."""
    return _SPECIAL.search(path) is not None


def _parts(pattern: str) -> Iterator[tuple[str, int]]:
    """Each part, with the number of parentheses that are open after it."""
    depth = 0
    # Each unclosed bracket is read to the end of the pattern, so `is_supported` must be able to stop at the first.
    for part in (match[0] for match in _PART.finditer(pattern)):
        if part == ")":
            depth -= 1
        elif part[0] == "(" and part != "(?i)":
            depth += 1
        yield part, depth


def is_supported(pattern: str) -> bool:
    """Whether its parentheses are balanced, and it has no back references, recursion, or options of its own."""
    if not _CHARACTERS.fullmatch(pattern):
        return False
    depth, previous = 0, ""
    for part, depth in _parts(pattern):
        if part in ("\\", "[") or (previous == "(" and part in "?*+") or depth < 0:
            return False
        previous = part
    return depth == 0


def head(pattern: str) -> str:
    """The text, in lower case, that all its matches begin with."""
    parts, text = list(_parts(pattern)), ""
    if ("|", 0) in parts:
        return ""
    for part, _ in parts:
        if part[0] in "?*+{":
            return text[:-1]
        if not re.fullmatch(r"\\[^A-Za-z0-9]", part) and (part == "." or is_expression(part)):
            break
        text += part[-1].lower()
    return text


def _size(pattern: str) -> int:
    """At least its length when counted repetitions are written out, as PCRE does with groups."""
    sizes = [0]
    last = 0
    for part, depth in _parts(pattern):
        if depth >= len(sizes):
            sizes.append(0)
        if part[0] == "{" and last > 1:
            sizes[-1] += last * max(map(int, re.findall("[0-9]+", part)), default=0)
        else:
            last = sizes.pop() + 1 if depth < len(sizes) - 1 else 1
            sizes[-1] += last
    return sizes[0]


def for_prefix(path: str) -> str:
    """An expression for a plain prefix."""
    return f"{path.rstrip('/')}(/|$)(.*)"


def as_in_nginx(pattern: str) -> str:
    """There, only the first alternative outside of parentheses is tied to the start of the path."""
    return "".join("|.*?" if (part, depth) == ("|", 0) else part for part, depth in _parts(pattern))


@dataclass(frozen=True, slots=True)
class Expression:
    """A pattern that `is_supported`, and among how many the work is shared."""

    pattern: str
    rivals: int = 1

    def matches(self, sample: str) -> str:
        """A test that holds if it is known to match."""
        return self._test(sample, f"(?:{self.pattern})")

    def may_match(self, sample: str) -> str:
        """A test that holds unless it is known not to match."""
        return "!" + self._test(sample, f"(?!{self.pattern})")

    def replaced(self) -> str:
        """What a rewrite replaces once `matches` has held."""
        return f"{self._start(_PATH_LENGTHS[0])}(?:{self.pattern})"

    def _start(self, length: int) -> str:
        steps = MAX_WORK // (self.rivals * (length + _size(self.pattern)))
        return f"(*LIMIT_MATCH={max(steps, 1)})(?i)^"

    def _test(self, sample: str, body: str) -> str:
        choices = (f"'{self._start(length)}(?![\\s\\S]{{{length + 1}}}){body}'" for length in _PATH_LENGTHS)
        return f"{{ {sample} -m reg {' '.join(choices)} }}"


def sharing(patterns: Iterable[str]) -> dict[str, Expression]:
    """The expressions of a namespace on one host. Two whose beginnings differ never both work on a path."""
    heads = [(pattern, head(pattern)) for pattern in patterns]
    return {
        pattern: Expression(pattern, sum(own.startswith(other) or other.startswith(own) for _, other in heads))
        for pattern, own in heads
    }


@dataclass(frozen=True, slots=True)
class Rule:
    """An expression on a host, and what `txn.to` becomes."""

    host: str
    expression: Expression
    to: str
    # What a path must begin with, in this case, to stay within the namespace's claim on a shared host; or empty.
    prefix: str
    # The file with the plain prefixes that have precedence; or empty.
    shadows: str

    def lines(self, host: str, number: int) -> Iterator[str]:
        """Set `txn.to`, unless it is set, if the variable `host` and the path match. `number` is the rule's own."""
        tests = ["!{ var(txn.to) -m found }", f"{{ var(txn.{host}) -m str {self.host} }}"]
        if self.prefix:
            start = f"var(txn.path),concat(/),bytes(0,{len(self.prefix)})"
            tests.append(f"{{ {start},hex -m str {self.prefix.encode().hex().upper()} }}")
        if self.shadows:
            tests.append(f"!{{ var(txn.path),concat(/) -m beg -f {self.shadows} }}")
        mark, path = f"{UNDECIDED}{number}", "var(txn.path)"
        yield f"http-request set-var(txn.to) str({mark}) if {' '.join(tests)} {self.expression.may_match(path)}"
        marked = f"{{ var(txn.to) -m str {mark} }}"
        yield f"http-request set-var(txn.to) str({self.to}) if {marked} {self.expression.matches(path)}"
