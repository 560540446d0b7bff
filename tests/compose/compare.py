"""The comparison of one project."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from cli.compose.convert.conversion import convert
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.errors import ComposeError
from cli.compose.load.project import LoadOptions, load
from kybern.document import Document
from tests.compose import values
from tests.compose.keys import Keys
from tests.compose.reference import project_of
from tests.unit.cli.compose.converted import complaints


@dataclass
class Result:
    """What differs, each line beginning with its kind; and the kinds of key that the project has."""

    differences: list[str] = field(default_factory=list)
    keys: set[str] = field(default_factory=set)


def compare(path: Path, model: Document, environment: Mapping[str, str]) -> Result:
    """Compare our conversion of a file or folder with Compose's model of it."""
    try:
        project = load(LoadOptions([path], environment, profiles=["*"]))
        converted = convert(project)
        result = Result([f"value: {line}" for line in values.differences(model, converted)])
        result.differences += [
            f"invalid: {line}" for document in converted.manifests() for line in complaints(document)
        ]
        # With a node for host folders and with builds, the converter reads every key that it ever does.
        options = ConvertOptions(folders_on="node", build=True)
        ours, theirs = convert(project, options), convert(project_of(model, project), options)
        result.differences += [f"loader: {line}" for line in _unequal(_by_name(ours), _by_name(theirs), "")]
        keys = Keys(model, project, options)
        result.differences += [f"dropped: {line}" for line in keys.dropped()]
    except ComposeError as error:
        return Result([f"refused: {error}"])
    result.keys = keys.seen
    return result


def _by_name(converted: ConvertedProject) -> Document:
    """The result, without what depends on the order of a mapping's keys."""
    documents = {f"{d['kind']}/{d['metadata']['name']}": _sorted(d) for d in converted.manifests()}
    return documents | {"builds": {build.service: build for build in converted.builds}}


def _sorted(value: Any, key: str = "") -> Any:
    if isinstance(value, dict):
        return {name: _sorted(value[name], name) for name in sorted(value)}
    if not isinstance(value, list):
        return value
    if key == "env":
        return {entry["name"]: entry for entry in value}
    items = [_sorted(item) for item in value]
    return items if key in ("command", "args", "nameservers", "searches") else sorted(items, key=repr)


def _unequal(ours: Any, theirs: Any, path: str) -> Iterator[str]:
    if isinstance(ours, dict) and isinstance(theirs, dict):
        for key in sorted(ours.keys() | theirs.keys()):
            yield from _unequal(ours.get(key), theirs.get(key), f"{path}.{key}" if path else key)
    elif isinstance(ours, list) and isinstance(theirs, list) and len(ours) == len(theirs):
        for number, pair in enumerate(zip(ours, theirs, strict=True)):
            yield from _unequal(*pair, f"{path}[{number}]")
    elif ours != theirs:
        yield f"{path} is {ours!r}, from Compose's model {theirs!r}"
