"""Limits a deploy to the services that its command names. Pure.

A command changes only what it names. The file that `run` or `up SERVICE` reads may differ from the cluster in any other
service too, if only because a variable is set for this one command. So each other service keeps its pods, its Secrets,
its ports, its routes and its scheduled tasks as the cluster has them. Otherwise `DATABASE_URL=... compose run web`
would give the scratch database to production's next pod.

`verbs/preparation.py` builds the command's `Scope` with `choose_services` and `fit_scope`. `Draft.result` then passes
the converted project through `limit_to` (for the workloads), `spare_untouched` (for the other objects of the services
that stay), `keep_maintenance` and `withhold_ways_in`. An object is kept by replacing its new manifest with the one that
was last applied. A *route* is an Ingress.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Any

import msgspec

from cli.compose import naming
from cli.compose.cluster.objects import (
    POLICY,
    WORKLOADS,
    ObjectName,
    containers_of,
    format_name,
    name_of,
    references,
    selected_by,
    service_of,
    services_of,
    with_references,
)
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.https.ingresses import backend_of, place_of, secrets_of, with_maintenance_of
from cli.compose.draft.kept_workloads import keep_workloads, last_applied
from cli.compose.load.project import Project, did_you_mean
from cli.compose.notes import Note, Weight
from cli.compose.ownership import COPY, ROLE, Document
from cli.shared.writers import is_stopped
from kybern.api.records.compose import isolation
from kybern.api.records.ingress.ingress_annotations import in_maintenance
from kybern.claims.users import has_ended
from kybern.errors import UserError
from kybern.formatting import several

_CONTENT_KINDS = ("ConfigMap", "Secret")


@dataclass(frozen=True)
class Scope:
    """The services that a command applies, and those that it must leave alone, by their DNS labels."""

    # The services to apply, or None for all.
    chosen: frozenset[str] | None = None
    # The objects of `idle` services are applied, but not their workloads, as for `run`. `recreated` services get new
    # pods even if they are unchanged, and with `keeps_pods` (--no-recreate) no existing service does.
    idle: frozenset[str] = frozenset()
    recreated: frozenset[str] = frozenset()
    keeps_pods: bool = False
    # The dependencies of a `run` that are running already. They are not chosen, and the command only waits for them.
    awaited: frozenset[str] = frozenset()
    # The services that have a workload in the cluster, which the command neither applies nor removes.
    untouched: frozenset[str] = frozenset()
    # Whether the idle services get their sites and published ports.
    publishes_idle: bool = False

    def covers(self, workload: Document) -> bool:
        """Return whether a workload has a chosen service, so that the objects which it needs are applied."""
        return self.chosen is None or not self.chosen.isdisjoint(services_of(workload))

    def covered(self, converted: ConvertedProject) -> list[Document]:
        """Return the manifests of the workloads that have a chosen service."""
        return [each.document for each in converted.workloads if self.covers(each.document)]

    def starts(self, workload: Document) -> bool:
        """Return whether a workload itself is applied: it has a chosen service, and no idle one."""
        return self.covers(workload) and self.idle.isdisjoint(services_of(workload))


def choose_services(
    project: Project, converted: ConvertedProject, named: Collection[str], *, with_dependencies: bool
) -> frozenset[str]:
    """Return the DNS labels of the `named` services and of those applied with them. Without names, return all.

    Raises:
        UserError: when the project lacks one of them.
    """
    for name in named:
        if name not in project.services:
            raise UserError(f"nothing was changed: there is no service {name}{did_you_mean(name, project.services)}")
    chosen = set(map(naming.label, named or project.services))
    # Workloads are sorted with dependencies first, so one backward pass also finds the indirect dependencies.
    for workload in reversed(converted.workloads):
        if chosen & (services := services_of(workload.document)):
            chosen |= {*services, *(workload.after if with_dependencies else ())}
    return frozenset(chosen)


def fit_scope(scope: Scope, state: State, leaving: Collection[str]) -> Scope:
    """Return the scope with `awaited` and `untouched` filled in from the cluster's workloads.

    The `leaving` services are about to lose their routes or their workloads, so they do not count as untouched.
    """
    awaited, untouched = set[str](), set[str]()
    for workload in state.workloads:
        services = services_of(workload)
        is_running = not is_stopped(workload) and not has_ended(workload)
        if scope.idle and scope.starts(workload) and is_running:
            awaited |= services
        if services & awaited or not (scope.starts(workload) or services.intersection(leaving)):
            untouched |= services
    chosen = None if scope.chosen is None else scope.chosen - awaited
    return replace(scope, chosen=chosen, awaited=frozenset(awaited), untouched=frozenset(untouched))


def limit_to(converted: ConvertedProject, state: State, chosen: Collection[str]) -> ConvertedProject:
    """Return the project in which all but the `chosen` services are as the cluster has them, or are absent."""
    others = [each.document for each in converted.workloads if services_of(each.document).isdisjoint(chosen)]
    if not others:
        return converted
    running = {service: workload for workload in state.workloads for service in services_of(workload)}
    kept: dict[ObjectName, Document | None] = {}
    for document in others:
        present = running.get(document["metadata"]["name"])
        kept[name_of(document)] = last_applied(state, present) if present is not None else None
    left = {service for document in others for service in services_of(document)}
    result = _keep_services_and_tasks(keep_workloads(converted, state, kept), state, left)
    images = {
        container["image"].partition("@")[0]
        for each in result.workloads
        for container in containers_of(each.document)
        if container["name"] in chosen
    }
    needed = {build.service for build in converted.builds if build.image in images}
    for build in reversed(converted.builds):
        needed.update(build.after if build.service in needed else ())
    # A single route that cannot be converted leaves the project without any routes. Its blocking note is kept even if
    # its service is not chosen, or the deploy would delete all sites.
    ends_sites = any(map(_is_route, state.owned.values())) and not any(map(_is_route, converted.shared))

    def is_shown(note: Note) -> bool:
        is_about_another_service = bool(note.service) and naming.label(note.service) in left
        return not is_about_another_service or (ends_sites and note.weight is Weight.BLOCKS)

    builds = [build for build in converted.builds if build.service in needed]
    return replace(result, builds=builds, notes=list(filter(is_shown, converted.notes)))


def spare_untouched(converted: ConvertedProject, state: State, scope: Scope) -> ConvertedProject:
    """Return the result of `limit_to` without any change to the objects of the scope's untouched services."""
    if not scope.untouched:
        return converted
    in_file = {service for each in converted.workloads for service in services_of(each.document)}
    result = _keep_services_and_tasks(converted, state, scope.untouched & in_file)
    if scope.idle:
        # A network's policy affects all of its services, so a `run` keeps it as it is. Only `up` may change it.
        networks = [name for name, each in state.owned.items() if name[0] == POLICY and not service_of(each)]
        result = _take_from_cluster(result, state, (), networks)
    else:
        result = replace(result, notes=[*result.notes, *_refuse_cutting_off(result, state, scope)])
    return _keep_contents(_keep_routes(result, state, scope), state, scope)


def withhold_ways_in(converted: ConvertedProject, state: State, scope: Scope) -> ConvertedProject:
    """Return the project without new sites and published ports for the service of a `run`.

    They would lead to no pod yet, so the command would not report them as an opening. But they would expose the service
    as soon as it starts again.
    """

    def is_way_in(document: Document) -> bool:
        if _is_route(document):
            return backend_of(document) in scope.idle
        if document["kind"] == POLICY:
            return service_of(document) in scope.idle and "ingress" in document["spec"]
        return selected_by(document) in scope.idle and document["spec"].get("type", "ClusterIP") != "ClusterIP"

    withheld = {name_of(each) for each in converted.shared if not scope.publishes_idle and is_way_in(each)}
    return _take_from_cluster(converted, state, withheld, withheld & state.owned.keys()) if withheld else converted


def keep_maintenance(converted: ConvertedProject, state: State, scope: Scope) -> ConvertedProject:
    """Return the project with maintenance mode kept on for each recreated site whose service is not deployed."""

    def as_it_was(document: Document) -> Document:
        name = name_of(document)
        is_new_route = _is_route(document) and name not in state.owned
        if not is_new_route or backend_of(document) in (scope.chosen or converted.services):
            return document
        last = state.last_manifests.get(name, document)
        return with_maintenance_of(document, last) if in_maintenance(last["metadata"]["annotations"]) else document

    return replace(converted, shared=[dict(as_it_was(each)) for each in converted.shared])


def _refuse_cutting_off(converted: ConvertedProject, state: State, scope: Scope) -> Iterator[Note]:
    """Yield a blocking note if deploying only some services would cut running ones off from them.

    A network's policy admits only pods with that network's label. So when the file first separates its networks, all
    services must get their labels together.
    """

    def have_labels(workloads: Iterable[Document]) -> bool:
        return any(isolation.networks_in(isolation.pod_labels_of(each)) for each in workloads)

    if have_labels(state.workloads) or not have_labels(filter(scope.starts, scope.covered(converted))):
        return
    running = (each for each in state.workloads if not is_stopped(each) and not has_ended(each))
    if names := sorted(service for each in running for service in services_of(each) & scope.untouched):
        text = (
            f"the file separates its networks, which would cut {several(names)} off from the services that you have "
            "named. Apply the whole project with `kybern compose up -d`"
        )
        yield Note("", "networks", text, Weight.BLOCKS)


def _keep_services_and_tasks(converted: ConvertedProject, state: State, services: Collection[str]) -> ConvertedProject:
    """Return the project with the Services, policies and CronJobs of some services as the cluster has them."""
    present = {service for workload in state.workloads for service in services_of(workload)}

    def is_theirs(document: Document) -> bool:
        # A service without a workload still gets its Service, so that programs which resolve its name can start.
        named = selected_by(document) if selected_by(document) in present else None
        return document["kind"] not in WORKLOADS and (service_of(document) or named) in services

    withheld = [name_of(document) for document in converted.shared if is_theirs(document)]
    # Drop these workloads' converted CronJobs. The cluster's CronJobs are added to the shared objects instead.
    workloads = [
        each if services_of(each.document).isdisjoint(services) else replace(each, tasks=())
        for each in converted.workloads
    ]
    stored = [name for name, document in state.owned.items() if is_theirs(document)]
    return _take_from_cluster(replace(converted, workloads=workloads), state, withheld, stored)


def _keep_routes(converted: ConvertedProject, state: State, scope: Scope) -> ConvertedProject:
    """Return the project with the routes of untouched services as the cluster has them, including their Secrets.

    Such a route changes only if the file gives its host and path to a service that the command starts. A service that
    is not started gets no new path on such a host, because it would answer 503 where the untouched service answers now.
    Nor does it update a password Secret that the two share.
    """
    started = {
        service for each in converted.workloads if scope.starts(each.document) for service in services_of(each.document)
    }
    wanted = {name_of(each): each for each in converted.shared if _is_route(each)}
    present = {name: each for name, each in state.owned.items() if _is_route(each)}
    taken_over = {name for name, each in wanted.items() if backend_of(each) in started}
    hosts = {place_of(each).host for each in present.values() if backend_of(each) in scope.untouched}
    withheld = {
        name
        for name, each in wanted.items()
        if backend_of(each) in scope.untouched or (name not in taken_over and place_of(each).host in hosts)
    }
    kept = {name for name, each in present.items() if name in withheld or backend_of(each) in scope.untouched}
    kept -= taken_over
    applied = [each for name, each in wanted.items() if name not in withheld | kept]
    mounted = set(references([each.document for each in converted.workloads]))
    of_started = _secrets_of(wanted[name] for name in taken_over) | mounted
    withheld_secrets = _secrets_of(wanted[name] for name in withheld) - _secrets_of(applied) - mounted
    kept_secrets = (_secrets_of(present[name] for name in kept) & state.owned.keys()) - of_started
    result = _take_from_cluster(converted, state, withheld | withheld_secrets, kept | kept_secrets)

    shared = {name_of(each): each for each in result.shared}
    edited = {backend_of(wanted[name]) for name in withheld if shared.get(name) != wanted[name]}
    edited |= {backend_of(present[name]) for name in kept - wanted.keys()} - converted.inactive
    notes = [
        _note_unapplied(service, "https", "its site stays as it is") for service in sorted(edited & converted.services)
    ]
    return replace(result, notes=[*result.notes, *notes])


def _keep_contents(converted: ConvertedProject, state: State, scope: Scope) -> ConvertedProject:
    """Return the project with the Secrets and ConfigMaps of untouched services as the cluster has them.

    The pod of a `run` needs the contents from the file, so it gets its own copies of those that differ.
    """
    untouched = [each for each in state.workloads if services_of(each) & scope.untouched]
    in_use = {name for name in references(untouched) if name[0] in _CONTENT_KINDS and name in state.owned}
    wanted = {name_of(each): each for each in converted.shared}
    changed = {name for name in in_use & wanted.keys() if _contents(wanted[name]) != _contents(state.owned[name])}
    of_started = set(references([each.document for each in converted.workloads if scope.starts(each.document)]))
    copies = {name: _copy_for_run(wanted[name], state.owned[name]) for name in sorted(changed - of_started)}
    new_names = {name: copy["metadata"]["name"] for name, copy in copies.items()}
    workloads = [
        replace(each, document=with_references(each.document, new_names)) if scope.covers(each.document) else each
        for each in converted.workloads
    ]
    in_file = [each for each in untouched if services_of(each) <= converted.services - converted.inactive]
    kept = (in_use & {*wanted, *references(in_file)}) - of_started - converted.external
    result = _take_from_cluster(replace(converted, workloads=workloads), state, (), kept)
    needed = set(references([each.document for each in workloads]))
    return replace(
        result,
        shared=[*result.shared, *(copy for copy in copies.values() if name_of(copy) in needed)],
        notes=[*result.notes, *_note_shared_changes(untouched, changed & of_started)],
    )


def _note_shared_changes(untouched: Iterable[Document], changed: Collection[ObjectName]) -> Iterator[Note]:
    """Yield a note for each untouched workload that shares a changed ConfigMap or Secret with a deployed service.

    It cannot keep the old contents, just as it could not under Docker, where both mount the same file.
    """
    for workload in untouched:
        if names := sorted(map(format_name, set(references(workload)).intersection(changed))):
            text = f"it shares {several(names)} with a service that changes now, and gets that when it next starts"
            yield Note(name_of(workload)[1], "configs", text, inherited=True)


def note_unapplied(
    converted: ConvertedProject, state: State, scope: Scope, unchanged: Collection[ObjectName]
) -> Iterator[Note]:
    """Yield a note for each edited service that is not updated: a running dependency of `run`, or --no-recreate."""
    present = {name for _, name in map(name_of, state.workloads)}
    for document in (each.document for each in converted.workloads if name_of(each.document) not in unchanged):
        name = name_of(document)[1]
        if services_of(document) & scope.awaited:
            yield _note_unapplied(name, "depends_on", "it keeps running as it is")
        elif scope.keeps_pods and name in present and scope.covers(document):
            yield _note_unapplied(name, "--no-recreate", "it keeps its containers")


def _note_unapplied(service: str, field: str, what_stays: str) -> Note:
    text = f"{what_stays}, although the file differs; `kybern compose up -d {service}` applies the file"
    return Note(service, field, text, inherited=True)


def _copy_for_run(wanted: Document, stored: Document) -> dict[str, Any]:
    """Return a copy of a Secret or ConfigMap for the pod of a `run`, named after a digest of its contents.

    A later deploy deletes it once no pod uses it.
    """
    metadata = wanted["metadata"]
    # Whoever may list pods sees this name. The digest is salted with the stored object's uid, which they cannot read,
    # so they cannot guess a weak password from it.
    salted = msgspec.json.encode([stored["metadata"].get("uid"), _contents(wanted)], order="deterministic")
    name = f"{naming.label(metadata['name'], 40)}-run-{hashlib.sha256(salted).hexdigest()[:12]}"
    return {**wanted, "metadata": {**metadata, "name": name, "labels": {**metadata["labels"], ROLE: COPY}}}


def _take_from_cluster(
    converted: ConvertedProject, state: State, withheld: Collection[ObjectName], kept: Collection[ObjectName]
) -> ConvertedProject:
    """Return the project without the `withheld` objects, and with the cluster's version of the `kept` ones."""
    shared = {
        name_of(each): each for each in converted.shared if name_of(each) in kept or name_of(each) not in withheld
    }
    shared |= {name: last_applied(state, state.owned[name]) for name in sorted(kept)}
    return replace(converted, shared=list(shared.values()), kept=converted.kept.union(kept))


def _is_route(document: Document) -> bool:
    return bool(document["kind"] == "Ingress")


def _secrets_of(routes: Iterable[Document]) -> set[ObjectName]:
    return {("Secret", name) for route in routes for name in secrets_of(route)}


def _contents(document: Document) -> tuple[object, object]:
    return document.get("data") or {}, document.get("binaryData") or {}
