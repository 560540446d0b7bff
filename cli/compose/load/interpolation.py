"""`.env` files, and `${VARIABLES}` in the values of a Compose file."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from cli.compose.errors import ComposeError
from cli.compose.load import yaml_tags
from cli.compose.load.yaml_tags import Override

_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_PLAIN = re.compile(r"[^${}]+")
# What Compose takes for a statement of a `.env` file. A quoted value may span lines.
_COMMENTS = re.compile(r"(?:\s+|#[^\n]*)*")
_STATEMENT = re.compile(
    r"""(?:export[^\S\n]+)?(?P<name>[\w.\[\]-]+)[^\S\n]*(?:$|[=:][^\S\n]*(?:"""
    r"""'(?P<single>(?:\\.|[^'\\])*)'|"(?P<double>(?:\\.|[^"\\])*)"|(?P<plain>[^'"\n][^\n]*|$)))""",
    re.DOTALL | re.MULTILINE,
)
_ESCAPES = {**dict(zip("abfnrtv", "\a\b\f\n\r\t\v", strict=True)), "$": "$$", '"': '"', "\\": "\\"}
_OPERATOR = re.compile(r":?[-?+]")


def value_of(variables: Mapping[str, str], name: str) -> str | None:
    """Return a variable that the project uses. Raises ComposeError if the shell has given it bytes that are no text."""
    value = variables.get(name)
    try:
        (value or "").encode()
    except UnicodeEncodeError:
        raise ComposeError(f"the shell's variable {name} is not UTF-8 text") from None
    return value


class Gap(NamedTuple):
    """The use of a variable that is not set."""

    variable: str
    # The text that stands in its place, or None if the file gives no default.
    default: str | None = None
    # "NAME in FILE", if a `.env` file uses the variable. Messages name that entry instead of the variable, which may
    # be the rest of a password that has a `$`.
    entry: str = ""


# The gaps of each text, by a name and the text. The name is a variable's, or else as in `Project.interpolated`.
Gaps = dict[tuple[str, str], list[Gap]]


def incomplete_entries(gaps: Gaps) -> list[str]:
    """Return the entries of `.env` files that use an unset variable without a default, as "NAME in FILE"."""
    return [*dict.fromkeys(gap.entry for some in gaps.values() for gap in some if gap.entry and gap.default is None)]


class Variables:
    """Values for `$NAME`. Tracks the names that are unset, and the texts that have got a value."""

    def __init__(self, values: Mapping[str, str], gaps: Gaps | None = None) -> None:
        self.values = values
        self.missing: dict[str, None] = {}
        # The gaps of `values`, and those of the texts that `fill` has made.
        self.gaps = {} if gaps is None else gaps
        # The gaps of the text that was interpolated last.
        self.last_gaps: list[Gap] = []
        # As `Project.interpolated`.
        self.interpolated: dict[tuple[str, str], str] = {}

    def fill(self, value: Any, path: str, keys: tuple[str, ...] = ()) -> Any:
        """Interpolate variables in a value, leaving keys unchanged. `keys` are those that lead to it in its file.

        Raises:
            ComposeError: for a stray `$`, and for `${NAME:?text}` when there is no such variable.
        """
        if isinstance(value, str):
            return self._noted(value, path, keys) if "$" in value else value
        if isinstance(value, dict):
            return {k: self.fill(v, f"{path}.{k}" if path else k, (*keys, k)) for k, v in value.items()}
        if isinstance(value, list):
            return [self.fill(v, f"{path}[{n}]", keys) for n, v in enumerate(value)]
        if isinstance(value, Override):
            return Override(self.fill(value.value, path, keys))
        return value

    def _noted(self, template: str, path: str, keys: tuple[str, ...]) -> str:
        text, written = self.text(template, path), template.replace("$$", "$")
        field = "".join(keys[2:3] if keys[:1] == ("services",) else keys[:1])
        # Labels may be written as a list of NAME=VALUE.
        texts = (text, text.partition("=")[2]) if keys[-1:] == ("labels",) else (text,)
        if self.last_gaps and field == "environment":
            # Variables may be written as a list of NAME=VALUE.
            name, _, value = "=".join((*keys[3:], text)).partition("=")
            self.gaps[name, value] = self.last_gaps
        elif self.last_gaps:
            self.gaps.update({(field, each): self.last_gaps for each in texts})
        if text != written:
            self.interpolated.update({(field, each): written for each in texts})
        return text

    def text(self, template: str, path: str) -> str:
        """Interpolate one string."""
        self.last_gaps = []
        result, position = _Template(template, path, self._find).read(0, "")
        return result if position == len(template) else result + template[position:]

    def _find(self, name: str, operator: str, word: Callable[[], str], path: str) -> str:
        value = value_of(self.values, name)
        is_set = bool(value) if operator.startswith(":") else value is not None
        text = value or ""
        match operator[-1:]:
            case "-" if not is_set:
                text = word()
            case "+":
                text = word() if is_set else ""
            case "?" if not is_set:
                message = word() or "it is not set"
                raise ComposeError(
                    f"{path}: the variable {name} is required: {message}", f"set {name}, or add it to .env"
                )
        if value is not None:
            self.last_gaps += self.gaps.get((name, value), ())
        elif operator:
            self.last_gaps.append(Gap(name, text))
        else:
            self.last_gaps.append(Gap(name))
            self.missing[name] = None
        return text


class _Template:
    """A string with variables, which may be nested in defaults."""

    def __init__(self, template: str, path: str, find: Callable[[str, str, Callable[[], str], str], str]) -> None:
        self._template = template
        self._path = path
        self._find = find

    def read(self, position: int, end: str) -> tuple[str, int]:
        """Interpolate from `position` up to the character `end`, or to the end. Returns the text and that position."""
        template, parts, depth = self._template, [], 0
        while position < len(template) and (depth or template[position] != end):
            if template.startswith("$$", position):
                part, position = "$", position + 2
            elif template[position] == "$":
                part, position = self._variable(position + 1)
            else:
                plain = _PLAIN.match(template, position)
                part = plain[0] if plain else template[position]
                position += len(part)
                # A default may hold braces in pairs.
                depth = max(depth + {"{": 1, "}": -1}.get(part, 0), 0)
            parts.append(part)
        return "".join(parts), position

    def _variable(self, position: int) -> tuple[str, int]:
        braced = self._template.startswith("{", position)
        name = _NAME.match(self._template, position + 1 if braced else position)
        # A `$` that no name follows is literal, as in `^a+$` and `$(date)`.
        if name is None and not braced:
            return "$", position
        if name is None:
            raise ComposeError(f"{self._path}: {self._template!r} has a stray $", "write $$ for the character $")
        position = name.end()
        if not braced:
            return self._find(name[0], "", str, self._path), position
        operator = _OPERATOR.match(self._template, position)
        word = ""
        if operator is not None:
            start = operator.end()
            # Find the end of the default without looking variables up, since an unused default must not report errors.
            silent = _Template(self._template, self._path, lambda *_: "")
            _, position = silent.read(start, "}")
            word = self._template[start:position]
        if not self._template.startswith("}", position):
            raise ComposeError(f"{self._path}: {self._template!r} has a ${{ without its }}")
        inner = _Template(word, self._path, self._find)
        value = self._find(name[0], operator[0] if operator else "", lambda: inner.read(0, "")[0], self._path)
        return value, position + 1


def env_file(
    path: Path, variables: Mapping[str, str], gaps: Gaps | None = None, *, raw: bool = False
) -> dict[str, str | None]:
    """Return the variables of a `.env` file in order, with None for a name without `=`.

    Its values may refer to `variables`. Each entry that refers to an unset one is added to `gaps`.

    Raises ComposeError if the file cannot be read, or a line is not of the form NAME=VALUE.
    """
    content = yaml_tags.decode_text(yaml_tags.read(path), str(path)).replace("\r\n", "\n")
    # Otherwise, a file whose lines end in CR would be one comment or one value.
    if "\n" not in content:
        content = content.replace("\r", "\n")
    result: dict[str, str | None] = {}
    if raw:
        lines = (line.lstrip() for line in content.splitlines() if line.strip() and not line.lstrip().startswith("#"))
        return {name: value if sign else None for name, sign, value in (line.partition("=") for line in lines)}
    position = 0
    while (comments := _COMMENTS.match(content, position)) and (position := comments.end()) < len(content):
        statement = _STATEMENT.match(content, position)
        if statement is None:
            # Report only the line's number, because the line may hold a password.
            line = content.count("\n", 0, position) + 1
            raise ComposeError(f"{path}, line {line} is not of the form NAME=VALUE, or a quotation is not closed")
        set_here = {k: v for k, v in result.items() if v is not None}
        known = Variables({**set_here, **variables}, gaps)
        value = _value(statement, known, f"{path}, {statement['name']}")
        if known.last_gaps:
            entry = f"{statement['name']} in {path.name}"
            known.gaps[statement["name"], value or ""] = [g._replace(entry=g.entry or entry) for g in known.last_gaps]
        if value is not None or statement["name"] not in result or statement["name"] in variables:
            result[statement["name"]] = value
        position = statement.end()
    return result


def describe_incomplete(entry: str) -> str:
    """Return the warning about one of `incomplete_entries`."""
    return f"{entry} uses a variable that is not set, so that part is empty. Single quotes keep a $ as it is"


def _value(statement: re.Match[str], variables: Variables, path: str) -> str | None:
    if statement["single"] is not None:
        return re.sub(r"\\(.)", lambda escape: "'" if escape[1] == "'" else escape[0], statement["single"], flags=re.S)
    if statement["double"] is not None:
        return variables.text(re.sub(r"\\(0[0-3][0-7]{2}|.)", _unescape, statement["double"]), path)
    plain = statement["plain"]
    return None if plain is None else variables.text(plain.partition(" #")[0].rstrip(), path)


def _unescape(escape: re.Match[str]) -> str:
    return chr(int(escape[1], 8)) if len(escape[1]) > 1 else _ESCAPES.get(escape[1], escape[0])
