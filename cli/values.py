"""Converts the plain values of a command line, because typer would load pydantic for that.

That import is a quarter of a short command. Any other value goes to typer, which also words every refusal.
"""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Any, Literal, get_args, get_origin

_NUMBERS = {int: re.compile(r"[0-9]{1,18}"), float: re.compile(r"[0-9]{1,18}(\.[0-9]+)?")}


class PlainValues:
    """Takes the place of one parameter's converter."""

    def __init__(self, parameter: Any) -> None:
        self._parameter = parameter
        self._descriptor = parameter.type_descriptor

    def coerce(self, value: Any, **place: Any) -> Any:
        """The value with the parameter's type."""
        if value is None:
            return None
        is_list = self._descriptor.is_variadic
        if is_list == isinstance(value, list | tuple):
            items = [self._plain(item) for item in (value if is_list else [value])]
            if None not in items:
                return items if is_list else items[0]
        return type(self._parameter).get_runtime_param(self._parameter).coerce(value, **place)

    def _plain(self, value: Any) -> Any:
        """One value with its type; None unless it is certain to be valid."""
        kind, rules = self._descriptor.item_type, self._descriptor.parameter_info
        if kind in _NUMBERS and _NUMBERS[kind].fullmatch(str(value)):
            number = kind(value)
            is_in_range = (rules.min is None or rules.min <= number) and (rules.max is None or number <= rules.max)
            return number if is_in_range else None
        if kind is Path and rules.file_okay and not rules.exists:
            return Path(value) if os.access(value, os.R_OK) or not os.path.exists(value) else None  # noqa: PTH110
        if get_origin(kind) is Literal:
            return value if value in get_args(kind) else None
        return value if kind in (str, bool) and isinstance(value, kind) else None
