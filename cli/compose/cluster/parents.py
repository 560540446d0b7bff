"""Reads the parent, which is the project that `--rename-from` or `--copy-from` names, and decides what is inherited.

The parent is in another namespace, and its claims are copied through a backup. `verbs/preparation.py` calls `read`,
which refuses a rename or copy that would overwrite data, and returns an `Inheritance`. `as_filled` then gives the
conversion a state that has the parent's claims already, and `plan/rename_or_copy.py` plans the copying.

The new project's *record* (the ConfigMap with its decisions about mounts) names the parent and a *phase*, from which an
interrupted command continues: `filling` until the claims have their files, `filled` until the objects are applied, and
empty afterwards. The parent of a copy is called its *original*. Later deploys of a copy read the original too, so that
the copy gets its sites' passwords, and does not run its scheduled tasks.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace

import msgspec
from msgspec import structs

from cli.compose import naming
from cli.compose.cluster.objects import CLAIM, CRON_JOB, POLICY, ObjectName, ProjectClient, name_of
from cli.compose.cluster.state import State, read_state
from cli.compose.convert.https.ingresses import secrets_of
from cli.compose.convert.https.routes import STATED
from cli.compose.mounted import COPY_PREFIX, Kind, Parent, Record
from cli.compose.ownership import Document, is_labelled
from cli.data.volumes.volume_requests import VolumeRequests
from cli.shared.reachability.ways import rules_of_namespace
from cli.shared.writers import is_stopped
from kybern.api import wellknown
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.volume_binding import StorageObject, class_of
from kybern.api.kinds.core.volumes import STORAGE_PROVISIONER, VOLUME_HOLD
from kybern.api.records.backups import recovery, volume_transfers
from kybern.api.records.backups.volume_transfers import Grant
from kybern.api.records.import_marks import MOVED_OUT, RENAMED_TO
from kybern.api.syntax import names
from kybern.api.types.ingresses import RESERVED_HOSTS
from kybern.claims import fact_reader
from kybern.claims.users import User, has_ended, users_in
from kybern.errors import UserError
from kybern.formatting import argument, printable, several


@dataclass(frozen=True)
class Inheritance:
    """The data and objects that a deploy takes over from the parent project. `state` is the parent's."""

    parent: Parent
    state: State
    # The parent's claims that cannot be copied through a backup, each with the reason.
    stuck: Mapping[str, str] = field(default_factory=dict)
    # The mounts of the parent's claims by pods and workloads outside that project.
    strangers: Sequence[User] = ()
    # The Secrets and ConfigMaps that were made by hand in the parent's namespace, and that the new namespace lacks.
    by_hand: Mapping[ObjectName, Document] = field(default_factory=dict)
    # The Pod Security labels of the parent's namespace that the new one lacks, and in a rename its reserved hosts.
    labels: Mapping[str, str] = field(default_factory=dict)
    annotations: Mapping[str, str] = field(default_factory=dict)
    # The NetworkPolicies and Ingresses that were made by hand in the parent's namespace, and that the new one lacks.
    # They are not copied, because they may name the old project.
    rules: Sequence[ObjectName] = ()
    # Whether an earlier attempt at a rename has filled the claims, and the parent has not run since. They must not be
    # filled again: after a restore of the store, they may hold newer data than the parent's.
    has_files: bool = False
    # Whether the parent was renamed to this name before, and the renamed project has been deleted since.
    is_repeated: bool = False

    @property
    def due(self) -> Sequence[str]:
        """The claims that this deploy has to fill with the parent's data."""
        return self.parent.claims if self.parent.phase == "filling" else ()

    @property
    def workloads(self) -> Sequence[Document]:
        """The parent's workloads, including the last manifests of those that were removed."""
        return [*self.state.workloads, *self.state.last_workloads]


def parse_flag(word: str, *, is_copy: bool) -> Parent:
    """Parse the [NAMESPACE/]PROJECT of `--rename-from` or `--copy-from`. Raises UserError."""
    namespace, _, project = word.replace("_", "-").rpartition("/")
    if names.label(project) or names.label(namespace or project):
        raise UserError(
            f"{word!r} is neither PROJECT nor NAMESPACE/PROJECT", "`kybern compose ls -a` shows where projects are"
        )
    return Parent(project, namespace or project, is_copy)


def client_of(client: ProjectClient, parent: Parent) -> ProjectClient:
    """Return a client for the parent project."""
    return ProjectClient(client.api, parent.project, parent.namespace)


def command_for(project: str, namespace: str) -> str:
    """Return the start of a command line for a project, such as `kybern compose -p shop`."""
    return f"kybern compose -p {argument(project)}" + (f" -n {argument(namespace)}" if namespace != project else "")


def grant_name(client: ProjectClient) -> str:
    """Return the name of the Secret in kube-system that lets a project read its parent's backups."""
    return f"{recovery.grant_of(client.namespace)}.{client.project}"


async def check_access(client: ProjectClient, parent: Parent) -> None:
    """Raise UserError unless this user can bring data from the parent's namespace."""
    if parent.namespace == client.namespace:
        down = f"`{command_for(parent.project, parent.namespace)} down` leaves its claims there for the new name"
        is_other = parent.project != client.project and not parent.is_copy
        hint = down if is_other else "give the new project another name with -p, or another namespace with -n"
        raise UserError(f"nothing was changed: {parent} is in the same namespace", hint)
    grant = volume_transfers.grant_secret(grant_name(client), Grant(client.namespace, parent.namespace, ()))
    try:
        await replace(client, namespace=recovery.NAMESPACE).apply(grant, force=True, dry_run=True)
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise
        problem = "nothing was changed: only an administrator can pass data from one namespace to another"
        raise UserError(problem, "ask one to type this command, or use `kybern volume export` and `import`") from error


async def read(client: ProjectClient, own: State, asked: Parent, left_behind: Collection[str]) -> Inheritance:
    """Read the parent, and return what the project inherits from it."""
    other, known = client_of(client, asked), own.record.parent
    # `known` is the parent in the project's record, if an earlier command has had the same option.
    known = known if known is not None and known.option == asked.option else None
    state = await read_state(other)
    state.require_known_rules()
    by_hand = {name: each for name, each in (await _configs(other)).items() if name not in state.owned}
    for name in await _configs(client):
        by_hand.pop(name, None)
    if known is not None and not known.is_copy and known.phase != "filling":
        # The rename has filled the claims, and services may have written to them under the new name. Filling them again
        # would discard those writes.
        old = (state.claims[name]["metadata"] for name in known.claims if name in state.claims)
        if state.workloads or any(MOVED_OUT not in each.get("annotations", ()) for each in old):
            problem = f"nothing was changed: {own.project} has the data already, and {asked} was started again since"
            raise UserError(problem, "take down the one whose data you do not want")
        return Inheritance(known, state, by_hand=by_hand)
    if not state.owned:
        # The parent is gone. An unfinished rename or copy can still continue if its claims have their files.
        if known is not None and known.phase and _has_volumes(own, known.claims):
            return Inheritance(structs.replace(known, phase="filled"), state)
        problem = f"nothing was changed: there is no project {asked.project} in the namespace {asked.namespace}"
        raise UserError(problem, "`kybern compose ls -a` shows where projects are; name one as NAMESPACE/PROJECT")
    if state.record.parent is not None and state.record.parent.phase:
        raise UserError(f"nothing was changed: {asked} has not finished its own rename or copy")
    if state.record.original is not None and not asked.is_copy:
        problem = f"nothing was changed: {asked} is a copy, and its new name would take the original's hosts and ports"
        raise UserError(problem, f"use --copy-from {asked}, and then take {asked} down")
    heir = str(Parent(own.project, own.namespace))
    claims, stuck = await _claims(other, state, heir, left_behind)
    _require_no_own_data(own, known, claims)
    if claims:
        try:
            await VolumeRequests(client.api, asked.namespace, lambda _: None).backups()
        except StatusError as error:
            raise UserError(f"nothing was changed: the data would go through a backup, and {error.message}") from error
    users = (await fact_reader.gather_live(client.api, asked.namespace)).users
    strangers = [user for claim in claims for user in users.get(claim, ()) if user.project != asked.project]
    ingresses = (each for (kind, _), each in {**state.last_manifests, **state.owned}.items() if kind == "Ingress")
    hosts = {rule.get("host", "") for each in ingresses for rule in each["spec"].get("rules", ())}
    parent = structs.replace(asked, phase="filling", claims=tuple(claims), hosts=tuple(sorted(hosts)))
    parent = structs.replace(parent, tasks=_tasks_of(state) if asked.is_copy else ())
    has_files = known is not None and _is_at_rest(state, known, claims) and _has_volumes(own, claims)
    parent = structs.replace(parent, must_refill=not has_files and not own.claims.keys().isdisjoint(claims))
    present, inherited = await _namespace_rules(client), await _namespace_rules(other)
    labels = {key: value for key, value in inherited["labels"].items() if key not in present["labels"]}
    annotations = {} if asked.is_copy else _with_reservations(present["annotations"], inherited["annotations"])
    rules = sorted(await _rules(other) - await _rules(client))
    is_repeated = known is None and state.record.renamed_to == heir
    return Inheritance(parent, state, stuck, strangers, by_hand, labels, annotations, rules, has_files, is_repeated)


def _tasks_of(state: State) -> tuple[str, ...]:
    """Return the names of the CronJobs that a copy of this project omits.

    The copy of a copy omits the original's too.
    """
    own = sorted(name for kind, name in {**state.last_manifests, **state.owned} if kind == CRON_JOB)
    return (*own, *(state.record.original.tasks if state.record.original else ()))


async def with_originals_tasks(client: ProjectClient, own: State) -> State:
    """Return a copy's state, with the CronJobs that its original has got since added to those that the copy omits.

    Any other project's state is returned unchanged. Raises StatusError.
    """
    if (original := own.record.original) is None or original.phase:
        return own
    try:
        tasks = _tasks_of(await read_state(client_of(client, original)))
    except (StatusError, UserError) as error:
        # A damaged record of the original does not block the copy, which still omits the CronJobs that it has recorded.
        if isinstance(error, StatusError) and error.reason != Reason.FORBIDDEN:
            raise
        return own
    parent = structs.replace(original, tasks=tuple(dict.fromkeys((*original.tasks, *tasks))))
    return own if parent == original else replace(own, inherited=structs.replace(own.record, parent=parent))


async def read_original(client: ProjectClient, own: State, shared: Sequence[Document]) -> Inheritance | None:
    """Read the original of a copy that gets a new Ingress, and return None for any other deploy.

    The copy has the original's data, so its site must get the original's passwords and other restrictions.

    Raises:
        UserError: when this user may not read the original, and the file does not say which restrictions are meant.
        StatusError: the API refuses, or cannot be reached.
    """
    original = own.record.original
    routes = [each for each in shared if each["kind"] == "Ingress" and name_of(each) not in own.owned]
    if original is None or original.phase or not routes:
        return None
    other = client_of(client, original)
    try:
        state, configs, present = await asyncio.gather(read_state(other), _configs(other), _configs(client))
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise
        if all(STATED in each["metadata"]["annotations"] for each in routes):
            return None
        problem = f"nothing was changed: the copy has the data of {original}, whose passwords you may not read"
        hint = "ask an administrator to type this, or give the site a `password` in the file, be it `false`"
        raise UserError(problem, hint) from error
    site_secrets = {
        ("Secret", name) for (kind, _), each in state.owned.items() if kind == "Ingress" for name in secrets_of(each)
    }
    by_hand = {
        name: configs[name] for name in site_secrets & configs.keys() if name not in state.owned and name not in present
    }
    return Inheritance(original, state, by_hand=by_hand)


def _with_reservations(present: Mapping[str, str], inherited: Mapping[str, str]) -> dict[str, str]:
    """Return the annotations that a renamed project's namespace lacks. It keeps the hosts that it has reserved."""
    merged = {**inherited, **present}
    if RESERVED_HOSTS in present and RESERVED_HOSTS in inherited:
        hosts = f"{present[RESERVED_HOSTS]},{inherited[RESERVED_HOSTS]}".replace(",", " ").split()
        merged[RESERVED_HOSTS] = ",".join(dict.fromkeys(hosts))
    return {key: value for key, value in merged.items() if value != present.get(key)}


def _has_volumes(own: State, names: Collection[str]) -> bool:
    """Return whether these claims exist and are bound, and none still waits for its files."""
    busy = {VOLUME_HOLD, volume_transfers.REQUEST}
    claims = map(own.claims.get, names)
    return all(c and c["spec"].get("volumeName") and busy.isdisjoint(_annotations(c)) for c in claims)


def _is_at_rest(state: State, known: Parent, claims: Sequence[str]) -> bool:
    """Return whether the parent has not run since a rename has stopped it.

    The rename annotates the parent's claims as moved out, and any start of the parent removes that annotation.
    """
    if known.is_copy or known.must_refill or known.claims != tuple(claims):
        return False
    is_marked = all(MOVED_OUT in _annotations(state.claims[name]) for name in claims)
    return is_marked and all(is_stopped(each) or has_ended(each) for each in state.workloads)


def _annotations(claim: Document) -> Collection[str]:
    return claim["metadata"].get("annotations") or ()


async def _rules(client: ProjectClient) -> set[ObjectName]:
    """Return the namespace's NetworkPolicies and Ingresses that belong to no project."""
    every = [each for kind in (POLICY, "Ingress") for each in await client.all(kind)]
    return {name_of(each) for each in every if naming.PROJECT not in each["metadata"].get("labels", ())}


async def _configs(client: ProjectClient) -> dict[ObjectName, Document]:
    return {name_of(each): each for kind in ("Secret", "ConfigMap") for each in await client.all(kind)}


async def _namespace_rules(client: ProjectClient) -> dict[str, dict[str, str]]:
    namespace = await client.find(("Namespace", client.namespace))
    return rules_of_namespace(namespace["metadata"] if namespace else {})


async def _claims(
    client: ProjectClient, state: State, heir: str, left_behind: Collection[str]
) -> tuple[list[str], dict[str, str]]:
    """Return the parent's claims that a backup can copy, and those that it cannot, each with the reason."""
    used = {user.claim for user in users_in([*state.workloads, *state.history.current.workloads], state.claims)}
    used |= {*state.record.claims, *state.record.external}
    claims, stuck = [], {}
    for name, claim in sorted(state.claims.items()):
        if name.startswith(COPY_PREFIX) or not (name in used or is_labelled(claim, state.project)):
            continue
        values, bound_to = claim["metadata"].get("annotations", {}), claim["spec"].get("volumeName")
        volume = await client.find(("PersistentVolume", bound_to)) if bound_to else None
        of_volume = volume["metadata"].get("annotations", {}) if volume else {}
        if VOLUME_HOLD in values:
            stuck[name] = "it waits for its own data"
        elif values.get(MOVED_OUT) == state.project and values.get(RENAMED_TO) != heir:
            stuck[name] = f"its data has moved to {printable(values.get(RENAMED_TO, 'Docker'))}"
        elif bound_to and of_volume.get(wellknown.ANNOTATION_PROVISIONED_BY) != wellknown.LOCAL_PROVISIONER:
            stuck[name] = "its storage class is not one that Kybern backs up"
        elif name in left_behind:
            stuck[name] = "the command leaves it behind"
        elif bound_to:
            claims.append(name)
    if len(claims) > volume_transfers.MAX_GROUP:
        raise UserError(f"nothing was changed: at most {volume_transfers.MAX_GROUP} volumes can move together")
    return claims, stuck


def _require_no_own_data(own: State, known: Parent | None, claims: Collection[str]) -> None:
    """Raise UserError if the new project has services or claims that have not come from this parent.

    Filling a claim replaces its files. Without this check, a user who mixes up the old and the new name would overwrite
    a project's data.
    """
    if known is None and (own.workloads or any(kind == CLAIM for kind, _ in own.owned)):
        down = f"{command_for(own.project, own.namespace)} down --volumes --all-data"
        problem = f"nothing was changed: {own.project} has services or data of its own"
        raise UserError(problem, f"use another name, or delete it with all its data first: `{down}`")
    taken = [name for name in claims if name in own.claims and (CLAIM, name) not in own.owned]
    if taken := [name for name in taken if known is None or name not in known.claims]:
        problem = f"nothing was changed: the namespace {own.namespace} has {several(taken)} already"
        raise UserError(problem, "use another namespace, or keep such a claim as it is with --leave-behind CLAIM")


def as_filled(own: State, inheritance: Inheritance, compose_name: str) -> State:
    """Return a project's state as it will be once it has the parent's claims and decisions on mounts. Pure."""
    if inheritance.parent.phase != "filling":
        return own
    claims = {name: claim_like(inheritance.state, name, own.project) for name in inheritance.due}
    record = _record(own.record, inheritance, compose_name)
    return replace(own, claims={**claims, **own.claims}, inherited=record, saved=own.saved and record)


def claim_like(state: State, name: str, project: str) -> Document:
    """Return the manifest of a new claim with the size, class and access modes of one of the parent's. Pure."""
    old = msgspec.convert(state.claims[name], StorageObject)
    size, modes = old.spec["resources"]["requests"]["storage"], tuple(old.spec.get("accessModes", ()))
    document = volume_transfers.new_claim(name, size, class_of(old), modes)
    values = volume_transfers.kept_annotations(old.metadata.annotations)
    values = {key: value for key, value in values.items() if key not in (MOVED_OUT, RENAMED_TO)}
    values |= {key: value for key, value in old.metadata.annotations.items() if key == STORAGE_PROVISIONER}
    labels = {} if name in state.record.external else {**old.metadata.labels, naming.PROJECT: project}
    document["metadata"] |= {"labels": labels, "annotations": values}
    return document


def _record(own: Record, inheritance: Inheritance, compose_name: str) -> Record:
    """Return the project's record with the parent's mounts, and the images and host names that wrote its data."""
    parent, old = inheritance.parent, inheritance.state.mounted().record

    def renamed(claim: str, volume: str) -> str:
        """Return Docker's name of a volume in the new project.

        It begins with the project's, unless the file sets it.
        """
        prefix, key = volume[: len(parent.project)], volume[len(parent.project) :]
        is_derived = prefix.replace("_", "-") == parent.project and key.startswith("_")
        return f"{compose_name}{key}" if is_derived and naming.label(volume) != claim else volume

    # A copy does not inherit the writable mounts of nodes' folders, or it would write to the original's files.
    entries = [e for e in old.entries if not (parent.is_copy and e.location.kind is Kind.NODE and e.writable)]
    inherited = Record(
        tuple(entry for entry in entries if own.find(entry.paths) is None),
        tuple(claim for claim in old.filled if claim in parent.claims),
        {claim: renamed(claim, name) for claim, name in old.volumes.items() if claim not in own.volumes},
        old.external,
        old.copied,
        renamed=old.renamed,
        hostnames=old.hostnames,
    )
    return structs.replace(own.updated(inherited), images=own.images | old.images, parent=parent)
