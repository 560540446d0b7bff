"""Keeps a rollback from emptying a secret variable that was merely unset when the earlier release was deployed. Pure.

Suppose that `ADMIN_PASSWORD` was unset in the user's shell, and the next release sets it. A rollback of that release
must keep the password, or it would open the application again.

A variable that the earlier file did not name at all is part of the newer release, and the rollback removes it.
"""

from __future__ import annotations

import copy
from collections.abc import Iterator, Mapping

from cli.compose.cluster.objects import WORKLOADS, ObjectName, containers_of, name_of
from cli.compose.cluster.revisions import Revision
from cli.compose.notes import Note, Weight
from cli.compose.ownership import Document


def add_to(revision: Revision, present: Mapping[ObjectName, Document]) -> tuple[Revision, list[Note]]:
    """Return the revision with the `present` values of the secret variables that were unset, and a note for each."""
    revision, notes = copy.deepcopy(revision), []
    shared = {name_of(each): each for each in revision.shared}
    for workload in revision.workloads:
        for container in containers_of(workload.document):
            service = container["name"]
            lacked = workload.unset_variables.get(service, ())
            for entry, secret in _secret_variables(service, present) if lacked else ():
                name, key = entry["name"], entry["valueFrom"]["secretKeyRef"]["key"]
                if name in lacked and key in secret.get("data", ()):
                    container["env"] = [*(each for each in container.get("env", ()) if each["name"] != name), entry]
                    if name_of(secret) not in shared:
                        metadata = {part: secret["metadata"][part] for part in ("name", "labels")}
                        shared[name_of(secret)] = {"apiVersion": "v1", "kind": "Secret", "metadata": metadata}
                        revision.shared.append(shared[name_of(secret)])
                    shared[name_of(secret)].setdefault("data", {})[key] = secret["data"][key]
                    text = f"it keeps {name}, which had no value in the earlier apply"
                    notes.append(Note(service, "environment", text, Weight.DATA))
    return revision, notes


def _secret_variables(service: str, present: Mapping[ObjectName, Document]) -> Iterator[tuple[Document, Document]]:
    """Yield each entry of a service's `env` that comes from a Secret, with that Secret."""
    workloads = (each for (kind, _), each in present.items() if kind in WORKLOADS)
    for container in (each for workload in workloads for each in containers_of(workload) if each["name"] == service):
        for entry in container.get("env", ()):
            name = ("Secret", entry.get("valueFrom", {}).get("secretKeyRef", {}).get("name", ""))
            if name in present:
                yield entry, present[name]
