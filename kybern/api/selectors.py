"""Label and field selectors: their text, their JSON form, and what they match."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from kybern.api.syntax import names

# The length of a selector's text; as much as a request's URL holds.
MAX_TEXT_LENGTH = 32 * 1024
# Up to this many requirements are simply tried in turn.
_FEW = 8


class Operator(StrEnum):
    """The operator of a requirement."""

    IN = "in"
    NOT_IN = "notin"
    EXISTS = "exists"
    DOES_NOT_EXIST = "!"
    GREATER = "gt"
    LESS = "lt"


@dataclass(frozen=True, slots=True)
class Requirement:
    """One condition on one key."""

    key: str
    operator: Operator
    values: frozenset[str] = frozenset()

    def matches(self, labels: Mapping[str, str]) -> bool:
        """Whether a set of labels (or fields) meets the condition."""
        value = labels.get(self.key)
        match self.operator:
            case Operator.IN:
                return value in self.values
            case Operator.NOT_IN:
                return value is None or value not in self.values
            case Operator.EXISTS:
                return value is not None
            case Operator.DOES_NOT_EXIST:
                return value is None
            case Operator.GREATER | Operator.LESS:
                return self._compares(value)

    def _compares(self, value: str | None) -> bool:
        (bound,) = self.values
        try:
            left, right = int(value or ""), int(bound)
        except ValueError:
            return False
        return left > right if self.operator is Operator.GREATER else left < right


@dataclass(frozen=True, slots=True)
class Selector:
    """All of its requirements must be met; without any it matches everything."""

    requirements: tuple[Requirement, ...] = ()
    _index: _Index | None = field(default=None, init=False, repr=False, compare=False)

    def matches(self, labels: Mapping[str, str]) -> bool:
        """Whether a set of labels (or fields) meets every requirement."""
        if len(self.requirements) <= _FEW:
            for requirement in self.requirements:  # noqa: SIM110 - a generator would take twice as long
                if not requirement.matches(labels):
                    return False
            return True
        # Most objects fail at once, and many selectors are matched too seldom to be worth an index.
        if not all(r.matches(labels) for r in self.requirements[:_FEW]):
            return False
        index = self._index or _Index(self.requirements)
        object.__setattr__(self, "_index", index)
        return index.matches(labels)

    @property
    def empty(self) -> bool:
        """Whether it matches everything."""
        return not self.requirements


class _Index:
    """Many requirements, merged by key, so that a match costs no more than the object has labels."""

    def __init__(self, requirements: Iterable[Requirement]) -> None:
        # Only `notin` and `!` hold for an absent key.
        self._needed: set[str] = set()
        self._by_key: dict[str, list[Requirement]] = {}
        grouped: dict[tuple[str, Operator], list[Requirement]] = {}
        for requirement in requirements:
            grouped.setdefault((requirement.key, requirement.operator), []).append(requirement)
        for (key, operator), group in grouped.items():
            if operator not in (Operator.NOT_IN, Operator.DOES_NOT_EXIST):
                self._needed.add(key)
            merged = group
            if operator not in (Operator.GREATER, Operator.LESS):
                merge = frozenset.intersection if operator is Operator.IN else frozenset.union
                merged = [Requirement(key, operator, merge(*(r.values for r in group)))]
            self._by_key.setdefault(key, []).extend(merged)

    def matches(self, labels: Mapping[str, str]) -> bool:
        if not all(key in labels for key in self._needed):
            return False
        keys = labels if len(labels) < len(self._by_key) else self._by_key
        return all(r.matches(labels) for key in keys for r in self._by_key.get(key, ()))


EVERYTHING = Selector()

_TOKEN = re.compile(r"\s*+(?:(?P<word>[A-Za-z0-9_./\-]+)|(?P<sign>==|!=|=|!|>|<|\(|\)|,))\s*")


def parse_labels(text: str) -> Selector:
    """A selector in Kubernetes' syntax: `a=b,c!=d,e in (f,g),h notin (i),j,!k`.

    Raises:
        ValueError: when the text does not follow the syntax, or a key or value cannot be one; the message says where.
    """
    _check_length(text)
    return Selector(tuple(_parse_requirements(_tokens(text), text))) if text.strip() else EVERYTHING


def parse_fields(text: str, supported: Iterable[str] | None = None) -> Selector:
    """A field selector: terms `path=value`, `path==value` or `path!=value` with commas between.

    Raises:
        ValueError: when a term is not of that form, or names a path that is not in `supported`.
    """
    _check_length(text)
    requirements = []
    for term in _split_terms(text):
        match = re.fullmatch(r"([^=!]+)(==|=|!=)(.*)", term, re.DOTALL)
        if match is None:
            raise ValueError(f"invalid selector: {text!r}; can't understand {term!r}")
        path, sign, value = match[1].strip(), match[2], match[3]
        if supported is not None and path not in supported:
            raise ValueError(f"field label not supported: {path}")
        operator = Operator.NOT_IN if sign == "!=" else Operator.IN
        requirements.append(Requirement(path, operator, frozenset((_unescape(value),))))
    return Selector(tuple(requirements))


def _check_length(text: str) -> None:
    if len(text) > MAX_TEXT_LENGTH:
        raise ValueError(f"invalid selector: it has more than {MAX_TEXT_LENGTH:,} characters")


_EXPRESSIONS: Mapping[str, Operator] = {
    "In": Operator.IN,
    "NotIn": Operator.NOT_IN,
    "Exists": Operator.EXISTS,
    "DoesNotExist": Operator.DOES_NOT_EXIST,
    "Gt": Operator.GREATER,
    "Lt": Operator.LESS,
}


def from_label_selector(document: Mapping[str, Any] | None) -> Selector | None:
    """The selector of a `LabelSelector` object (matchLabels and matchExpressions); None selects nothing.

    Raises:
        ValueError: when an expression's operator is not known.
    """
    if document is None:
        return None
    requirements = [
        Requirement(key, Operator.IN, frozenset((value,)))
        for key, value in sorted((document.get("matchLabels") or {}).items())
    ]
    requirements += from_expressions(document.get("matchExpressions") or ())
    return Selector(tuple(requirements))


def from_expressions(expressions: Sequence[Mapping[str, Any]]) -> list[Requirement]:
    """The requirements of a list of `key`, `operator`, `values` objects.

    Raises:
        ValueError: when an expression's operator is not known.
    """
    result = []
    for expression in expressions:
        operator = _EXPRESSIONS.get(expression.get("operator") or "")
        if operator is None:
            raise ValueError(f'"{expression.get("operator") or ""}" is not a valid label selector operator')
        result.append(Requirement(expression.get("key") or "", operator, frozenset(expression.get("values") or ())))
    return result


def from_mapping(labels: Mapping[str, str] | None) -> Selector | None:
    """The selector of a plain map (a Service's); None or an empty map selects nothing."""
    if not labels:
        return None
    return Selector(tuple(Requirement(k, Operator.IN, frozenset((v,))) for k, v in sorted(labels.items())))


def to_text(selector: Selector) -> str:
    """The selector in the syntax that `parse_labels` reads."""
    return ",".join(_WRITERS[r.operator](r) for r in selector.requirements)


def _in_text(requirement: Requirement) -> str:
    if len(requirement.values) == 1:
        return f"{requirement.key}={next(iter(requirement.values))}"
    return f"{requirement.key} in ({','.join(sorted(requirement.values))})"


_WRITERS: Mapping[Operator, Callable[[Requirement], str]] = {
    Operator.IN: _in_text,
    Operator.NOT_IN: lambda r: f"{r.key} notin ({','.join(sorted(r.values))})",
    Operator.EXISTS: lambda r: r.key,
    Operator.DOES_NOT_EXIST: lambda r: f"!{r.key}",
    Operator.GREATER: lambda r: f"{r.key}>{next(iter(r.values))}",
    Operator.LESS: lambda r: f"{r.key}<{next(iter(r.values))}",
}


def _tokens(text: str) -> list[str]:
    tokens, at = [], 0
    while at < len(text):
        match = _TOKEN.match(text, at)
        if match is None:
            raise ValueError(f"unable to parse requirement: unexpected {text[at]!r} in {text!r}")
        tokens.append(match.group("word") or match.group("sign"))
        at = match.end()
    return tokens


class _Cursor:
    def __init__(self, tokens: list[str], text: str) -> None:
        self._tokens = tokens
        self._text = text
        self._at = 0

    def peek(self) -> str:
        return self._tokens[self._at] if self._at < len(self._tokens) else ""

    def take(self) -> str:
        token = self.peek()
        self._at += 1
        return token

    def word(self, *, empty: bool = False) -> str:
        token = self.peek()
        if not token or not _is_word(token):
            if empty:
                return ""
            raise ValueError(f"unable to parse requirement: found {token!r}, expected an identifier in {self._text!r}")
        return self.take()

    def expect(self, sign: str) -> None:
        token = self.take()
        if token != sign:
            raise ValueError(f"unable to parse requirement: found {token!r}, expected {sign!r} in {self._text!r}")


def _is_word(token: str) -> bool:
    return token[0].isalnum() or token[0] in "_./-"


def _parse_requirements(tokens: list[str], text: str) -> list[Requirement]:
    cursor = _Cursor(tokens, text)
    result = [_checked(_parse_requirement(cursor))]
    while cursor.peek():
        cursor.expect(",")
        result.append(_checked(_parse_requirement(cursor)))
    return result


def _checked(requirement: Requirement) -> Requirement:
    for wrong in names.qualified(requirement.key):
        raise ValueError(f'unable to parse requirement: key: Invalid value: "{requirement.key}": {wrong}')
    for value in sorted(requirement.values):
        for wrong in names.label_value(value):
            raise ValueError(f'unable to parse requirement: values: Invalid value: "{value}": {wrong}')
    return requirement


def _parse_requirement(cursor: _Cursor) -> Requirement:
    if cursor.peek() == "!":
        cursor.take()
        return Requirement(cursor.word(), Operator.DOES_NOT_EXIST)
    key = cursor.word()
    match cursor.peek():
        case "=" | "==":
            cursor.take()
            return Requirement(key, Operator.IN, frozenset((cursor.word(empty=True),)))
        case "!=":
            cursor.take()
            return Requirement(key, Operator.NOT_IN, frozenset((cursor.word(empty=True),)))
        case ">" | "<" as sign:
            cursor.take()
            bound = cursor.word()
            if not bound.lstrip("-").isdigit():
                raise ValueError(f"unable to parse requirement: {bound!r} must be an integer for {sign!r}")
            return Requirement(key, Operator.GREATER if sign == ">" else Operator.LESS, frozenset((bound,)))
        case "in" | "notin" as name:
            cursor.take()
            return Requirement(key, Operator(name), _parse_values(cursor))
        case _:
            return Requirement(key, Operator.EXISTS)


def _parse_values(cursor: _Cursor) -> frozenset[str]:
    cursor.expect("(")
    values = [cursor.word(empty=True)]
    while cursor.peek() == ",":
        cursor.take()
        values.append(cursor.word(empty=True))
    cursor.expect(")")
    return frozenset(values)


def _split_terms(text: str) -> list[str]:
    r"""Split at commas that no backslash escapes."""
    return [t for t in re.findall(r"(?:\\.|[^\\,])+", text, re.DOTALL) if t.strip()]


def _unescape(value: str) -> str:
    return re.sub(r"\\([\\,=])", r"\1", value)
