"""Decides which objects `down` and `rm` delete with a project or some of its services, and which they keep. Pure.

`verbs/lifecycle.py` calls `plan_deletion` for a whole project, and `plan_service_deletion` for some of its services.
`down.py` then orders the deletions. A claim with data is deleted only with `--volumes`, and even then is kept if it is
external or another workload needs it.

The project's *record* is a ConfigMap that says which claim holds each folder and volume, and which claims were filled
from the user's computer. The next `up` finds the kept data through the record, so both functions also decide what
remains of it. `Facts` has the namespace's claims and all workloads that mount them, including those of other projects.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

import msgspec

from cli.compose import naming
from cli.compose.cluster import shutdown
from cli.compose.cluster.objects import (
    CLAIM,
    CRON_JOB,
    ObjectName,
    format_name,
    images_of,
    references,
    service_of,
)
from cli.compose.cluster.state import State, record_name
from cli.compose.convert.https_choices import choices_name
from cli.compose.convert.service import anonymous
from cli.compose.convert.storage import claim_names, every_node
from cli.compose.convert.storage.volumes import external_objects
from cli.compose.load.project import Project
from cli.compose.mounted import FOLDER_PREFIX, Mounted, Record
from cli.compose.observe import added_by_hand, folder_changes
from cli.compose.ownership import COPY, Document, role_of
from cli.compose.releases.versions import versions_of
from cli.shared.reporting import warning
from kybern.api.helpers.volume_binding import StorageObject
from kybern.claims.descriptions import describe_claim
from kybern.claims.users import users_in
from kybern.claims.whereabouts import Facts, locate
from kybern.errors import UserError
from kybern.formatting import several

# The kinds of workloads that go on needing their claims, unlike a Job or a single pod.
_LASTING = ("Deployment", "StatefulSet", "DaemonSet", CRON_JOB)
_ALL_DATA = "--volumes --all-data"


@dataclass(frozen=True)
class Deletion:
    """The objects that `down` or `rm` deletes and keeps, and the lines that it prints."""

    # The objects to delete, in order.
    doomed: Sequence[ObjectName]
    # The project's record to store before deleting anything. None if the record is unchanged, or is deleted too.
    record: Record | None
    # The warnings are printed before the deletions, and the remarks after them.
    warnings: Sequence[str]
    remarks: Sequence[str]
    # Whether data or settings are kept for the next `up`. The namespace is then kept too.
    keeps_data: bool
    # The objects that are kept because they are external, used by others, or were not created by the project.
    spared: Sequence[ObjectName]


def plan_deletion(
    name: str,
    owned: Mapping[ObjectName, Document],
    *,
    volumes: bool,
    project: Project | None = None,
    facts: Facts | None = None,
    all_data: bool = False,
) -> Deletion:
    """Decide what to delete of a whole project. Claims are deleted only with `volumes`.

    A claim that a lasting workload outside the project uses is kept. A Job or a single pod only adds to the warning.
    Only the data that Docker would delete is deleted, unless the user asks for `all_data`.

    Raises UserError if the project's record is damaged, and is not to be deleted.
    """
    facts = facts or Facts("")
    everything = volumes and all_data
    state = State(name, owned, {claim: document for (kind, claim), document in owned.items() if kind == CLAIM})
    try:
        mounted = state.mounted()
    except UserError:
        if not everything:
            raise
        mounted = Mounted()
    external = {(CLAIM, claim) for claim in mounted.record.external}
    if project is not None:
        named = claim_names.of_volumes(project, mounted)
        external = external - {(CLAIM, claim) for claim in named.values()} | external_objects(project, named)
    own_data = (each for each in owned if each not in external and role_of(owned[each]) != COPY)
    claims = [claim for kind, claim in own_data if kind == CLAIM]
    chosen = claims if everything else _removed_by_docker(claims, mounted, project) if volumes else []
    staying = [(CLAIM, claim) for claim in claims if claim not in chosen]
    record = mounted.record.updated(Record(copied=mounted.copied))
    folders = [] if everything else [str(entry.location) for entry in record.entries if entry.location.node]
    borrowed = _find_unowned_claims(name, owned, record, facts)
    warnings, reasons = _check_other_users(name, chosen, facts)
    reasons |= dict.fromkeys(borrowed, "no apply has created")
    remarks = [
        f"Kept: the volume {claim}, which {why}. `kubectl delete pvc {claim} -n {facts.namespace}` deletes it."
        for claim, why in reasons.items()
    ]
    spared = [*(each for each in owned if each in external), *((CLAIM, claim) for claim in reasons)]
    deleted = {claim for claim in chosen if (CLAIM, claim) not in spared}
    # If any data is kept, the project's record is kept too: the next `up` finds the data through it.
    keeps_data = bool(staying or folders or borrowed) and not everything
    kept = [*spared, *staying, *(folder_changes.record_name(name, claim) for _, claim in staying)]
    record = _after_down(state, state.workloads, deleted) if keeps_data else _record_to_keep(record, deleted, spared)
    if (original := mounted.record.original) is not None and not keeps_data and not everything:
        # A copy of another project must remember its original even without data, or its next `up` would take the
        # original's host names.
        record = msgspec.structs.replace(record, parent=msgspec.structs.replace(original, phase=""))
    if keeps_data or record != Record():
        kept.append(record_name(name))
    if staying and volumes:
        remarks.append(_as_in_docker(staying))
    elif staying:
        way = "--volumes" if len(_removed_by_docker(claims, mounted, project)) == len(claims) else _ALL_DATA
        remarks.append(f"Kept, with their data: {', '.join(map(format_name, staying))}. {way} removes them.")
    if folders:
        remarks.append(
            f"The next apply uses {', '.join(folders)} again. {_ALL_DATA} forgets that, and leaves the files."
        )
    remarks += _on_each_node(mounted, mounted.services) if volumes else ()
    protected, about_routes = _protected(name, owned, removes=everything)
    kept += protected
    remarks += about_routes
    keeps_data = keeps_data or bool(protected)
    # Keep the stored choices of --https and --no-route-labels. Without them, the next `up` would remove a site, or
    # publish a host that was kept private.
    if (choices := choices_name(name)) in owned and not everything:
        keeps_data = True
        kept.append(choices)
        remarks.append(f"Kept: the choices of --https and --no-route-labels. {_ALL_DATA} removes them.")
    doomed = [each for each in owned if each not in kept]
    is_stored = record != Record() and (record != mounted.record or not keeps_data)
    return Deletion(doomed, record if is_stored else None, warnings, remarks, keeps_data, spared)


def _protected(
    project: str, owned: Mapping[ObjectName, Document], *, removes: bool
) -> tuple[list[ObjectName], list[str]]:
    """Return the Ingresses and Services that stay for the protections added to them by hand, and lines to print.

    The next `up` would create them without those protections. With `removes`, none is kept, and the lines warn of that.
    """
    kept, remarks = [], list[str]()
    for name, document in owned.items():
        if not (added := added_by_hand.added_to(document, project)):
            continue
        if removes:
            remarks.append(warning(f"the next apply creates {format_name(name)} without {added}"))
        else:
            kept.append(name)
            remarks.append(f"Kept: {format_name(name)}, with what was added by hand: {added}. {_ALL_DATA} removes it.")
    return kept, remarks


def _check_other_users(project: str, claims: Sequence[str], facts: Facts) -> tuple[list[str], dict[str, str]]:
    """Return a warning for each claim that can be deleted, and by claim the reason why any other must be kept."""
    warnings, reasons = [], {}
    for found in (locate(facts, claim) for claim in claims):
        others = [user for user in found.users if user.project != project and not user.leaving]
        if needers := sorted({str(user) for user in others if user.kind in _LASTING}):
            reasons[found.name] = f"is used by {several(needers)}"
        elif found.claim is not None:
            also = f" It is also used by {several(sorted(set(map(str, others))))}." if others else ""
            warnings.append(_announce(found.claim, facts) + also)
    return warnings, reasons


def _announce(claim: StorageObject, facts: Facts) -> str:
    """Return the line that is printed before a claim is deleted."""
    text = f"Deleting the volume {describe_claim(claim, datetime.now(UTC))}."
    for volume in facts.volumes:
        if volume.name == claim.spec.get("volumeName") and volume.spec.get("persistentVolumeReclaimPolicy") == "Retain":
            return f"{text} Its files stay in pv/{volume.name}, whose reclaim policy is Retain."
    return text


def _removed_by_docker(claims: Sequence[str], mounted: Mounted, project: Project | None) -> list[str]:
    """Return the claims that `docker compose down --volumes` would delete: active services' volumes, not folders."""
    record = mounted.record
    # A folder's claim is also recognized by its name, because an interrupted `--all-data` may have removed it from the
    # record already.
    folders = {claim for claim in claims if claim.startswith(FOLDER_PREFIX) and claim not in record.volumes}
    folders |= {entry.location.claim for entry in record.entries}
    if project is None:
        return [claim for claim in claims if claim not in folders]
    mounts = (mount for service in project.services.values() for mount in (service.get("volumes") or {}).values())
    keys = {mount.get("source") for mount in mounts if mount.get("type") == "volume"}
    named = {claim for key, claim in claim_names.of_volumes(project, mounted).items() if key in keys}
    inactive = [naming.label(service) for service in project.inactive]

    def is_anonymous(name: str) -> bool:
        return name.startswith(anonymous.PREFIX) and not any(anonymous.is_claim_of(each, name) for each in inactive)

    return [c for c in claims if c in named or (c not in folders and is_anonymous(record.volumes.get(c, c)))]


def _as_in_docker(staying: Sequence[ObjectName]) -> str:
    return (
        f"Kept, with their data: {', '.join(map(format_name, staying))}. As in Docker, --volumes spares mounted "
        f"folders, and volumes that no active service mounts. {_ALL_DATA} removes those too."
    )


def _on_each_node(mounted: Mounted, services: Iterable[str]) -> list[str]:
    paths = {place.path for service in services for place in mounted.services.get(service, {}).values()}
    own = sorted(filter(every_node.is_own_folder, paths))
    return [f"Kept on each node, with their data: {', '.join(own)}. The next apply uses them again."] if own else []


def _after_down(state: State, workloads: Sequence[Document], deleted: Collection[str]) -> Record:
    """Return the project's record after these workloads and the `deleted` claims are removed.

    It notes the services' last images and mounts, so that the next `up` can still detect an update or a changed mount.
    """
    mounted, services = state.mounted(), images_of(workloads)
    last_mounts = {**mounted.record.last_mounts, **{service: {} for service in services}}
    for user in users_in(workloads, ()):
        if user.writes and user.claim not in deleted:
            last_mounts[user.container][user.path] = user.claim
    record = mounted.record.updated(Record(copied=mounted.copied, deleted=tuple(mounted.copied.keys() & deleted)))
    used = {place.claim for service in services for place in mounted.services.get(service, {}).values() if place.claim}
    filled = tuple(claim for claim in record.filled if claim not in deleted)
    return msgspec.structs.replace(
        record,
        filled=filled,
        last_images=record.last_images | versions_of(workloads),
        last_mounts={service: mounts for service, mounts in last_mounts.items() if mounts},
        last_used=tuple(sorted(used.union(mounted.record.last_used))),
    )


def _find_unowned_claims(project: str, owned: Collection[ObjectName], record: Record, facts: Facts) -> list[str]:
    """Return the claims with the project's data that `up` did not create, such as restored or undeleted ones."""
    return [
        claim.name
        for claim in facts.claims
        if claim.name in record.claims
        and (CLAIM, claim.name) not in owned
        and claim.metadata.labels.get(naming.PROJECT, project) == project
    ]


def _record_to_keep(record: Record, deleted: Collection[str], spared: Collection[ObjectName]) -> Record:
    """Return the part of the record that is kept when a project is deleted with its data.

    It lists the deleted claims that were filled from this computer, whose sources are out of date by now, and it maps
    the `spared` claims to their volumes and folders.
    """
    gone = {*record.deleted, *deleted}.intersection(record.copied)
    volumes = {claim: name for claim, name in record.volumes.items() if (CLAIM, claim) in spared}
    entries = tuple(entry for entry in record.entries if (CLAIM, entry.location.claim) in spared)
    if not gone and not volumes and not entries:
        return Record()
    external = tuple(claim for claim in record.external if claim in volumes)
    renamed = tuple(claim for claim in record.renamed if claim in volumes)
    hostnames = record.hostnames if volumes or entries else {}
    return Record(entries, (), volumes, external, record.copied, tuple(sorted(gone)), renamed, hostnames=hostnames)


def plan_service_deletion(
    state: State,
    names: Sequence[ObjectName],
    facts: Facts,
    *,
    volumes: bool,
    all_data: bool,
    named: Collection[str] = (),
) -> Deletion:
    """Decide what to delete with some workloads: their CronJobs and Services, and with `volumes` their claims.

    A claim that anything else uses is kept, and the claims of mounted folders are deleted only with `all_data`. If the
    user has `named` services, any other service that is removed along with them keeps its claims.

    Raises UserError if the project's record is damaged.
    """
    mounted, workloads = state.mounted(), [state.owned[name] for name in names]
    services = images_of(workloads).keys()
    doomed = [*shutdown.tasks_of(state, names), *names]
    used = {claim for kind, claim in references([state.owned[name] for name in doomed]) if kind == CLAIM}
    own = {claim for claim in used if (CLAIM, claim) in state.owned and role_of(state.owned[CLAIM, claim]) != COPY}
    claims = sorted(own.difference(mounted.record.external)) if volumes else []
    chosen = claims if all_data else _removed_by_docker(claims, mounted, None)
    taken_along = services - set(map(naming.label, named)) if named else set()
    bystanders = [user for user in users_in(workloads, chosen) if user.container in taken_along]
    warnings, deleted = [], []
    for found in (locate(facts, claim) for claim in chosen):
        if others := sorted({str(u) for u in found.users if (u.kind, u.name) not in doomed and not u.leaving}):
            warnings.append(f"Kept: the volume {found.name}, which is used by {several(others)}.")
        elif owners := sorted({user.container for user in bystanders if user.claim == found.name}):
            warnings.append(f"Kept: the volume {found.name} of {several(owners)}, which you have not named.")
        elif found.claim is not None:
            deleted.append(found.name)
            warnings.append(_announce(found.claim, facts))
    removed_services = {*services, *map(naming.label, named)}
    ports = {n: each for n, each in state.owned.items() if n[0] == "Service" and service_of(each) in removed_services}
    protected, remarks = _protected(state.project, ports, removes=volumes and all_data)
    doomed += [name for name in ports if name not in protected]
    for claim in deleted:
        doomed += [
            name for name in ((CLAIM, claim), folder_changes.record_name(state.project, claim)) if name in state.owned
        ]
    staying = [(CLAIM, claim) for claim in claims if claim not in chosen]
    remarks += [_as_in_docker(staying)] if staying else []
    remarks += _on_each_node(mounted, services) if volumes else ()
    remarks += _warn_of_absent_services(state, removed_services - services, deleted) if volumes else ()
    record = _after_down(state, workloads, deleted)
    return Deletion(doomed, record if record != mounted.record else None, warnings, remarks, keeps_data=True, spared=())


def _warn_of_absent_services(state: State, services: Collection[str], deleted: Collection[str]) -> list[str]:
    """Return a warning for each volume that is kept because its service has no workload.

    Claims are found through workloads, so `--volumes` deletes nothing of a service that is down already. A user who
    wants to reset that service must be told.
    """
    last_mounts = state.mounted().record.last_mounts
    return [
        warning(f"{service} has no container, so its volume {claim} stays; to delete it, bring {service} up first")
        for service in sorted(services)
        for claim in sorted(set(last_mounts.get(service, {}).values()).difference(deleted))
        if (CLAIM, claim) in state.owned
    ]
