"""Removes a project, and the copies of files that nothing needs any more."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime

import msgspec

from kybern.admin.compose import naming
from kybern.admin.compose.applying import following, saved_records, stopping
from kybern.admin.compose.applying.objects import (
    CLAIM,
    CRON_JOB,
    WORKLOADS,
    ObjectName,
    ProjectClient,
    format_name,
    references,
)
from kybern.admin.compose.applying.state import State, record_name, record_object
from kybern.admin.compose.https_choices import choices_name
from kybern.admin.compose.mounted import Mounted, Record
from kybern.admin.compose.ownership import COPY, RECORD, Document, foreign_content, is_applied, role_of
from kybern.admin.compose.project import Project
from kybern.admin.compose.storage import claim_names
from kybern.admin.compose.storage.volumes import external_objects
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.claims_at_stake import describe_claim
from kybern.claims import gathering
from kybern.claims.whereabouts import Facts, locate
from kybern.errors import UserError
from kybern.formatting import several

_LASTING = ("Deployment", "StatefulSet", "DaemonSet")


@dataclass(frozen=True)
class Deletion:
    """What a delete does."""

    # The objects to delete, in order.
    doomed: Sequence[ObjectName]
    # The record to store before that; None if it goes too, or stays as it is.
    record: Record | None
    # What to say before and after.
    warnings: Sequence[str]
    remarks: Sequence[str]
    # Whether the next apply needs what stays, so that the namespace stays too.
    keeps_data: bool
    # The objects that stay because they are not the project's alone.
    spared: Sequence[ObjectName]


def plan_deletion(
    name: str,
    owned: Mapping[ObjectName, Document],
    *,
    volumes: bool,
    project: Project | None = None,
    facts: Facts | None = None,
) -> Deletion:
    """What goes with a project: its data only with `volumes`, and nothing that is external or that others use.

    Raises:
        UserError: when the record is damaged, and is to stay.
    """
    facts = facts or Facts("")
    state = State(name, owned, {claim: document for (kind, claim), document in owned.items() if kind == CLAIM})
    try:
        mounted = state.mounted()
    except UserError:
        if not volumes:
            raise
        mounted = Mounted()
    external = {(CLAIM, claim) for claim in mounted.record.external}
    if project is not None:
        named = claim_names.of_volumes(project, mounted)
        external = external - {(CLAIM, claim) for claim in named.values()} | external_objects(project, named)
    claims = [each for each in owned if each[0] == CLAIM and each not in external and role_of(owned[each]) != COPY]
    record = mounted.record.updated(Record(copied=mounted.copied))
    folders = [] if volumes else [str(entry.location) for entry in record.entries if entry.location.node]
    warnings, remarks, spared = [], [], [each for each in owned if each in external]
    for found in (locate(facts, claim) for _, claim in claims if volumes):
        others = [user for user in found.users if user.project != name and not user.leaving]
        if needers := sorted({str(user) for user in others if user.kind in _LASTING}):
            spared.append((CLAIM, found.name))
            command = f"kubectl delete pvc {found.name} -n {facts.namespace}"
            remarks.append(
                f"Kept: the volume {found.name}, which is used by {several(needers)}. `{command}` deletes it."
            )
        elif found.claim is not None:
            also = f" It is also used by {several(sorted(set(map(str, others))))}." if others else ""
            warnings.append(f"Deleting the volume {describe_claim(found.claim, datetime.now(UTC))}.{also}")
    borrowed = _borrowed(name, owned, record, facts)
    for claim in borrowed:
        spared.append((CLAIM, claim))
        command = f"kubectl delete pvc {claim} -n {facts.namespace}"
        remarks.append(f"Kept: the volume {claim}, which no apply has created. `{command}` deletes it.")
    # The next apply finds the data through the record.
    keeps_data = bool(claims or folders or borrowed) and not volumes
    kept = [*spared, *claims, *(following.record_name(name, claim) for _, claim in claims)] if keeps_data else spared
    if keeps_data:
        used = {place.claim for mounts in mounted.services.values() for place in mounts.values() if place.claim}
        record = msgspec.structs.replace(record, last_used=tuple(sorted(used.union(mounted.record.last_used))))
    else:
        record = _remainder(record, {claim for _, claim in set(claims) - set(spared)}, spared)
    if keeps_data or record != Record():
        kept = [*kept, record_name(name)]
    if keeps_data and claims:
        remarks.append(f"Kept, with their data: {', '.join(map(format_name, claims))}. --volumes removes them.")
    if folders:
        remarks.append(f"The next apply uses {', '.join(folders)} again. --volumes forgets that, and leaves the files.")
    doomed = [each for each in owned if each not in kept]
    is_stored = record != Record() and (record != mounted.record or not keeps_data)
    return Deletion(doomed, record if is_stored else None, warnings, remarks, keeps_data, spared)


def _borrowed(project: str, owned: Collection[ObjectName], record: Record, facts: Facts) -> list[str]:
    """The claims that have the project's data although no apply has created them, as after an undelete or a restore."""
    return [
        claim.name
        for claim in facts.claims
        if claim.name in record.claims
        and (CLAIM, claim.name) not in owned
        and claim.metadata.labels.get(naming.PROJECT, project) == project
    ]


def _remainder(record: Record, deleted: Collection[str], spared: Collection[ObjectName]) -> Record:
    """What must outlast a project: which sources are out of date, and what the remaining claims stand for."""
    gone = {*record.deleted, *deleted}.intersection(record.copied)
    volumes = {claim: name for claim, name in record.volumes.items() if (CLAIM, claim) in spared}
    entries = tuple(entry for entry in record.entries if (CLAIM, entry.location.claim) in spared)
    if not gone and not volumes and not entries:
        return Record()
    external = tuple(claim for claim in record.external if claim in volumes)
    renamed = tuple(claim for claim in record.renamed if claim in volumes)
    return Record(entries, (), volumes, external, record.copied, tuple(sorted(gone)), renamed)


async def delete_project(
    client: ProjectClient,
    *,
    volumes: bool,
    report: Callable[[str], object],
    project: Project | None = None,
    wait: bool = False,
    grace: int | None = None,
) -> None:
    """Remove a project as `plan_deletion` says, and its namespace if that held nothing else. `project` is its file.

    A service ends before those that it depends on. The last ones are waited for only with `wait`.

    Raises:
        StatusError: the API refuses, or cannot be reached.
    """
    owned = await client.owned()
    facts = await gathering.gather_live(client.api, client.namespace) if owned else None
    deletion = plan_deletion(client.project, owned, volumes=volumes, project=project, facts=facts)
    if not volumes and (choices := choices_name(client.project)) in owned:
        # Without them, the next apply would take a site down, or publish a host that was kept private.
        remarks = [*deletion.remarks, "Kept: the choices of --https and --no-route-labels. --volumes removes them."]
        doomed = [name for name in deletion.doomed if name != choices]
        deletion = replace(deletion, doomed=doomed, remarks=remarks, keeps_data=True)
    for line in deletion.warnings:
        report(line)
    if deletion.record is not None:
        await client.apply(record_object(client.project, deletion.record), force=True)
    workloads = [name for name in deletion.doomed if name[0] in (CRON_JOB, *WORKLOADS)]
    for pod in await client.all("Pod", f"{naming.PROJECT}={client.project},{naming.ONE_OFF}") if owned else ():
        await stopping.delete_pod(client, pod["metadata"]["name"], grace)
    await _delete_in_order(client, State(client.project, owned, {}), workloads, report, wait=wait, grace=grace)
    for name in (name for name in deletion.doomed if name not in workloads):
        await client.delete(name)
        if role_of(owned[name]) != RECORD:
            report(f"{format_name(name)} removed")
    for line in deletion.remarks:
        report(line)
    if not deletion.keeps_data:
        await _delete_namespace(client, deletion, report)


async def delete_services(
    client: ProjectClient,
    state: State,
    names: Sequence[ObjectName],
    *,
    volumes: bool,
    report: Callable[[str], object],
    grace: int | None = None,
) -> None:
    """Remove some workloads and their ports. With `volumes`, also the claims that nothing else uses.

    Raises:
        StatusError: the API refuses, or cannot be reached.
        UserError: when the record is damaged.
    """
    mounted, services = state.mounted(), {name for _, name in names}
    names = [*stopping.tasks_of(state, names), *names]
    used = {claim for kind, claim in references([state.owned[name] for name in names]) if kind == CLAIM}
    own = {claim for claim in used if (CLAIM, claim) in state.owned and role_of(state.owned[CLAIM, claim]) != COPY}
    facts = await gathering.gather_live(client.api, client.namespace)
    doomed = []
    for found in (locate(facts, claim) for claim in sorted(own.difference(mounted.record.external)) if volumes):
        staying = (
            user for user in found.users if user.project != client.project or (user.kind, user.name) not in names
        )
        if others := sorted({str(user) for user in staying if not user.leaving}):
            report(f"Kept: the volume {found.name}, which is used by {several(others)}.")
        elif found.claim is not None:
            doomed.append(found.name)
            report(f"Deleting the volume {describe_claim(found.claim, datetime.now(UTC))}.")
    record = mounted.record.updated(Record(copied=mounted.copied, deleted=tuple(mounted.copied.keys() & doomed)))
    record = msgspec.structs.replace(
        record,
        filled=tuple(claim for claim in record.filled if claim not in doomed),
        last_used=tuple(sorted({*record.last_used, *own}.difference(doomed))),
    )
    if record != mounted.record:
        await client.apply(record_object(client.project, record), force=True)
    await _delete_in_order(client, state, names, report, wait=True, grace=grace)
    for name, document in state.owned.items():
        spec = document.get("spec", {})
        has_address = name[0] == "Service" and spec.get("clusterIP") != "None"
        if has_address and spec.get("selector", {}).get(naming.SERVICE) in services:
            await client.delete(name)
            report(f"{format_name(name)} removed")
    for claim in doomed:
        await client.delete((CLAIM, claim))
        await client.delete(following.record_name(client.project, claim))
        report(f"{format_name((CLAIM, claim))} removed")


async def _delete_in_order(
    client: ProjectClient,
    state: State,
    names: Sequence[ObjectName],
    report: Callable[[str], object],
    *,
    wait: bool,
    grace: int | None,
) -> None:
    # No task may start while its services end.
    tasks = [name for name in names if name[0] == CRON_JOB]
    workloads = [name for name in names if name not in tasks]
    groups = stopping.in_stop_order(workloads, stopping.dependencies(client, state))
    for name in tasks:
        await client.delete(name)
        report(f"{format_name(name)} removed")
    for group in groups:
        for name in group:
            await client.delete(name)
            report(f"{format_name(name)} removed")
        if wait or group is not groups[-1]:
            await stopping.wait_for_pods(client, group, grace, report)


async def _delete_namespace(client: ProjectClient, deletion: Deletion, report: Callable[[str], object]) -> None:
    name = ("Namespace", client.namespace)
    namespace = await client.find(name)
    if namespace is None or not is_applied(namespace, client.project):
        if not deletion.doomed:
            report(f"There is nothing of {client.project} in the namespace {client.namespace}.")
        return
    declared = f"it holds {format_name(deletion.spared[0])}" if deletion.spared else ""
    if reason := declared or await foreign_content(client.api, client.project, client.namespace):
        report(f"Kept: {format_name(name)}, because {reason}.")
        return
    if deletion.record is not None:
        try:
            await saved_records.save(client, deletion.record)
        except StatusError as error:
            if error.reason != Reason.FORBIDDEN:
                raise
            report("warning: the next apply will not know that this computer's data is out of date; give it --no-data")
    await client.delete(name)
    report(f"{format_name(name)} removed")


async def delete_unused_copies(client: ProjectClient, state: State, needed: Collection[ObjectName]) -> None:
    """Remove the copies of files that are not `needed`, and that no pod or workload names. Raises StatusError."""
    unused = {name for name, document in state.owned.items() if role_of(document) == COPY and name not in needed}
    if not unused:
        return
    try:
        unused -= set(references(await client.labelled("Pod", *WORKLOADS)))
        revisions = await client.labelled("ReplicaSet", "ControllerRevision")
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise
        return
    # `kubectl rollout undo` needs the files of earlier revisions. Claims are too large to keep for all of those.
    unused -= {name for name in references(revisions) if name[0] != CLAIM}
    for name in sorted(unused):
        await client.delete(name)
