"""Classifies the objects that a project has in the cluster, and that its Compose file no longer asks for. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field

from cli.compose import naming
from cli.compose.cluster.objects import (
    CLAIM,
    ObjectName,
    containers_of,
    name_of,
    references,
    selected_by,
    service_of,
    services_of,
)
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.https.ingresses import secrets_of
from cli.compose.mounted import locations_of
from cli.compose.ownership import Document, role_of


@dataclass
class Removals:
    """The objects that the Compose file no longer asks for, grouped by how a deploy treats them."""

    # Objects that would run a present service twice, or keep its ports open. They are always removed.
    outdated: list[ObjectName] = field(default_factory=list)
    # The other objects. `up` removes them only with --remove-orphans.
    orphans: list[ObjectName] = field(default_factory=list)
    # Stored (0.2.0): the objects with its copies of mounted files lack the label `ROLE`. Old pods may still need them.
    unlabelled: list[ObjectName] = field(default_factory=list)


def removals(converted: ConvertedProject, state: State, renamed: Collection[str] = ()) -> Removals:
    """Classify the objects that the file no longer asks for. `renamed` has the old names of its services. Pure."""
    workloads = [workload.document for workload in converted.workloads]
    desired = {*map(name_of, converted.manifests()), *converted.external, *references(workloads)}
    services = {service for workload in workloads for service in locations_of(workload)}
    copies = set(mounted_at_binds(converted, state.workloads).values())
    replaced = [workload for workload in state.workloads if workload["metadata"]["name"] in renamed]
    others = [workload for workload in state.workloads if workload not in replaced]
    # The objects that only the old workloads of renamed services use.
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
            # A config that has moved into a Secret must not stay readable.
            or (name[0] == "ConfigMap" and ("Secret", name[1] + naming.CONFIG_SUFFIX) in desired)
        ):
            result.outdated.append(name)
        else:
            result.orphans.append(name)
    return result


def mounted_objects(workloads: Iterable[Document]) -> dict[tuple[str, str], ObjectName]:
    """Return by service and mount path the ConfigMap, Secret or claim that is mounted there."""
    objects = {}
    for workload in workloads:
        volumes = {volume["name"]: volume for volume in workload["spec"]["template"]["spec"].get("volumes", ())}
        for container in containers_of(workload):
            for mount in container.get("volumeMounts", ()):
                if (name := next(references(volumes.get(mount["name"])), None)) is not None:
                    objects[container["name"], mount["mountPath"]] = name
    return objects


def mounted_at_binds(converted: ConvertedProject, workloads: Iterable[Document]) -> dict[tuple[str, str], ObjectName]:
    """Return those of the `mounted_objects` that replace a bind mount."""
    binds = {service: each.binds for each in converted.workloads for service in services_of(each.document)}
    return {mount: name for mount, name in mounted_objects(workloads).items() if mount[1] in binds.get(mount[0], ())}


def of_removed_services(unwanted: Sequence[ObjectName], converted: ConvertedProject, state: State) -> list[ObjectName]:
    """Return those `unwanted` objects that Docker Compose would call orphans.

    The objects of a service that is still in the file are none, even if its profile is inactive or only `run` has run
    it.
    """
    absent = converted.services - {c["name"] for each in converted.workloads for c in containers_of(each.document)}

    def is_kept(name: ObjectName) -> bool:
        document = state.owned[name]
        return (service_of(document) or selected_by(document)) in absent

    orphans = [name for name in unwanted if not is_kept(name)]
    # A ConfigMap or Secret does not name its service. While some services are inactive, it may be one of theirs, so it
    # is an orphan only if orphans alone are seen to use it.
    used = set(references([state.owned[name] for name in orphans]))
    used -= set(references([state.owned[name] for name in unwanted if name not in orphans]))
    return [name for name in orphans if name[0] not in ("ConfigMap", "Secret") or name in used or not absent]
