"""Refuses a deploy that would take variables from a service only because this computer lacks their values. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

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


def check(pod: PodBuilder, values: Mapping[str, str | None]) -> None:
    """Add a blocking note if an unset variable would remove a value that the service has.

    In `values`, None stands for a variable that is passed through from the shell, and is not set there.
    """
    present = list(present_variables(pod))
    # Leaving a variable unset is a usual way to switch an option off, so only credentials and connections count.
    secrets = [entry["name"] for entry in present if "valueFrom" in entry and entry["name"] in values]
    secrets = [name for name in secrets if is_credential(name) or _CONNECTION.search(name)]
    missing = pod.building.project.missing
    not_passed = [name for name in secrets if values[name] is None]
    emptied = [name for name in secrets if missing and values[name] == ""]
    if lost := [*emptied, *not_passed]:
        unset = ", ".join(sorted({*(missing if emptied else ()), *not_passed}))
        advice = f"Set these variables in the shell or in .env, where an empty value counts too: {unset}"
        pod.note("environment", Blocker(f"the service would lose {several(lost)}. {advice}"))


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
