"""Refuses a deploy that would change a service's credential only because this computer lacks a variable. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from cli.compose.convert.service.config_objects import content_of
from cli.compose.convert.service.pod_builder import PodBuilder
from cli.compose.load import extension
from cli.compose.load.interpolation import Gap, Gaps
from cli.compose.notes import Blocker
from kybern.api.records.backups.volume_transfers import HOOK_CONTAINER, POST_HOOK, PRE_HOOK
from kybern.api.records.compose import hidden_commands
from kybern.document import Document
from kybern.formatting import several

# NAME_FILE is only a path, so it is excluded.
_CREDENTIAL = re.compile(
    r"(PASS|PWD|SECRET|TOKEN|CREDENTIAL|(API|ACCESS|PRIVATE)_?KEY|(KEYS?|SALT|DSN)(?![a-z]))(?!.*_FILE$)", re.I
)
_CONNECTION = re.compile(r"UR[LI]|CONNECTION", re.I)
# For each field with commands, its keys in a container, its `lifecycle` or the pod's annotations, and how the names of
# its hidden variables begin.
_COMMAND_FIELDS = {
    "entrypoint": (("command",), ("ENTRYPOINT",)),
    # After `entrypoint: []`, the words of `command` are the container's `command`.
    "command": (("command", "args"), ("COMMAND", "ENTRYPOINT")),
    "healthcheck": (("readinessProbe",), ("HEALTHCHECK",)),
    "post_start": (("postStart",), ("POST_START",)),
    "pre_stop": (("preStop",), ("PRE_STOP",)),
    extension.KEY: ((PRE_HOOK, POST_HOOK), ("BACKUP", "TASK")),
    "labels": ((), ("TASK",)),
}


class Present(NamedTuple):
    """A service's container as it was last deployed."""

    container: Document
    # The pod's annotations, if their backup hooks are this container's.
    annotations: Mapping[str, str]
    # The objects that hold its variables, by kind and name.
    objects: Mapping[tuple[str, str], Mapping[str, Any]]


def is_credential(name: str) -> bool:
    """Return whether a variable's name suggests that the service is open or broken without its value."""
    return bool(_CREDENTIAL.search(name))


def check_environment(pod: PodBuilder, values: Mapping[str, str | None], gaps: Gaps) -> None:
    """Add a blocking note if unset variables would change the service's own.

    In `values`, None stands for a variable that is passed through from the shell, and is not set there.
    """
    lost = {}
    for name, before in _variables_of(present(pod)).items():
        if name in values:
            value = values[name]
            lost[name] = _causes(
                name, before, value or "", [Gap(name)] if value is None else gaps.get((name, value), ())
            )
    _refuse(pod, "environment", lost)


def check_commands(pod: PodBuilder) -> None:
    """Add a blocking note if unset variables would change a command of the service. Call this once it has them all."""
    gaps = pod.building.project.gaps
    for field in _COMMAND_FIELDS:
        # Most labels hold no command, and those that do may be another service's.
        texts = () if field == "labels" else _texts_in(pod.definition.get(field))
        if used := [*pod.gaps.get(field, ()), *(gap for text in texts for gap in gaps.get((field, text), ()))]:
            last = present(pod)
            before = _commands(field, {**last.container, **last.annotations}, _variables_of(last))
            now = _commands(field, {**pod.container, **pod.annotations}, pod.variables)
            _refuse(pod, field, {f"a part of its {field}": _causes("", before, now, used)})


def check_config(pod: PodBuilder, name: str, content: str, stored: bytes | None) -> None:
    """Add a blocking note if unset variables would change the `content` of a config that the cluster has."""
    gaps = pod.building.project.gaps.get(("configs", content), ())
    if stored:
        _refuse(pod, "configs", {f"a part of {name}": _causes("", stored.decode(errors="replace"), content, gaps)})


def _causes(name: str, before: str | None, now: str, gaps: Iterable[Gap]) -> list[Gap]:
    """Return the gaps that may be why a text changes. `before` is None if its Secret is gone."""
    if before in ("", now):
        return []
    # Leaving a variable unset is a usual way to switch an option off, so only credentials and connections count.
    guarded = (gap for gap in gaps if _is_guarded(name) or _is_guarded(gap.variable))
    return [gap for gap in guarded if not gap.default or (before and not _had_default(before, now, gap.default))]


def _had_default(before: str, now: str, default: str) -> bool:
    """Return whether the earlier text has a default between the same characters, so that it lacked the variable too."""
    places = re.findall(f"(?=(.{re.escape(default)}.))", f"\0{now}\0", re.DOTALL)
    return all(place in f"\0{before}\0" for place in places)


def _is_guarded(name: str) -> bool:
    return is_credential(name) or bool(_CONNECTION.search(name))


def _refuse(pod: PodBuilder, field: str, causes: Mapping[str, list[Gap]]) -> None:
    if lost := [name for name, gaps in causes.items() if gaps]:
        unset = {f"those of {gap.entry}" if gap.entry else gap.variable for name in lost for gap in causes[name]}
        advice = (
            f"Set these variables in the shell or in .env, where an empty value counts too: {', '.join(sorted(unset))}"
        )
        pod.note(field, Blocker(f"the service would lose {several(lost)}. {advice}"))


def _texts_in(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        for each in value.values() if isinstance(value, dict) else value:
            yield from _texts_in(each)


def _commands(field: str, container: Document, variables: Mapping[str, str | None]) -> str:
    """Return the words that a field has given a container, whether they are in its spec or hidden in its variables."""
    keys, names = _COMMAND_FIELDS[field]
    prefixes = tuple(hidden_commands.PREFIX + name for name in names)
    hidden = {f"$({name})": value or "" for name, value in variables.items() if name.startswith(prefixes)}
    parts = {**container, **container.get("lifecycle", {})}
    words = [hidden.pop(word, word) for key in keys for word in _texts_in(parts.get(key))]
    return " ".join((*words, *hidden.values()))


def _variables_of(last: Present) -> dict[str, str | None]:
    """Return the values of a container's variables, with None where a Secret is gone."""
    values: dict[str, str | None] = {}
    for entry in last.container.get("env", ()):
        content: bytes | None = entry.get("value", "").encode()
        if source := entry.get("valueFrom", {}).get("secretKeyRef"):
            content = content_of(last.objects.get(("Secret", source["name"]), {}), source["key"])
        values[entry["name"]] = None if content is None else content.decode(errors="replace")
    return values


def present(pod: PodBuilder) -> Present:
    """Return the container that a service has in the cluster, or else had before `down` or in its parent project.

    It is empty for a new service.
    """
    settings = pod.building.settings
    for documents, objects in (
        (settings.applied.values(), settings.applied),
        (settings.mounted.last_workloads, settings.last_manifests),
        (settings.parents_workloads, settings.parents_objects),
    ):
        for template in (document.get("spec", {}).get("template", {}) for document in documents):
            spec, annotations = template.get("spec", {}), template.get("metadata", {}).get("annotations", {})
            for each in (*spec.get("initContainers", ()), *spec.get("containers", ())):
                if settings.mounted.renamed.get(each["name"], each["name"]) == pod.label:
                    has_hooks = annotations.get(HOOK_CONTAINER) == each["name"]
                    return Present(each, annotations if has_hooks else {}, objects)
    return Present({}, {}, {})
