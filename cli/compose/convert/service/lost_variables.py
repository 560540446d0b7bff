"""Refuses a deploy that would take variables from a service only because this computer lacks their values. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping

from cli.compose.convert.service.config_objects import content_of
from cli.compose.convert.service.pod_builder import PodBuilder
from cli.compose.notes import Blocker
from kybern.document import Document
from kybern.formatting import several

# NAME_FILE is only a path, so it is excluded.
_CREDENTIAL = re.compile(
    r"(PASS|PWD|SECRET|TOKEN|CREDENTIAL|(API|ACCESS|PRIVATE)_?KEY|(KEYS?|SALT|DSN)(?![a-z]))(?!.*_FILE$)", re.I
)
_CONNECTION = re.compile(r"UR[LI]|CONNECTION", re.I)


def is_credential(name: str) -> bool:
    """Return whether a variable's name suggests that the service is open or broken without its value."""
    return bool(_CREDENTIAL.search(name))


def check(pod: PodBuilder, values: Mapping[str, str | None], incomplete: Collection[str]) -> None:
    """Add a blocking note if an unset variable would remove a value that the service has, or a part of it.

    In `values`, None stands for a variable that is passed through from the shell, and is not set there. `incomplete`
    has the entries of the service's own files that use an unset variable.
    """
    # Leaving a variable unset is a usual way to switch an option off, so only credentials and connections count.
    secrets = {
        name: entry["valueFrom"]
        for entry in present_variables(pod)
        if "valueFrom" in entry and (name := entry["name"]) in values
        if is_credential(name) or _CONNECTION.search(name)
    }
    project = pod.building.project
    missing = [*project.missing, *(f"those of {entry}" for entry in (*project.incomplete, *incomplete))]
    not_passed = [name for name in secrets if values[name] is None]
    cut = [name for name in secrets if missing and _is_cut(values[name], _stored_value(pod, secrets[name]))]
    if lost := [*cut, *not_passed]:
        unset = ", ".join(sorted({*(missing if cut else ()), *not_passed}))
        advice = f"Set these variables in the shell or in .env, where an empty value counts too: {unset}"
        pod.note("environment", Blocker(f"the service would lose {several(lost)}. {advice}"))


def _is_cut(value: str | None, stored: str) -> bool:
    """Return whether a value is empty, or is the stored one with parts left out, as a URL without its password is."""
    if not value:
        return value == ""
    remaining = iter(stored)
    return value != stored and all(character in remaining for character in value)


def _stored_value(pod: PodBuilder, source: Document) -> str:
    """Return the value that an `env` entry has in the cluster; empty if its Secret is gone."""
    reference = source.get("secretKeyRef", {})
    secret = pod.building.settings.applied.get(("Secret", reference.get("name")), {})
    return (content_of(secret, reference.get("key", "")) or b"").decode(errors="replace")


def present_variables(pod: PodBuilder) -> Iterator[Document]:
    """Yield the `env` entries that a service has in the cluster, or else had before `down` or in its parent project."""
    settings = pod.building.settings
    for documents in (settings.applied.values(), settings.mounted.last_workloads, settings.parents_workloads):
        specs = (document.get("spec", {}).get("template", {}).get("spec", {}) for document in documents)
        containers = (each for spec in specs for each in (*spec.get("initContainers", ()), *spec.get("containers", ())))
        if own := [
            each for each in containers if settings.mounted.renamed.get(each["name"], each["name"]) == pod.label
        ]:
            yield from own[0].get("env", ())
            return
