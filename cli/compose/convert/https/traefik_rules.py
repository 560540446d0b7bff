"""Parses the rule of a Traefik router, as far as it consists of hosts and paths. Pure."""

from __future__ import annotations

import re
from collections import deque
from typing import NamedTuple

_ARGUMENT = r"`[^`]*`|\"[^\"]*\""
_TOKEN = re.compile(rf"\w+\((?:{_ARGUMENT}|[\s,])*\)|&&|\|\||\S")
_MAX_TOKENS = 200


class Match(NamedTuple):
    """One alternative of a rule. Its host or path is empty if the rule does not name one."""

    host: str = ""
    path: str = ""
    exact: bool = False


def parse(rule: str) -> list[Match]:
    """Parse a router's rule into the hosts and paths that it matches.

    Raises:
        ValueError: when the rule has other conditions, is malformed, or matches every host.
    """
    tokens = deque(_TOKEN.findall(rule))
    if len(tokens) > _MAX_TOKENS:
        raise ValueError("its rule is too long")
    matches = _any_of(tokens)
    if tokens:
        raise ValueError(f"its rule cannot be read at {tokens[0]!r}")
    if not matches or not all(match.host for match in matches):
        raise ValueError("its rule needs a Host(), because all projects share the Ingress proxy")
    return matches


def _any_of(tokens: deque[str]) -> list[Match]:
    matches = _all_of(tokens)
    while _take(tokens, "||"):
        matches += _all_of(tokens)
    return matches


def _all_of(tokens: deque[str]) -> list[Match]:
    matches = _condition(tokens)
    while _take(tokens, "&&"):
        further = _condition(tokens)
        matches = [_both(first, second) for first in matches for second in further]
    return matches


def _condition(tokens: deque[str]) -> list[Match]:
    if _take(tokens, "("):
        matches = _any_of(tokens)
        if not _take(tokens, ")"):
            raise ValueError("its rule lacks a closing parenthesis")
        return matches
    name, _, rest = (tokens.popleft() if tokens else "").partition("(")
    arguments = [text[1:-1] for text in re.findall(_ARGUMENT, rest) if text[1:-1]]
    if name.lower() == "host":
        return [Match(host=host.lower()) for host in arguments]
    if name.lower() in ("path", "pathprefix"):
        return [Match(path=path, exact=name.lower() == "path") for path in arguments]
    raise ValueError(f"its rule has {name!r}, and only Host, Path and PathPrefix can be converted")


def _both(first: Match, second: Match) -> Match:
    if (first.host and second.host) or (first.path and second.path):
        raise ValueError("its rule requires two hosts or two paths at once")
    return Match(first.host or second.host, first.path or second.path, first.exact or second.exact)


def _take(tokens: deque[str], token: str) -> bool:
    return bool(tokens) and tokens[0] == token and bool(tokens.popleft())
