"""Reads the cluster file's fields about nodes, such as `labels` and `taints`, in the forms that people type. Pure.

`inventory.parse` calls `normalized` before it converts the file to its types.
"""

from __future__ import annotations

from typing import Any

import yaml

from kybern.api.records.nodes.descriptions import text_of
from kybern.errors import UserError

NAMES = ("labels", "taints", "max_pods", "allowed_unsafe_sysctls")


class _AsTyped(yaml.SafeLoader):
    """Reads values as text. YAML would make 1.1 of the label `1.10`, and false of the country `no`."""

    yaml_implicit_resolvers = {
        first: [(tag, pattern) for tag, pattern in resolvers if tag.endswith((":merge", ":null"))]
        for first, resolvers in yaml.SafeLoader.yaml_implicit_resolvers.items()
    }


def normalized(document: dict[str, Any], data: bytes) -> dict[str, Any]:
    """Return a parsed cluster file with labels as a mapping of strings, and taints as strings. `data` is its text.

    Raises:
        UserError: naming the field and its form.
    """
    typed = next(each for each in yaml.load_all(data, _AsTyped) if each is not None)
    result: dict[str, Any] = _section(document, typed, "")
    if isinstance(hosts := result.get("hosts"), dict):
        result["hosts"] = {
            name: _section(host, typed["hosts"].get(name), f"hosts.{name}.") for name, host in hosts.items()
        }
    return result


def _section(section: Any, typed: Any, at: str) -> Any:
    """Normalize the file's top level, or one host."""
    if not isinstance(section, dict) or not isinstance(typed, dict):
        return section
    # A field becomes null when the user deletes its last entry.
    section = {name: value for name, value in section.items() if value is not None or name not in NAMES}
    if "labels" in section:
        section["labels"] = _labels(typed["labels"], f"{at}labels")
    if "taints" in section:
        section["taints"] = _taints(typed["taints"], f"{at}taints")
    if type(section.get("max_pods", 0)) is not int:
        raise UserError(f"{at}max_pods: {section['max_pods']!r} must be a whole number, such as 110")
    if not _is_list_of_text(section.get("allowed_unsafe_sysctls", [])):
        raise UserError(f"{at}allowed_unsafe_sysctls: must be a list of names, such as [net.core.somaxconn]")
    return section


def _labels(value: Any, field: str) -> dict[str, str]:
    """Read a mapping, or a list of KEY=VALUE as in k3s's configuration."""
    if _is_list_of_text(value):
        pairs = {(key, text) for key, _, text in (entry.partition("=") for entry in value)}
        if len(pairs) != len(dict(pairs)):
            raise UserError(f"{field}: a key is given twice; keep one")
        return dict(sorted(pairs))
    if isinstance(value, dict):
        labels = {key: "" if text is None else text for key, text in value.items()}
        if _is_list_of_text([*labels, *labels.values()]):
            return labels
    raise UserError(f"{field}: must be a mapping of keys to single values, such as {{disk: ssd}}")


def _taints(value: Any, field: str) -> list[str]:
    """Read a list of taints, each as kubectl takes it or as a Node has it."""
    if isinstance(value, list):
        texts = [text_of(each) if _is_of_node(each) else each for each in value]
        if _is_list_of_text(texts):
            return texts
    raise UserError(f"{field}: must be a list of KEY=VALUE:EFFECT without spaces, such as [dedicated=db:NoSchedule]")


def _is_of_node(taint: object) -> bool:
    return isinstance(taint, dict) and {"key"} <= taint.keys() <= {"key", "value", "effect"}


def _is_list_of_text(value: object) -> bool:
    return isinstance(value, list) and all(isinstance(each, str) for each in value)
