"""Describes how two versions of an object differ, without showing the values in a Secret. Pure."""

from __future__ import annotations

import difflib
import json
import re
from collections.abc import Iterable, Iterator
from typing import Any

from cli.compose import inspected, naming
from cli.compose.mounted import COPY_PREFIX
from cli.compose.ownership import Document
from kybern.api.helpers.volume_binding import SAME_NODE_AS, same_node_as
from kybern.api.records.compose import hidden_commands
from kybern.formatting import sentence

_MAX_VALUE_LENGTH = 100
# The fields that identify an item of a list.
_IDENTIFIERS = ("mountPath", "name")
# A variable gets another key with each value.
_KEY_OF_VARIABLE = ".valueFrom.secretKeyRef.key"
# By a field of a workload, the key of a Compose file from which it comes.
_COMPOSE_KEYS = {
    "image": "image", "command": "entrypoint", "args": "command", "env": "environment", "ports": "ports",
    "volumes": "volumes", "volumeMounts": "volumes", "readinessProbe": "healthcheck", "replicas": "replicas",
}  # fmt: skip
_HIDDEN = re.compile(rf"env\[{hidden_commands.PREFIX}([A-Z]+(?:_[A-Z]+)*)\w*\]")
_FIELD = re.compile(r"(?:spec\.|containers\[[^]]*\]\.)?(\w+)")


class Difference(str):
    """A line that begins with the path of a field."""

    __slots__ = ()

    @property
    def field(self) -> str:
        """The path of the field, without its values."""
        return self.partition(":")[0]

    @property
    def subject(self) -> str:
        """The path of the field. A variable that only holds a part of a command is named after that command."""
        return _HIDDEN.sub(lambda match: match[1].lower(), self.field)

    @property
    def is_of_pods(self) -> bool:
        """Whether the field is in a workload's pod template. Those of the pod's spec are shown without a prefix."""
        return self.startswith("spec.template.") or not self.startswith(("spec.", "metadata."))


def differences(old: Document, new: Document) -> list[str]:
    """Return a line for each field that differs. The status, and metadata that the cluster writes, are ignored."""
    return list(_compare(_content(old), _content(new), "", hidden=new["kind"] == "Secret"))


def compose_keys(lines: Iterable[str]) -> list[str]:
    """Return the keys of a Compose file that differ, given a workload's `differences`."""
    # The digest of the files and variables, and the facts about an image, change along with the fields that name them.
    derived = naming.CONTENTS, inspected.ANNOTATION
    fields = [each.field for each in lines if isinstance(each, Difference) and not each.field.endswith(derived)]
    keys = {_COMPOSE_KEYS.get(match[1], "") for match in map(_FIELD.match, fields) if match}
    return [*sorted(keys - {""}), *(["other settings"] if "" in keys and len(keys) > 1 else [])]


def _content(document: Document) -> dict[str, Any]:
    metadata = {key: document["metadata"].get(key, {}) for key in ("labels", "annotations")}
    if document["kind"] == "PersistentVolumeClaim":
        # Ignore the claims with copies of files. They change with each edit, and each new one names this claim in its
        # own annotation.
        neighbours = [name for name in same_node_as(metadata["annotations"]) if not name.startswith(COPY_PREFIX)]
        metadata["annotations"] = {**metadata["annotations"], SAME_NODE_AS: neighbours}
    if document["kind"] == "Secret" and document["metadata"]["name"].endswith(naming.ENVIRONMENT_SUFFIX):
        # Its keys come and go with the values. The workload's lines name the variables that change.
        document = {**document, "data": sorted(document.get("data", {}).items())}
    return {**document, "metadata": metadata, "status": None, "apiVersion": None}


def _compare(old: Any, new: Any, path: str, *, hidden: bool) -> Iterator[str]:
    if old == new:
        return
    field = path.removeprefix(".").removeprefix("spec.template.spec.")
    before, after = _parts(old), _parts(new)
    if before is not None and after is not None and before != after:
        for key in {**before, **after}:
            yield from _compare(before.get(key), after.get(key), path + key, hidden=hidden)
    elif field.endswith(_KEY_OF_VARIABLE):
        yield Difference(f"{field.removesuffix(_KEY_OF_VARIABLE)}: changed")
    elif hidden or field.endswith(naming.CONTENTS):
        yield Difference(f"{field}: {'added' if old is None else 'removed' if new is None else 'changed'}")
    elif isinstance(old, str) and isinstance(new, str) and "\n" in old + new:
        yield Difference(f"{field}:")
        changed = list(difflib.unified_diff(old.splitlines(), new.splitlines(), n=0))[2:]
        yield from (f"  {line}" for line in changed if not line.startswith("@@"))
    else:
        yield Difference(f"{field}: {_shown(old)} -> {_shown(new)}")


def _parts(value: Any) -> dict[str, Any] | None:
    """Return the items of a mapping, or of a list of named items, each under the suffix that it adds to a path.

    Return None for any other value.
    """
    if isinstance(value, dict):
        return {f".{key}": item for key, item in value.items()}
    for key in _IDENTIFIERS if isinstance(value, list) else ():
        if all(isinstance(item, dict) and key in item for item in value):
            return {f"[{item[key]}]": item for item in value}
    return None


def _shown(value: Any) -> str:
    return "none" if value is None else sentence(json.dumps(value, ensure_ascii=False), _MAX_VALUE_LENGTH)
