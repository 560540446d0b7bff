"""Creates one namespace's objects from a backup, through the API. Objects that exist are left as they are.

Each object that it creates names the backup in an annotation, so a second run completes the first.
"""

from __future__ import annotations

import asyncio
from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

import msgspec

from kybern.admin import reporting
from kybern.admin.backups.restoring import images, namespace_plan
from kybern.admin.backups.restoring.namespace_plan import Choice, Live, Plan
from kybern.admin.backups.restoring.source import Source, describe, keyring_of
from kybern.admin.reporting import Report
from kybern.admin.retrying import is_transient
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers import volume_binding
from kybern.api.helpers.backups import namespace_uids, recovery, volume_transfers
from kybern.api.helpers.backups.recovery import Awaited
from kybern.api.helpers.backups.volume_backups import Backup
from kybern.api.helpers.backups.volume_transfers import Grant
from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.kinds.rbac import CLUSTER_ROLES, ROLE_BINDINGS
from kybern.api.resources import Resource
from kybern.api.types import Object, decode
from kybern.backups import namespace_objects, saved_claims
from kybern.backups.cluster_state import SavedState, Stored, objects_in, unreadable
from kybern.backups.helm_releases import ReleaseError
from kybern.backups.new_cluster import annotate
from kybern.claims import gathering, stakes
from kybern.claims.whereabouts import Facts, Place, locate
from kybern.client.objects import ObjectsClient, path
from kybern.document import Document
from kybern.errors import UserError
from kybern.formatting import count
from kybern.key import Key

# The waits before the objects that failed for a passing reason are tried again: a CRD or a webhook may be starting.
_RETRY_DELAYS = (1.0, 2.0, 5.0, 10.0, 20.0)


@dataclass(slots=True)
class _Outcome:
    """The result of creating a namespace's objects: which were created, which failed, and which existed already."""

    # By key in the backup.
    created: dict[bytes, Stored] = field(default_factory=dict)
    failed: dict[bytes, str] = field(default_factory=dict)
    existing: list[Stored] = field(default_factory=list)
    # Objects outside the namespace that exist with another content.
    differing: list[Stored] = field(default_factory=list)
    # The objects that lack their owners and managers: created now, or by a run that was interrupted.
    unrelated: dict[bytes, Stored] = field(default_factory=dict)
    # The UIDs that the objects have now, by those that they had.
    uids: dict[str, str] = field(default_factory=dict)


async def restore(api: ObjectsClient, source: Source, choice: Choice, tell: Report) -> list[str]:
    """Recreate a namespace's objects and images from a backup, and return a message for each failure.

    The claims get a hold, and the masters then restore their data.

    Raises:
        UserError, BackupError: when the backup cannot be read or lacks the namespace. Nothing is changed then.
        StatusError: when the API refuses the namespace itself, or the user.
    """
    backup, state, objects, saved, undeleted = await find_backup(source, choice)
    tell(f"Restoring namespace {choice.namespace} from {describe(backup)}.")
    for warning in backup.warnings:
        tell(reporting.warning(warning))
    live = await _look(api, choice.target, namespace_objects.chosen(objects, choice.namespace))
    plan = namespace_plan.make(saved, objects, live, choice, backup.short_id)
    own = list(plan.objects)
    for warning in namespace_plan.copy_warnings(own, choice.target):
        tell(warning)
    claims = [stored for stored in own if stored.plural == "persistentvolumeclaims"]
    awaited = await source.awaited(claims, backup if choice.prefix else None, tell, [saved])
    facts = await gathering.gather(api, choice.namespace, backups=())
    # The data in question is the saved namespace's, whoever has its name by now.
    uids = namespace_plan.lineage_of(saved)
    facts = replace(facts, uids=uids | facts.uids if facts.uids and facts.uids & uids else uids)
    # A copy of the namespace must not take the volumes that the original may want back.
    retained = _retained_volumes(facts, claims, awaited) if choice.target == choice.namespace else {}
    only = {claim.name for claim in claims} if choice.only else None
    newer = stakes.of_namespace_restore(facts, backup.time, choice.target, retained.values(), only)
    for line in (*plan.lines(choice.target), *newer):
        tell(line)
    if choice.dry_run:
        return []
    restorer = _Restorer(api, objects, backup, choice, awaited, retained, tell)
    await restorer.create_namespace(plan, live)
    if awaited:
        await _grant(api, source, choice, awaited.values())
    failures = await images.push_missing(api, source, state, backup, own, tell)
    outcome = await restorer.create([*plan.needed, *own])
    if plan.fills and all(s.key in outcome.created for s in plan.missing if s.plural == "rolebindings"):
        await api.patch(
            resources.NAMESPACES, choice.target, {"metadata": {"annotations": {namespace_objects.RESTORING: None}}}
        )
    for claim in undeleted:
        if claim.key in outcome.created:
            tell(saved_claims.undeleted_note(claim))
    _tell_outcome(outcome, choice, awaited, tell)
    await _give_back(api, facts, retained, tell)
    if choice.only:
        return [*failures, *outcome.failed.values()]
    for reason, skipped in namespace_objects.left_out(objects, choice.namespace).items():
        tell(f"left out, because {reason}: {_listed(skipped)}")
    if bindings := namespace_objects.bindings_for(objects, choice.namespace):
        tell(f"note: ClusterRoleBindings are not restored, and these named its accounts: {_listed(bindings)}")
    failures += [f"{key} cannot be decrypted or read" for key in unreadable(state.keys, objects, choice.namespace)]
    return [*failures, *outcome.failed.values()]


def _tell_outcome(outcome: _Outcome, choice: Choice, awaited: dict[Key, Awaited], tell: Report) -> None:
    """Report how many objects were restored, and which were left as they are."""
    created = sum(bool(stored.namespace) for stored in outcome.created.values())
    tell(f"namespace {choice.target}: {count(created, 'object')} restored")
    if outside := [stored for stored in outcome.created.values() if not stored.namespace]:
        tell(f"also restored, because they were missing: {_listed(outside)}")
    if existing := [stored for stored in outcome.existing if stored.namespace]:
        tell(f"left as they are, because they exist: {_listed(existing)}")
    for stored in existing:
        is_asked_for = any(namespace_plan.is_named(stored, word) for word in choice.only)
        if is_asked_for and stored.plural != "persistentvolumeclaims":
            tell(reporting.warning(f"{stored} keeps its present content; to get that of the backup, delete it first"))
    if outcome.differing:
        tell(reporting.warning(f"these differ from the backup, and are used as they are: {_listed(outcome.differing)}"))
    for claim in (stored for stored in outcome.existing if Key(stored.namespace, stored.name) in awaited):
        if claim.plural == "persistentvolumeclaims":
            line = f"kybern backup volume restore {claim.name} -n {choice.target} --overwrite"
            # That command reads only the namespace's own backups.
            own_backup = choice.target == choice.namespace and not choice.foreign
            how = f"`{line}` replaces them" if own_backup else "to replace them, delete it and its workload first"
            tell(f"claim {claim.name} keeps its files; {how}")


def _retained_volumes(facts: Facts, claims: Iterable[Stored], awaited: Container[Key]) -> dict[str, str]:
    """By claim, the volume that it had in the backup, if that has outlived it and no backup takes its place. Pure."""
    return {
        claim.name: copy.name
        for claim in claims
        for copy in locate(facts, claim.name).copies
        if (copy.place, copy.name) == (Place.RETAINED, claim.spec.get("volumeName"))
        and Key(claim.namespace, claim.name) not in awaited
    }


async def _give_back(api: ObjectsClient, facts: Facts, retained: Mapping[str, str], tell: Report) -> None:
    """Bind retained volumes to their restored claims. A volume that still names the deleted claim binds to no other."""
    claims = (await api.list(PERSISTENT_VOLUME_CLAIMS, facts.namespace)).items if retained else ()
    for claim in (decode(item, StorageObject) for item in claims):
        if (name := retained.get(claim.name)) and claim.spec.get("volumeName") == name:
            uid = next(volume.uid for volume in facts.volumes if volume.name == name)
            owner = {**volume_binding.reference(claim), "resourceVersion": None}
            await api.patch(PERSISTENT_VOLUMES, name, {"metadata": {"uid": uid}, "spec": {"claimRef": owner}})
            tell(f"the retained volume {name} belongs to {claim.key} again")


async def find_backup(source: Source, choice: Choice) -> tuple[Backup, SavedState, list[Stored], Stored, list[Stored]]:
    """Return the newest cluster backup that contains the namespace and the objects that are asked for.

    The result also has its state, its objects, the Namespace, and the deleted claims that are restored all the same.
    """
    uids: frozenset[str] = frozenset()
    lacking: list[str] = []
    hint = "--dry-run without --only lists what a backup can restore"
    for backup in await source.states(choice.prefix):
        state = await source.read(backup)
        objects = list(objects_in(state.keys, keyring_of(state)))
        namespaces = (o for o in objects if o.plural == "namespaces" and not o.deleting)
        if (saved := next((one for one in namespaces if one.name == choice.namespace), None)) is None:
            continue
        # The search for an object does not go on into an earlier namespace of that name.
        if (uids := uids or namespace_plan.lineage_of(saved)).isdisjoint(namespace_plan.lineage_of(saved)):
            hint = f"--backup {backup.short_id} has an earlier namespace of that name, which was not searched"
            break
        if lost := [key for key in unreadable(state.keys, objects, choice.namespace) if key.startswith("secrets/")]:
            raise UserError(f"{len(lost)} Secrets in backup {backup.short_id} cannot be decrypted with its keys")
        undeleted = saved_claims.undelete_in_use([stored for stored in objects if stored.namespace == saved.name])
        own = namespace_objects.chosen(objects, saved.name)
        if not (absent := [word for word in choice.only if not any(namespace_plan.is_named(o, word) for o in own)]):
            return backup, state, objects, saved, undeleted
        lacking = lacking or absent
    which = f"backup {choice.prefix}" if choice.prefix else f"any backup in {source.location}"
    if lacking:
        raise UserError(f"--only: namespace {choice.namespace} has no {_listed(lacking)} to restore in {which}", hint)
    raise UserError(f"--namespace: there is no namespace {choice.namespace} in {which}")


async def _look(api: ObjectsClient, target: str, own: Iterable[Stored]) -> Live | None:
    """Read the target namespace, with its objects of the saved kinds and of those that show it is in use."""
    try:
        metadata = msgspec.json.decode(await api.read(resources.NAMESPACES, target))["metadata"]
    except StatusError as error:
        if error.reason != Reason.NOT_FOUND:
            raise
        return None
    if "deletionTimestamp" in metadata:
        raise UserError(f"namespace {target} is being deleted", "wait until it is gone")
    usual = namespace_plan.SIGNS_OF_USE
    listed: dict[str, Sequence[bytes]] = {}
    for name, resource in {r.qualified: r for r in (*(stored.resource for stored in own), *usual)}.items():
        try:
            listed[name] = (await api.list(resource, target)).items
        except StatusError as error:
            # A custom resource's definition or conversion webhook may come only with the restore.
            if resource in usual or (error.code != 404 and error.code < 500):
                raise
    objects = {(name, decode(item, Object).name) for name, items in listed.items() for item in items}
    roles = {decode(item, Object).name for item in (await api.list(CLUSTER_ROLES)).items}
    return Live(metadata, objects, [msgspec.json.decode(item) for item in listed[ROLE_BINDINGS.qualified]], roles)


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
        await _post(api, resources.SECRETS, recovery.NAMESPACE, secret)
    except StatusError as error:
        if error.reason != Reason.ALREADY_EXISTS:
            raise
        await api.ask("PUT", path(resources.SECRETS, recovery.NAMESPACE, name), {}, msgspec.json.encode(secret))


async def drop_grant(api: ObjectsClient, namespace: str) -> None:
    """Remove the grant of a namespace whose claims are back. The masters do so only if a claim has waited for it."""
    try:
        await api.delete(resources.SECRETS, recovery.grant_of(namespace), recovery.NAMESPACE)
    except StatusError as error:
        if error.reason != Reason.NOT_FOUND:
            raise


async def _post(api: ObjectsClient, resource: Resource, namespace: str, document: Document) -> Object:
    """Create an object through the API, with the restore as its field manager."""
    body = msgspec.json.encode(document)
    return decode(
        await api.ask("POST", path(resource, namespace), {"fieldManager": namespace_objects.MANAGER}, body), Object
    )


def _listed(items: Iterable[Stored | str]) -> str:
    """Join objects or names with commas."""
    return ", ".join(map(str, items))


class _Restorer:
    """Creates a namespace and its objects from a backup through the API, and collects the outcome."""

    def __init__(
        self,
        api: ObjectsClient,
        objects: Sequence[Stored],
        backup: Backup,
        choice: Choice,
        awaited: dict[Key, Awaited],
        retained: Mapping[str, str],
        tell: Report,
    ) -> None:
        self._api = api
        self._by_uid = {stored.metadata.get("uid"): stored for stored in objects}
        self._outside = {(stored.plural, stored.name): stored for stored in objects if not stored.namespace}
        self._backup = backup.short_id
        self._choice = choice
        self._awaited = awaited
        self._retained = retained
        self._tell = tell
        self._outcome = _Outcome()

    async def create_namespace(self, plan: Plan, live: Live | None) -> None:
        """Create the target namespace from the backup, or add the missing labels and annotations if it exists.

        Either fails if another namespace has got the name since the plan was made.
        """
        stored, target = self._outside["namespaces", self._choice.namespace], self._choice.target
        notes: dict[str, str | None] = {namespace_objects.RESTORING: self._backup} if plan.fills else {}
        if plan.inherited:
            before = live.lineage - {live.metadata["uid"]} if live is not None else frozenset()
            notes[namespace_uids.EARLIER_UIDS] = ",".join(sorted(before | plan.inherited))
        if live is None:
            document = namespace_objects.rewritten(stored, target, self._backup)
            annotate(document, notes)
            await _post(self._api, resources.NAMESPACES, "", document)
            # The field managers say whose namespace this is, such as a Compose project's.
            if relations := namespace_objects.relations(stored, {}):
                await self._api.patch(resources.NAMESPACES, target, {"metadata": relations})
            return
        meta = {"uid": live.metadata["uid"], "annotations": notes}
        await self._api.patch(resources.NAMESPACES, target, {"metadata": meta})
        if not self._choice.only:
            await self._complete_namespace(stored, live.metadata)

    async def _complete_namespace(self, stored: Stored, live: Document) -> None:
        """Give a namespace that exists its labels and annotations back, before its users get their rights back."""
        added, lines = namespace_plan.additions(stored, live, "backup")
        if added:
            await self._api.patch(resources.NAMESPACES, self._choice.target, {"metadata": added})
        for line in lines:
            self._tell(line)

    async def create(self, objects: Sequence[Stored]) -> _Outcome:
        """Create the objects in order, and then set their owners.

        A failure stops nothing else, unless a claim fails: its workload would then create an empty claim.
        """
        claims = [number for number, stored in enumerate(objects) if stored.plural == "persistentvolumeclaims"]
        border, failed = max(claims, default=-1) + 1, self._outcome.failed
        await self._create_with_retries(objects[:border])
        if any(objects[number].key in failed for number in claims):
            failed[b""] = f"{len(objects) - border} further objects, the workloads among them, wait for that claim"
        else:
            await self._create_with_retries(objects[border:])
        for stored in self._outcome.unrelated.values():
            await self._set_owners(stored)
        return self._outcome

    async def _create_with_retries(self, objects: Sequence[Stored]) -> None:
        """Create the objects, record each failure, and retry a few times those that fail for a transient reason."""
        for delay in (0.0, *_RETRY_DELAYS):
            await asyncio.sleep(delay)
            again = []
            for stored in objects:
                try:
                    await self._create(stored)
                    self._outcome.failed.pop(stored.key, None)
                except ReleaseError as error:
                    self._outcome.failed[stored.key] = f"{stored}: {error}"
                except StatusError as error:
                    self._outcome.failed[stored.key] = f"{stored}: {error.message}"
                    again += [stored] if error.code == 404 or is_transient(error) else []
            if not (objects := again):
                return

    async def _create(self, stored: Stored) -> None:
        """Create one object unless it exists, and record in the outcome which was the case."""
        target = self._choice.target if stored.namespace else ""
        if stored.plural in namespace_objects.HISTORY and await self._has_owner(stored):
            return
        try:
            uid = (await self._post_rewritten(stored, target)).uid
            self._outcome.created[stored.key] = self._outcome.unrelated[stored.key] = stored
        except StatusError as error:
            if error.reason != Reason.ALREADY_EXISTS:
                raise
            if (stored.plural, stored.name) == ("serviceaccounts", "default"):
                await self._complete_default_account(stored)
                return
            document = msgspec.json.decode(await self._api.read(stored.resource, stored.name, target))
            live = document["metadata"]
            uid = live["uid"]
            if "deletionTimestamp" in live:
                self._tell(reporting.warning(f"{stored} is being deleted, and can be restored only once it is gone"))
            if not stored.namespace and namespace_objects.differs(stored, document):
                self._outcome.differing.append(stored)
            if namespace_objects.lacks_relations(live, self._backup):
                self._outcome.unrelated[stored.key] = stored
            # A claim that waits for its data is still being restored.
            if recovery.AWAITED not in (live.get("annotations") or ()):
                self._outcome.existing.append(stored)
        if stored.namespace:
            self._outcome.uids[stored.metadata.get("uid", "")] = uid

    async def _post_rewritten(self, stored: Stored, target: str) -> Object:
        """Rewrite a saved object for the target namespace, put a hold on it if it is a claim, and create it."""
        document = namespace_objects.rewritten(stored, target, self._backup)
        if stored.plural == "persistentvolumeclaims":
            awaited = self._awaited.get(Key(stored.namespace, stored.name))
            volume = self._outside.get(("persistentvolumes", stored.spec.get("volumeName", "")))
            granted = awaited and msgspec.structs.replace(awaited, granted=True)
            namespace_objects.hold_claim(document, volume, granted, self._retained.get(stored.name, ""))
        if stored.plural != "services":
            return await _post(self._api, stored.resource, target, document)
        return await self._post_service(stored, target, document)

    async def _post_service(self, stored: Stored, target: str, document: Document) -> Object:
        """Create a Service, giving up its saved cluster IP and then its node ports if the API refuses them."""
        renamed = target != stored.namespace
        variants = list(namespace_objects.service_variants(document, renamed=renamed))
        for variant in variants:
            try:
                created = await _post(self._api, stored.resource, target, variant)
                break
            except StatusError as error:
                if error.reason != Reason.INVALID or variant is variants[-1]:
                    raise
        if not renamed and variant["spec"].get("clusterIP") != stored.spec.get("clusterIP"):
            self._tell(f"note: {stored} has another cluster IP than {stored.spec['clusterIP']}")
        if variant["spec"].get("ports") != stored.spec.get("ports"):
            self._tell(f"note: {stored} has other node ports than it had")
        return created

    async def _has_owner(self, stored: Stored) -> bool:
        """Whether the controller of a saved object exists already in the target namespace."""
        if (owner := self._by_uid.get(stored.controller.get("uid"))) is None:
            return False
        try:
            await self._api.read(owner.resource, owner.name, self._choice.target)
        except StatusError as error:
            if error.code != 404:
                raise
            return False
        # This is also right after an interrupted run, which has created the object before its owner.
        return True

    async def _complete_default_account(self, stored: Stored) -> None:
        """Add the saved fields that the `default` ServiceAccount lacks.

        A controller has already created the account.
        """
        live = msgspec.json.decode(await self._api.read(stored.resource, stored.name, self._choice.target))
        fields = ("imagePullSecrets", "automountServiceAccountToken")
        patch = {name: stored.document[name] for name in fields if name in stored.document and name not in live}
        if any(live[name] != stored.document.get(name) for name in fields if name in live):
            self._outcome.existing.append(stored)
        for part in ("labels", "annotations"):
            if stored.metadata.get(part) and not live["metadata"].get(part):
                patch.setdefault("metadata", {})[part] = stored.metadata[part]
        if patch:
            await self._api.patch(stored.resource, stored.name, patch, self._choice.target)

    async def _set_owners(self, stored: Stored) -> None:
        """Give a restored object its saved owner references and field managers."""
        if relations := namespace_objects.relations(stored, self._outcome.uids):
            try:
                await self._api.patch(stored.resource, stored.name, {"metadata": relations}, self._choice.target)
            except StatusError as error:
                # A controller may have pruned an old revision already.
                if error.reason != Reason.NOT_FOUND:
                    self._outcome.failed[stored.key] = f"{stored}: its owners were not set: {error.message}"
