"""Converts a whole project to manifests and notes.

A *note* tells the user how the result differs from the Compose file, and a blocking note refuses the deploy. `convert`
asks no cluster: what earlier deploys have decided comes in through `ConvertOptions`. It takes these steps:

1. Turn the host names of `x-kybern.https`, `--https` and proxy labels into Ingresses (`https/`).
2. Read each service's fields into a `PodBuilder`: its image, container, volumes and networks (`service/`).
3. Decide what each bind mount becomes, which depends on all services that mount its path (`storage/`).
4. Move each service with `network_mode: service:NAME`, called a *guest*, into the pod of its *host* NAME.
5. Build the Services and NetworkPolicies, and then the workloads, in the order of `depends_on`.
6. Give existing claims their present sizes, and keep the claims that services share on one node.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from graphlib import CycleError, TopologicalSorter

from cli.compose import naming, notes
from cli.compose.convert import staging
from cli.compose.convert.converted import COMPLETED, HEALTHY, STARTED, ConvertedProject, Workload
from cli.compose.convert.https import sites
from cli.compose.convert.https.ingresses import routes_in
from cli.compose.convert.https.site_files import SiteFiles
from cli.compose.convert.service import (
    addresses,
    backup_hooks,
    behind_ingress,
    build,
    container,
    lost_variables,
    networks,
    ofelia,
    shared_network,
    tasks,
    variables,
    workload,
)
from cli.compose.convert.service.build import Build
from cli.compose.convert.service.pod_builder import ConvertOptions, PodBuilder, ProjectBuilder
from cli.compose.convert.service.tasks import Task
from cli.compose.convert.storage import binds, claim_names, claims, colocation, volumes
from cli.compose.convert.storage.model import Storage
from cli.compose.errors import ComposeError
from cli.compose.load import definitions
from cli.compose.load.fields import Fields
from cli.compose.load.interpolation import describe_incomplete, incomplete_entries
from cli.compose.load.project import Project, did_you_mean
from cli.compose.notes import Notes
from kybern.document import Document


def convert(project: Project, settings: ConvertOptions | None = None, namespace: str = "") -> ConvertedProject:
    """Convert a project for an existing `namespace`, or without one for a new namespace with the project's name.

    Raises:
        ComposeError: naming the field that breaks a rule.
    """
    labels = naming.labels_of(project.services, "the services")
    naming.labels_of(project.networks, "the networks")
    where = namespace or project.name
    settings, collected = settings or ConvertOptions(), Notes()
    files = SiteFiles(project, settings, collected)
    project, routes = sites.plan(project, where, settings, files)
    if settings.mounted.record.original:
        project = staging.isolate_copy(project, where, collected)
    named = claim_names.of_volumes(project, settings.mounted)
    building = ProjectBuilder(project, where, settings, collected, labels, claims=named)
    for document in routes:
        building.add_object(document)
    _add_project_notes(building)
    conditions = {name: _dependencies(building, name) for name in project.services}
    awaited = {
        dependency: condition for workloads in conditions.values() for dependency, condition in workloads.items()
    }
    must_complete = {
        dependency for workloads in conditions.values() for dependency, c in workloads.items() if c == COMPLETED
    }
    schedule = ofelia.read(building)
    pods: dict[str, PodBuilder] = {}
    for name, document in project.services.items():
        if document.get("provider"):
            building.notes.add(name, "provider", f"left out: {notes.SERVICE['provider']}")
        elif name not in schedule.schedulers:
            pods[name] = PodBuilder(building, name, Fields(document, f"services.{name}"), awaited=name in awaited)
    builds = {name: each for name, pod in pods.items() if (each := build.read(pod)) is not None}
    hosts = shared_network.take_hosts(pods)
    storage = Storage()
    service_networks = {name: _read(pod, storage) for name, pod in pods.items()}
    record = binds.mount_all(building, storage)
    has_dnsrr = any((pod.definition.get("deploy") or {}).get("endpoint_mode") == "dnsrr" for pod in pods.values())
    for pod in pods.values():
        backup_hooks.read(pod)
        addresses.note_reliance(pod, has_dnsrr=has_dnsrr)
    scheduled = _tasks(pods, hosts, schedule)
    order = _start_order(conditions)
    for name, pod in pods.items():
        lost_variables.check_commands(pod)
        variables.store(pod)
        _note_dependencies(pods, name, conditions[name])
    conditions = shared_network.join(pods, hosts, conditions)
    refused = [name for name, pod in pods.items() if pod.refused]
    left_out = frozenset(labels.keys() - pods.keys()).union(refused)
    for name in {*refused, *hosts}:
        del pods[name], service_networks[name]
    shared = [*networks.services(service_networks, pods), *networks.policies(service_networks, pods)]
    workloads: dict[str, Workload] = {}
    backends = routes_in(routes)
    for name in _start_order(conditions):
        if name in pods:
            after = {labels[dependency]: c for dependency, c in conditions[name].items() if dependency in pods}
            ports = {route.port for route in backends if route.service == labels[name]}
            behind_ingress.prepare(pods[name], ports)
            is_own_site = bool(ports) and name in builds
            document = workload.build_workload(pods[name], awaited_end=name in must_complete, is_own_site=is_own_site)
            building.notes.leftovers(name, pods[name].fields, notes.SERVICE)
            tasks.check(pods[name], document, scheduled[name])
            workloads[name] = Workload(document, after, pods[name].binds, scheduled[name])
    claims.keep_sizes(building, storage)
    colocation.place_together(building, [each.document for each in workloads.values()])
    shared = [*building.objects.values(), *shared]
    for document in (*shared, *(w.document for w in workloads.values())):
        _set_ownership(document, project.name, where)
    new_namespace = [] if namespace else [_namespace(project.name)]
    inactive = frozenset(map(naming.label, project.inactive))
    return ConvertedProject(
        project.name,
        where,
        [*new_namespace, *shared],
        list(workloads.values()),
        building.notes.entries,
        refused,
        frozenset((*volumes.external_objects(project, named), *networks.external(project))),
        _ordered(builds, order),
        left_out,
        record,
        storage.origins,
        storage.folders,
        services=inactive.union(labels.values()),
        inactive=inactive,
        volumes=named,
        names=building.volumes,
        spellings={claim: claim_names.spellings(project, key) for key, claim in named.items()},
        shared_volumes=frozenset(claim for key, claim in named.items() if claim_names.is_named(project, key)),
        renamed=claim_names.renamed(project, building.volumes),
        on_every_node=storage.on_every_node,
        rehashed=frozenset(files.rehashed),
        restarts_with=_by_service(project, definitions.restarts_with),
        recreated_with=_by_service(project, definitions.lenders),
    )


def _by_service(project: Project, named_by: Callable[[Project, str], Sequence[str]]) -> dict[str, frozenset[str]]:
    return {naming.label(name): frozenset(map(naming.label, named_by(project, name))) for name in project.services}


def _tasks(
    pods: Mapping[str, PodBuilder], hosts: Mapping[str, str], schedule: ofelia.Schedule
) -> dict[str, list[Task]]:
    """Return each service's scheduled tasks, from `x-kybern.schedule` and from Ofelia's labels."""
    scheduled, names = {}, []
    for name, pod in pods.items():
        scheduled[name] = [*tasks.read(pod.building.project, name), *schedule.tasks.get(name, ())]
        if original := pod.building.settings.mounted.record.original:
            scheduled[name] = staging.without_tasks_of(original, name, scheduled[name], pod.building.notes)
        pod.variables |= {key: text for task in scheduled[name] for key, text in tasks.hidden_values(task).items()}
        pod.gaps["labels"] = [gap for task in scheduled[name] for gap in task.gaps]
        names += [tasks.name_of(pod.label, task) for task in scheduled[name]]
        if scheduled[name] and name in hosts:
            raise ComposeError(f"{name} has the network of {hosts[name]}, which a scheduled task of it cannot join")
        if name in schedule.labelled:
            pods[hosts.get(name, name)].workload_annotations[ofelia.CONVERTED] = "true"
    if repeated := sorted(name for name in names if names.count(name) > 1):
        raise ComposeError(f"two scheduled tasks would both be called {repeated[0]}", "rename one of them")
    return scheduled


def _add_project_notes(building: ProjectBuilder) -> None:
    """Add project-wide notes."""
    project = building.project
    for name, profiles in project.inactive.items():
        text = notes.Remark(f"left out: it runs with --profile {' or --profile '.join(profiles)}")
        building.notes.add(name, "profiles", text)
    for variable in project.missing:
        building.notes.add("", f"${{{variable}}}", "the variable is not set, so it is empty")
    for entry in incomplete_entries(project.gaps):
        building.notes.add("", "variables", describe_incomplete(entry))
    if project.models:
        building.notes.add("", "models", "run the model as a service, and name its address in `environment:`")
    networks.note_definitions(building)


def _note_dependencies(pods: Mapping[str, PodBuilder], name: str, conditions: Mapping[str, str]) -> None:
    for dependency, condition in conditions.items():
        if dependency not in pods or pods[dependency].refused:
            pods[name].note("depends_on", f"{dependency} is left out, so it is not waited for")
        elif condition == HEALTHY and container.lacks_health_check(pods[dependency]):
            text = f"{dependency} counts as healthy once it runs: it has no health check; add `healthcheck:`"
            pods[name].note("depends_on", text)


def _dependencies(building: ProjectBuilder, name: str) -> dict[str, str]:
    """Return a service's dependencies with their conditions, including those implied by `links` and the like."""
    result: dict[str, str] = {}
    services = building.project.services
    fields = Fields({"depends_on": services[name].get("depends_on")}, f"services.{name}")
    linked = [*definitions.linked(building.project, name), *definitions.lenders(building.project, name)]
    result |= {dependency: STARTED for dependency in linked if dependency in services and dependency != name}
    for dependency, entry in fields.named("depends_on").items():
        condition = entry.text("condition") or STARTED
        if condition not in (STARTED, HEALTHY, COMPLETED):
            raise ComposeError(f"{entry.path}.condition must be {STARTED}, {HEALTHY} or {COMPLETED}, not {condition!r}")
        required = "required" not in entry or entry.flag("required")
        if not required and condition != STARTED and dependency in services:
            text = f"apply waits for {dependency} all the same, and stops if it fails"
            building.notes.add(name, "depends_on.required", notes.Remark(text))
        building.notes.leftovers(name, entry, {"required": "", "restart": ""}, "depends_on.")
        if dependency in services:
            result[dependency] = condition
        elif dependency in building.project.inactive:
            building.notes.add(name, "depends_on", f"{dependency} is left out, so it is not waited for")
        elif required:
            raise ComposeError(
                f"services.{name}.depends_on: there is no service {dependency}{did_you_mean(dependency, services)}"
            )
    return result


def _start_order(conditions: Mapping[str, Mapping[str, str]]) -> list[str]:
    try:
        return list(TopologicalSorter(conditions).static_order())
    except CycleError as error:
        raise ComposeError(f"services wait for each other: {' -> '.join(error.args[1])}") from None


def _ordered(builds: Mapping[str, Build], order: Sequence[str]) -> list[Build]:
    """Return the builds in the services' start order, with each one after the builds whose images it needs."""
    result: dict[str, Build] = {}
    try:
        TopologicalSorter({name: each.after for name, each in builds.items()}).prepare()
    except CycleError as error:
        raise ComposeError(f"builds need each other: {' -> '.join(error.args[1])}") from None

    def add(name: str) -> None:
        if name in builds and name not in result:
            for needed in builds[name].after:
                add(needed)
            result[name] = builds[name]

    for name in order:
        add(name)
    return list(result.values())


def _read(pod: PodBuilder, storage: Storage) -> networks.Network:
    """Read all fields that affect the pod."""
    pod.fields.take("depends_on")
    container.read(pod)
    networks.take_host_gateways(pod)
    container.read_pod_settings(pod)
    volumes.read(pod, storage)
    return networks.read(pod)


def _set_ownership(document: Document, project: str, namespace: str) -> None:
    """Set an object's project labels and namespace."""
    metadata = document["metadata"]
    metadata["namespace"] = namespace
    metadata["labels"] = {naming.PROJECT: project, **metadata.get("labels", {})}


def _namespace(name: str) -> Document:
    return {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": {naming.PROJECT: name}}}
