"""Finds silent drops: keys of the model that can be removed or changed without effect on manifests and notes."""

from __future__ import annotations

import copy
import re
from collections.abc import Iterator
from typing import Any

from cli.compose.convert.conversion import convert
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.errors import ComposeError
from cli.compose.load.project import Project
from kybern.document import Document
from tests.compose.reference import SECTIONS, project_of

Where = tuple[str | int, ...]
_REMOVED = object()
# Mappings whose keys are the user's; `values` checks each entry of the first four.
_OPAQUE = ("environment", "labels", "annotations", "sysctls", "args", "options", "aux_addresses")
_BY_NAME = ("networks", "depends_on")
# What Compose writes into the model where the file says nothing, and values that say nothing.
_IMPLIED: Document = {
    "services.*.depends_on.*.required": True,
    "services.*.networks.*": None,
    "services.*.volumes.*.bind.create_host_path": True,
    "services.*.command": None,
    "services.*.entrypoint": None,
    "services.*.cpu_quota": -1,
    "services.*.healthcheck.disable": True,
    "networks.*": {},
    "volumes.*.driver_opts.type": "none",
}


class Keys:
    """Tries the keys of one model. `seen` collects the kinds of key that were tried."""

    def __init__(self, model: Document, like: Project, options: ConvertOptions) -> None:
        self._model, self._like, self._options = model, like, options
        self._whole = convert(project_of(model, like), options)
        self._outcome = self._convert(model)
        self._tried: set[tuple[str, str]] = set()
        self.seen: set[str] = set()

    def dropped(self) -> Iterator[str]:
        """The keys that are neither converted nor named."""
        running = {name for name in self._model["services"] if name not in self._whole.left_out}
        used = repr([self._model["services"][name] for name in running])
        for name in sorted(running):
            for key, value in self._model["services"][name].items():
                # The loader has chosen the services by their profiles; the converter does not see them.
                if key != "profiles":
                    yield from self._walk(("services", name, key), value)
        for section in SECTIONS:
            for name, definition in self._model.get(section, {}).items():
                if repr(name) in used:
                    yield from self._walk((section, name), definition)

    def _walk(self, where: Where, value: Any) -> Iterator[str]:
        kind = _kind(where)
        empty = value in ({}, [], "", None) or value is False
        if (kind in _IMPLIED and _IMPLIED[kind] == value) or empty or str(where[-1]).startswith("x-"):
            return
        if (kind, repr(value)) in self._tried:
            return
        self._tried.add((kind, repr(value)))
        self.seen.add(kind)
        without = self._convert(_changed(self._model, where, _REMOVED))
        if self._is_named(where, without):
            return
        if isinstance(value, dict | list) and where[-1] not in _OPAQUE:
            for key, inner in value.items() if isinstance(value, dict) else enumerate(value):
                yield from self._walk((*where, key), inner)
        # It may say what happens anyway; then another value has an effect.
        elif without == self._outcome == self._convert(_changed(self._model, where, _another(value))):
            yield f"{kind} = {value!r} ({where[1]})"

    def _is_named(self, where: Where, without: Any) -> bool:
        """Whether nothing of it is converted, and a note is about all of it."""
        if without is None or without[0] != self._outcome[0]:
            return False
        fields = {note.field for note in self._outcome[1] if note not in without[1]}
        return bool(fields) and (isinstance(where[-1], int) or any(f.endswith(where[-1]) for f in fields))

    def _convert(self, model: Document) -> Any:
        try:
            result = convert(project_of(model, self._like), self._options)
        except ComposeError:
            return None
        return (result.manifests(), [w.after for w in result.workloads], result.builds), result.notes


def _kind(where: Where) -> str:
    """The path with * for names and indexes."""
    named = (number == 1 or (number == 3 and where[2] in _BY_NAME) for number in range(len(where)))
    return ".".join("*" if star or isinstance(key, int) else key for key, star in zip(where, named, strict=True))


def _another(value: Any) -> Any:
    if isinstance(value, bool):
        return not value
    if isinstance(value, int | float):
        return value + 1
    if isinstance(value, dict):
        return {**value, "another": "1"}
    # It must stay valid: an error would show only that it is checked.
    if re.fullmatch(r"([0-9.]+[hmsnµ]+)+", value):
        return "7m7s"
    return f"{value}1" if value.isdecimal() else f"{value}x"


def _changed(value: Any, where: Where, new: Any) -> Any:
    result = copy.copy(value)
    if len(where) > 1:
        result[where[0]] = _changed(value[where[0]], where[1:], new)
    elif new is _REMOVED:
        del result[where[0]]
    else:
        result[where[0]] = new
    return result
