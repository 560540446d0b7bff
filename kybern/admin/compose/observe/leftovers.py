"""Sorts the objects that a project has, and that its file no longer asks for. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field

from kybern.admin.compose.cluster.objects import (
    CLAIM,
    ObjectName,
    containers_of,
    name_of,
    references,
    selected_by,
    service_of,
)
from kybern.admin.compose.cluster.state import State
from kybern.admin.compose.convert.conversion import ConvertedProject
from kybern.admin.compose.convert.https.ingresses import secrets_of
from kybern.admin.compose.mounted import locations_of
from kybern.admin.compose.ownership import Document, role_of


@dataclass
class Removals:
    """Those objects, by what becomes of them."""

    # Objects that would run a present service twice, or keep its ports open. They are always removed.
    outdated: list[ObjectName] = field(default_factory=list)
    # Other objects that are no longer in the file.
    orphans: list[ObjectName] = field(default_factory=list)
    # Legacy (0.2.0): its copies of files lack the label of a copy, and old pods may still need them.
    unlabelled: list[ObjectName] = field(default_factory=list)


def removals(converted: ConvertedProject, state: State, renamed: Collection[str] = ()) -> Removals:
    """Sort the objects that the file no longer asks for. `renamed` has the old names of its services. Pure."""
    workloads = [workload.document for workload in converted.workloads]
    desired = {*map(name_of, converted.manifests()), *converted.external, *references(workloads)}
    services = {service for workload in workloads for service in locations_of(workload)}
    copies = set(mounted_at_binds(converted, state.workloads).values())
    replaced = [workload for workload in state.workloads if workload["metadata"]["name"] in renamed]
    others = [workload for workload in state.workloads if workload not in replaced]
    of_replaced = set(references(replaced)) - set(references(others))
    ingresses = (document for (kind, _), document in state.owned.items() if kind == "Ingress")
    of_routes = {("Secret", name) for each in ingresses for name in secrets_of(each) if name.startswith("https-")}
    result = Removals()
    for name, document in state.owned.items():
        if name in desired or name[0] == CLAIM or role_of(document):
            continue
        if name in copies:
            result.unlabelled.append(name)
        elif (
            service_of(document) in services
            or name[0] == "Ingress"
            or name in of_routes
            or name in of_replaced
            or service_of(document) in renamed
            or (name[0] == "Service" and name[1] in renamed)
        ):
            result.outdated.append(name)
        else:
            result.orphans.append(name)
    return result


def mounted_at_binds(converted: ConvertedProject, workloads: Iterable[Document]) -> dict[tuple[str, str], ObjectName]:
    """By service and mount path, the objects that workloads have in the place of a file or folder of the host."""
    binds = {workload.document["metadata"]["name"]: workload.binds for workload in converted.workloads}
    objects = {}
    for workload in workloads:
        volumes = {volume["name"]: volume for volume in workload["spec"]["template"]["spec"].get("volumes", ())}
        for container in containers_of(workload):
            for mount in container.get("volumeMounts", ()):
                name = next(references(volumes.get(mount["name"])), None)
                if name is not None and mount["mountPath"] in binds.get(workload["metadata"]["name"], ()):
                    objects[container["name"], mount["mountPath"]] = name
    return objects


def of_removed_services(unwanted: Sequence[ObjectName], converted: ConvertedProject, state: State) -> list[ObjectName]:
    """Those that Compose calls orphans: none of a service whose profile is inactive, or that only `run` has run."""
    absent = converted.services - {c["name"] for each in converted.workloads for c in containers_of(each.document)}

    def is_kept(name: ObjectName) -> bool:
        document = state.owned[name]
        return (service_of(document) or selected_by(document)) in absent

    orphans = [name for name in unwanted if not is_kept(name)]
    # Variables and files do not name their service, so they count only if no absent service can need them.
    used = set(references([state.owned[name] for name in orphans]))
    used -= set(references([state.owned[name] for name in unwanted if name not in orphans]))
    return [name for name in orphans if name[0] not in ("ConfigMap", "Secret") or name in used or not absent]
