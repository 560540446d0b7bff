"""Tells the objects of services that have left the file from those of services that are only not started. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from kybern.admin.compose import naming
from kybern.admin.compose.cluster.objects import ObjectName, containers_of, references, service_of
from kybern.admin.compose.cluster.state import State
from kybern.admin.compose.converting import ConvertedProject


def of_removed_services(unwanted: Sequence[ObjectName], converted: ConvertedProject, state: State) -> list[ObjectName]:
    """Those that Compose calls orphans: none of a service whose profile is inactive, or that only `run` has run."""
    absent = converted.services - {c["name"] for each in converted.workloads for c in containers_of(each.document)}

    def is_kept(name: ObjectName) -> bool:
        document = state.owned[name]
        selected = document["spec"].get("selector", {}).get(naming.SERVICE) if name[0] == "Service" else None
        return (service_of(document) or selected) in absent

    orphans = [name for name in unwanted if not is_kept(name)]
    # Variables and files do not name their service, so they count only if no absent service can need them.
    used = set(references([state.owned[name] for name in orphans]))
    used -= set(references([state.owned[name] for name in unwanted if name not in orphans]))
    return [name for name in orphans if name[0] not in ("ConfigMap", "Secret") or name in used or not absent]
