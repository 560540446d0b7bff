"""Converts a whole project to manifests and notes."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from graphlib import CycleError, TopologicalSorter

from kybern.compose import containers, naming, networks, notes, storage, workloads
from kybern.compose.errors import ComposeError
from kybern.compose.fields import Fields
from kybern.compose.notes import Note, Notes
from kybern.compose.pods import Building, Pod, Settings
from kybern.compose.project import Project, meant
from kybern.compose.text import Document

HEALTHY, COMPLETED, STARTED = "service_healthy", "service_completed_successfully", "service_started"


@dataclass(frozen=True)
class Workload:
    """A service's workload and its dependencies (manifest names and conditions)."""

    document: Document
    after: Mapping[str, str]


@dataclass(frozen=True)
class Converted:
    """A project as manifests. `workloads` are in start order."""

    project: str
    namespace: str
    shared: Sequence[Document]
    workloads: Sequence[Workload]
    notes: Sequence[Note]

    def manifests(self) -> list[Document]:
        """All manifests, in the order to apply them."""
        return [*self.shared, *(w.document for w in self.workloads)]


def convert(project: Project, settings: Settings | None = None, namespace: str = "") -> Converted:
    """Convert a project, targeting a namespace named after it or an existing one.

    Raises:
        ComposeError: naming the field that breaks a rule.
    """
    labels = naming.labels_of(project.services, "the services")
    where = namespace or project.name
    building = Building(project, where, settings or Settings(), Notes(), labels)
    _say_of_all(building)
    conditions = {name: _dependencies(building, name) for name in project.services}
    awaited = {other: condition for found in conditions.values() for other, condition in found.items()}
    ended = {other for found in conditions.values() for other, c in found.items() if c == COMPLETED}
    pods: dict[str, Pod] = {}
    for name, document in project.services.items():
        pod = Pod(building, name, Fields(document, f"services.{name}"), awaited=name in awaited)
        if _has_image(pod):
            pods[name] = pod
    used = {name: _read(pod) for name, pod in pods.items()}
    shared = [*networks.services(used, pods), *networks.policies(used, pods)]
    found: dict[str, Workload] = {}
    for name in _ordered(conditions):
        if name in pods:
            after = {labels[other]: c for other, c in conditions[name].items() if other in pods}
            document = workloads.made(pods[name], awaited_end=name in ended)
            building.notes.leftovers(name, pods[name].fields, notes.SERVICE)
            found[name] = Workload(document, after)
    shared = [*building.objects.values(), *shared]
    for document in (*shared, *(w.document for w in found.values())):
        _own(document, project.name, where)
    begin = [] if namespace else [_namespace(project.name)]
    return Converted(project.name, where, [*begin, *shared], list(found.values()), building.notes.said)


def _say_of_all(building: Building) -> None:
    """Add project-wide notes."""
    project = building.project
    for name, profiles in project.inactive.items():
        building.notes.add(name, "profiles", f"left out: it runs with --profile {' or --profile '.join(profiles)}")
    for variable in project.missing:
        building.notes.add("", f"${{{variable}}}", "the variable is not set, so it is empty")
    if project.models:
        building.notes.add("", "models", "run the model as a service, and name its address in `environment:`")
    for name, definition in project.networks.items():
        external = isinstance(definition, dict) and definition.get("external")
        if external:
            text = "it is external: services of other projects are at SERVICE.PROJECT"
            building.notes.add("", f"networks.{name}", text)


def _dependencies(building: Building, name: str) -> dict[str, str]:
    """A service's dependencies and their conditions."""
    result: dict[str, str] = {}
    services = building.project.services
    fields = Fields({"depends_on": services[name].get("depends_on")}, f"services.{name}")
    for other, entry in fields.named("depends_on").items():
        condition = entry.text("condition") or STARTED
        if condition not in (STARTED, HEALTHY, COMPLETED):
            raise ComposeError(f"{entry.path}.condition must be {STARTED}, {HEALTHY} or {COMPLETED}, not {condition!r}")
        required = "required" not in entry or entry.flag("required")
        if other in services:
            result[other] = condition
        elif other in building.project.inactive:
            building.notes.add(name, "depends_on", f"{other} is left out, so it is not waited for")
        elif required:
            raise ComposeError(f"services.{name}.depends_on: there is no service {other}{meant(other, services)}")
    return result


def _ordered(conditions: Mapping[str, Mapping[str, str]]) -> Iterable[str]:
    try:
        return list(TopologicalSorter(conditions).static_order())
    except CycleError as error:
        raise ComposeError(f"services wait for each other: {' -> '.join(error.args[1])}") from None


def _has_image(pod: Pod) -> bool:
    """Whether there is something to run."""
    image, build = pod.fields.text("image"), pod.fields.take("build")
    if not image:
        if build is None:
            raise ComposeError(f"{pod.fields.path} has neither `image:` nor `build:`")
        text = "left out: nothing is built here. Build the image, push it to a registry, and name it with `image:`"
        pod.note("build", text)
        return False
    if build is not None:
        pod.note("build", f"nothing is built here: nodes must have {image}, or find it in a registry")
    pod.container |= {"name": pod.label, "image": image.strip()}
    return True


def _read(pod: Pod) -> networks.Network:
    """Read all fields that affect the pod."""
    pod.fields.take("depends_on")
    containers.read(pod)
    containers.surroundings(pod)
    storage.read(pod)
    return networks.read(pod)


def _own(document: Document, project: str, namespace: str) -> None:
    """Set an object's project labels and namespace."""
    metadata = document["metadata"]
    metadata["namespace"] = namespace
    metadata["labels"] = {naming.PROJECT: project, **metadata.get("labels", {})}


def _namespace(name: str) -> Document:
    return {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": {naming.PROJECT: name}}}
