"""Creates one namespace's objects from a backup, through the API. Objects that exist are left as they are.

For `kybern backup restore --namespace`, `restore` goes through these steps:

1. Find the cluster backup with the namespace, and choose a volume backup for each claim.
2. Compare the saved objects with the live namespace, and print the plan and its warnings. A dry run ends here.
3. Create the namespace, and a grant: the Secret that lets it read those volume backups.
4. Push the missing images, and create the objects. A claim gets a hold, which keeps pods away until the masters have
   restored its data.

Each created object names the backup in an annotation, so a second run completes the first.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

import msgspec

from cli.data.backups.restoring import images, later_restrictions, namespace_plan, staging_copy, taken_hosts
from cli.data.backups.restoring.namespace_plan import Choice, Live, Plan
from cli.data.backups.restoring.object_creator import Creator, Outcome, read_live
from cli.data.backups.restoring.source import Source, describe, keyring_of
from cli.shared import reporting
from cli.shared.reporting import Report
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers import volume_binding
from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.kinds.rbac import CLUSTER_ROLES
from kybern.api.records.backups import namespace_uids, recovery, volume_transfers
from kybern.api.records.backups.recovery import Awaited
from kybern.api.records.backups.volume_backups import Backup
from kybern.api.records.backups.volume_transfers import Grant
from kybern.api.types import Object, decode
from kybern.backups.cluster_state import SavedState, Stored, objects_in, unreadable
from kybern.backups.restore import namespace_objects, saved_claims
from kybern.backups.restore.new_cluster import annotate
from kybern.claims import fact_reader, stakes
from kybern.claims.whereabouts import Facts, Place, locate
from kybern.client.objects import ObjectsClient, path
from kybern.document import Document
from kybern.errors import UserError
from kybern.formatting import count
from kybern.key import Key


@dataclass(frozen=True, slots=True)
class FoundBackup:
    """A cluster backup that contains the namespace to restore, with its content."""

    backup: Backup
    state: SavedState
    # The objects of the whole cluster, and the Namespace among them.
    objects: list[Stored]
    namespace: Stored
    # The claims that were being deleted while pods still used them, and that are restored all the same.
    undeleted: list[Stored]


async def restore(api: ObjectsClient, source: Source, choice: Choice, tell: Report) -> list[str]:
    """Recreate a namespace's objects and images from a backup, and return a message for each failure.

    The claims get a hold, and the masters then restore their data.

    Raises:
        UserError, BackupError: when the backup cannot be read or lacks the namespace. Nothing is changed then.
        StatusError: when the API refuses the namespace itself, or the user.
    """
    found = await find_backup(source, choice)
    backup, state, objects, saved = found.backup, found.state, found.objects, found.namespace
    tell(f"Restoring namespace {choice.namespace} from {describe(backup)}.")
    for warning in backup.warnings:
        tell(reporting.warning(warning))
    last = await later_restrictions.read_last_state(api, saved)
    objects = later_restrictions.restricted(objects, saved, last, choice.names, tell)
    kinds = [stored.resource for stored in namespace_objects.select_objects(objects, choice.namespace)]
    live = await read_live(
        api, choice.target, [*kinds, *namespace_plan.SIGNS_OF_USE, *namespace_plan.AT_RISK, CLUSTER_ROLES]
    )
    plan = namespace_plan.make(saved, objects, live, choice, backup.short_id)
    plan = await staging_copy.separate_plan(api, plan, choice.namespace, choice.target, tell, staging=choice.staging)
    plan = await taken_hosts.without_taken(api, plan, saved, choice)
    own = list(plan.objects)
    claims = [stored for stored in own if stored.plural == "persistentvolumeclaims"]
    awaited = await source.awaited(claims, backup if choice.prefix else None, tell, [saved])
    facts = await fact_reader.gather(api, choice.namespace, backups=())
    # The warnings about newer data must cover the saved namespace's claims, so `facts` gets its UIDs. The namespace
    # that has the name today counts only if it shares a UID with the saved one.
    uids = namespace_plan.lineage_of(saved)
    live_uids = facts.uids or frozenset()
    facts = replace(facts, uids=uids | live_uids if live_uids & uids else uids)
    # Only a restore under the original name rebinds retained volumes. A copy must leave them to the original.
    retained = _retained_volumes(facts, claims, awaited) if choice.target == choice.namespace else {}
    only = {claim.name for claim in claims} if choice.only else None
    newer = stakes.describe_namespace_restore(facts, backup.time, choice.target, retained.values(), only)
    for line in (*plan.lines(choice.target), *namespace_plan.stale_warnings(plan.missing, choice.target), *newer):
        tell(line)
    if choice.dry_run:
        return []
    rewrite = _rewriter(objects, choice.target, backup.short_id, awaited, retained)
    mark = recovery.RESTORED_FROM, backup.short_id
    creator = Creator(api, choice.target, namespace_plan.MANAGER, mark, rewrite, tell, objects)
    await _create_namespace(api, creator, saved, plan, live, backup.short_id)
    if live is not None and not choice.only:
        await _complete_namespace(api, saved, live.metadata, tell)
    if awaited:
        await _grant(api, source, choice, awaited.values())
    failures = await images.push_missing(api, source, state, backup, own, tell)
    outcome = await creator.create([*plan.needed, *own])
    # The annotation tells a second run to restore the remaining RoleBindings, so it stays until all of them exist.
    if plan.fills and all(s.key in outcome.created for s in plan.missing if s.plural == "rolebindings"):
        await api.patch(
            resources.NAMESPACES, choice.target, {"metadata": {"annotations": {namespace_objects.RESTORING: None}}}
        )
    for claim in found.undeleted:
        if claim.key in outcome.created:
            tell(saved_claims.undeleted_note(claim))
    _tell_outcome(outcome, choice, awaited, tell)
    await _rebind_retained(api, facts, retained, tell)
    if choice.only:
        return [*failures, *outcome.failed.values()]
    for reason, skipped in namespace_objects.left_out(objects, choice.namespace).items():
        tell(f"left out, because {reason}: {_listed(skipped)}")
    if bindings := namespace_objects.bindings_for(objects, choice.namespace):
        tell(f"note: ClusterRoleBindings are not restored, and these named its accounts: {_listed(bindings)}")
    failures += [
        f"{key} cannot be decrypted or read" for key in unreadable(state.keys, found.objects, choice.namespace)
    ]
    return [*failures, *outcome.failed.values()]


def _tell_outcome(outcome: Outcome, choice: Choice, awaited: dict[Key, Awaited], tell: Report) -> None:
    """Report how many objects were restored, and which were left as they are."""
    created = sum(bool(stored.namespace) for stored in outcome.created.values())
    tell(f"namespace {choice.target}: {count(created, 'object')} restored")
    if outside := [stored for stored in outcome.created.values() if not stored.namespace]:
        tell(f"also restored, because they were missing: {_listed(outside)}")
    if existing := [stored for stored in outcome.existing if stored.namespace]:
        tell(f"left as they are, because they exist: {_listed(existing)}")
    for stored in existing:
        if choice.names(stored) and stored.plural != "persistentvolumeclaims":
            tell(reporting.warning(f"{stored} keeps its present content; to get that of the backup, delete it first"))
    if outcome.differing:
        tell(reporting.warning(f"these differ from the backup, and are used as they are: {_listed(outcome.differing)}"))
    for claim in (stored for stored in outcome.existing if Key(stored.namespace, stored.name) in awaited):
        if claim.plural == "persistentvolumeclaims":
            line = f"kybern backup volume restore {claim.name} -n {choice.target} --overwrite"
            # `kybern backup volume restore` reads only the namespace's own backups at the cluster's own destination.
            own_backup = choice.target == choice.namespace and not choice.foreign
            how = f"`{line}` replaces them" if own_backup else "to replace them, delete it and its workload first"
            tell(f"claim {claim.name} keeps its files; {how}")


def _retained_volumes(facts: Facts, claims: Iterable[Stored], awaited: Container[Key]) -> dict[str, str]:
    """Map each claim that has no backup to restore to its saved volume, if that volume was retained. Pure."""
    return {
        claim.name: copy.name
        for claim in claims
        for copy in locate(facts, claim.name).copies
        if (copy.place, copy.name) == (Place.RETAINED, claim.spec.get("volumeName"))
        and Key(claim.namespace, claim.name) not in awaited
    }


async def _rebind_retained(api: ObjectsClient, facts: Facts, retained: Mapping[str, str], tell: Report) -> None:
    """Bind retained volumes to their restored claims.

    A retained volume's `claimRef` still has the UID of the deleted claim, so the new claim would never bind to it.
    """
    claims = (await api.list(PERSISTENT_VOLUME_CLAIMS, facts.namespace)).items if retained else ()
    for claim in (decode(item, StorageObject) for item in claims):
        if (name := retained.get(claim.name)) and claim.spec.get("volumeName") == name:
            uid = next(volume.uid for volume in facts.volumes if volume.name == name)
            owner = {**volume_binding.reference(claim), "resourceVersion": None}
            await api.patch(PERSISTENT_VOLUMES, name, {"metadata": {"uid": uid}, "spec": {"claimRef": owner}})
            tell(f"the retained volume {name} belongs to {claim.key} again")


async def find_backup(source: Source, choice: Choice) -> FoundBackup:
    """Return the newest cluster backup that contains the namespace and the objects that are asked for."""
    uids: frozenset[str] = frozenset()
    lacking: list[str] = []
    hint = "--dry-run without --only lists what a backup can restore"
    for backup in await source.states(choice.prefix):
        state = await source.read(backup)
        objects = list(objects_in(state.keys, keyring_of(state)))
        namespaces = (o for o in objects if o.plural == "namespaces" and not o.deleting)
        if (saved := next((one for one in namespaces if one.name == choice.namespace), None)) is None:
            continue
        # The search for the objects of --only stops at a backup of an earlier namespace with the same name, whose
        # objects may belong to somebody else.
        if (uids := uids or namespace_plan.lineage_of(saved)).isdisjoint(namespace_plan.lineage_of(saved)):
            hint = f"--backup {backup.short_id} has an earlier namespace of that name, which was not searched"
            break
        if lost := [key for key in unreadable(state.keys, objects, choice.namespace) if key.startswith("secrets/")]:
            raise UserError(f"{len(lost)} Secrets in backup {backup.short_id} cannot be decrypted with its keys")
        undeleted = saved_claims.undelete_in_use([stored for stored in objects if stored.namespace == saved.name])
        own = namespace_objects.select_objects(objects, saved.name)
        if not (absent := [word for word in choice.only if not any(namespace_plan.is_named(o, word) for o in own)]):
            return FoundBackup(backup, state, objects, saved, undeleted)
        lacking = lacking or absent
    which = f"backup {choice.prefix}" if choice.prefix else f"any backup in {source.location}"
    if lacking:
        raise UserError(f"--only: namespace {choice.namespace} has no {_listed(lacking)} to restore in {which}", hint)
    raise UserError(f"--namespace: there is no namespace {choice.namespace} in {which}")


async def _grant(api: ObjectsClient, source: Source, choice: Choice, awaited: Iterable[Awaited]) -> None:
    """Write the Secret that permits the target namespace to read its claims' backups.

    The Secret is deleted when the claims have their data, or together with the namespace.
    """
    backups, name = tuple(one.backup for one in awaited), recovery.grant_of(choice.target)
    namespace = decode(await api.read(resources.NAMESPACES, choice.target), Object)
    grant = Grant(
        into=choice.target,
        into_uid=namespace.uid,
        namespace=choice.namespace,
        backups=backups,
        destination=source.location if choice.foreign else "",
    )
    extra = {**source.credentials, "password": source.password.encode()} if choice.foreign else {}
    secret = volume_transfers.grant_secret(name, grant, extra=extra)
    owner = {"apiVersion": "v1", "kind": "Namespace", "name": namespace.name, "uid": namespace.uid}
    secret["metadata"]["ownerReferences"] = [owner]
    try:
        await api.create(resources.SECRETS, secret, recovery.NAMESPACE)
    except StatusError as error:
        if error.reason != Reason.ALREADY_EXISTS:
            raise
        await api.ask("PUT", path(resources.SECRETS, recovery.NAMESPACE, name), {}, msgspec.json.encode(secret))


async def drop_grant(api: ObjectsClient, namespace: str) -> None:
    """Delete the grant Secret of a namespace whose claims have their data.

    The masters delete a grant themselves only if a claim has waited for it.
    """
    try:
        await api.delete(resources.SECRETS, recovery.grant_of(namespace), recovery.NAMESPACE)
    except StatusError as error:
        if error.reason != Reason.NOT_FOUND:
            raise


def _listed(items: Iterable[Stored | str]) -> str:
    """Join objects or names with commas."""
    return ", ".join(map(str, items))


async def _create_namespace(
    api: ObjectsClient, creator: Creator, saved: Stored, plan: Plan, live: Live | None, backup: str
) -> None:
    """Create the target namespace, or annotate the one that the plan has seen.

    The request fails if somebody has created or replaced the namespace since the plan was made.
    """
    notes: dict[str, str | None] = {namespace_objects.RESTORING: backup} if plan.fills else {}
    if plan.inherited:
        before = live.lineage - {live.metadata["uid"]} if live is not None else frozenset()
        notes[namespace_uids.EARLIER_UIDS] = ",".join(sorted(before | plan.inherited))
    if live is None:
        document = namespace_objects.rewrite(saved, creator.target, backup)
        annotate(document, notes)
        await creator.post(saved, document)
        # The saved field managers are restored, because they tell who manages the namespace, such as Compose.
        await creator.relate(saved)
    else:
        meta = {"uid": live.metadata["uid"], "annotations": notes}
        await api.patch(resources.NAMESPACES, creator.target, {"metadata": meta})


async def _complete_namespace(api: ObjectsClient, saved: Stored, live: Document, tell: Report) -> None:
    """Add the saved labels and annotations that an existing namespace lacks.

    This precedes the RoleBindings, so that restrictions such as the Pod Security level apply before users get access.
    """
    added, lines = namespace_plan.additions(saved, live, "backup")
    if added:
        await api.patch(resources.NAMESPACES, live["name"], {"metadata": added})
    for line in lines:
        tell(line)


def _rewriter(
    objects: Sequence[Stored], target: str, backup: str, awaited: Mapping[Key, Awaited], retained: Mapping[str, str]
) -> Callable[[Stored], Document]:
    """Return a function that rewrites a saved object for the target namespace, and gives a claim its hold. Pure."""
    volumes = {stored.name: stored for stored in objects if stored.plural == "persistentvolumes"}

    def rewrite(stored: Stored) -> Document:
        document = namespace_objects.rewrite(stored, target if stored.namespace else "", backup)
        if stored.plural == "persistentvolumeclaims":
            data = awaited.get(Key(stored.namespace, stored.name))
            granted = data and msgspec.structs.replace(data, granted=True)
            volume = volumes.get(stored.spec.get("volumeName", ""))
            namespace_objects.hold_claim(document, volume, granted, retained.get(stored.name, ""))
        return document

    return rewrite
