"""`.env` files, and `${VARIABLES}` in the values of a Compose file."""

from __future__ import annotations

import io
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from dotenv.parser import parse_stream

from kybern.compose import text
from kybern.compose.errors import ComposeError
from kybern.compose.text import Override

_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_OPERATOR = re.compile(r":?[-?+]")


class Variables:
    """Values for `$NAME`. Tracks the names that are unset."""

    def __init__(self, values: Mapping[str, str]) -> None:
        self.values = values
        self.missing: dict[str, None] = {}

    def fill(self, value: Any, path: str) -> Any:
        """Interpolate variables in a value, leaving keys unchanged.

        Raises:
            ComposeError: for a stray `$`, and for `${NAME:?text}` when there is no such variable.
        """
        if isinstance(value, str):
            return self.text(value, path) if "$" in value else value
        if isinstance(value, dict):
            return {k: self.fill(v, f"{path}.{k}" if path else k) for k, v in value.items()}
        if isinstance(value, list):
            return [self.fill(v, f"{path}[{n}]") for n, v in enumerate(value)]
        if isinstance(value, Override):
            return Override(self.fill(value.value, path))
        return value

    def text(self, template: str, path: str) -> str:
        """Interpolate one string."""
        result, position = _Template(template, path, self._find).read(0, "")
        return result if position == len(template) else result + template[position:]

    def _find(self, name: str, operator: str, word: Callable[[], str], path: str) -> str:
        value = self.values.get(name)
        there = bool(value) if operator.startswith(":") else value is not None
        match operator[-1:]:
            case "-":
                return value or "" if there else word()
            case "+":
                return word() if there else ""
            case "?" if not there:
                said = word() or "it is not set"
                raise ComposeError(f"{path}: the variable {name} is required: {said}", f"set {name}, or add it to .env")
        if value is None:
            self.missing[name] = None
        return value or ""


class _Template:
    """A string with variables, which may be nested in defaults."""

    def __init__(self, template: str, path: str, find: Callable[[str, str, Callable[[], str], str], str]) -> None:
        self._template = template
        self._path = path
        self._find = find

    def read(self, position: int, end: str) -> tuple[str, int]:
        """The text from `position` to the character `end` (or all), and where that is."""
        template, parts = self._template, []
        while position < len(template) and template[position] != end:
            if template[position] != "$":
                stop = min((i for i in (template.find("$", position), (end and template.find(end, position)) or -1)
                            if i >= 0), default=len(template))  # fmt: skip
                parts.append(template[position:stop])
                position = stop
            elif template.startswith("$$", position):
                parts.append("$")
                position += 2
            else:
                part, position = self._variable(position + 1)
                parts.append(part)
        return "".join(parts), position

    def _variable(self, position: int) -> tuple[str, int]:
        braced = self._template.startswith("{", position)
        name = _NAME.match(self._template, position + braced)
        if name is None:
            raise ComposeError(f"{self._path}: {self._template!r} has a stray $", "write $$ for the character $")
        position = name.end()
        if not braced:
            return self._find(name[0], "", str, self._path), position
        operator = _OPERATOR.match(self._template, position)
        word = ""
        if operator is not None:
            start = operator.end()
            # An unused branch must not report errors.
            silent = _Template(self._template, self._path, lambda *_: "")
            _, position = silent.read(start, "}")
            word = self._template[start:position]
        if not self._template.startswith("}", position):
            raise ComposeError(f"{self._path}: {self._template!r} has a ${{ without its }}")
        inner = _Template(word, self._path, self._find)
        found = self._find(name[0], operator[0] if operator else "", lambda: inner.read(0, "")[0], self._path)
        return found, position + 1


def env_file(path: Path, known: Mapping[str, str], *, raw: bool = False) -> dict[str, str | None]:
    """The variables of a `.env` file, in order; None for a name without `=`. `known` are what its values may name.

    Raises:
        ComposeError: when it cannot be read, or a line is not of the form NAME=VALUE.
    """
    content = text.read(path).replace("\r\n", "\n")
    result: dict[str, str | None] = {}
    if raw:
        lines = (line for line in content.splitlines() if line.strip() and not line.lstrip().startswith("#"))
        return {name: value if sign else None for name, sign, value in (line.partition("=") for line in lines)}
    for binding in parse_stream(io.StringIO(content)):
        if binding.error:
            said = binding.original.string.strip().splitlines()[0][:60]
            raise ComposeError(f"{path}, line {binding.original.line}: {said!r} is not of the form NAME=VALUE")
        if binding.key is None:
            continue
        value = binding.value
        literal = binding.original.string.partition("=")[2].lstrip().startswith("'")
        if value is not None and "$" in value and not literal:
            set_here = {k: v for k, v in result.items() if v is not None}
            value = Variables({**set_here, **known}).text(value, f"{path}, {binding.key}")
        result[binding.key] = value
    return result
