"""Decides what the restore of a namespace creates, and whom it gives access, before anything is written. Pure.

`make` compares the saved objects with the `Live` target namespace, and plans to create the missing ones. But an object
may be missing on purpose. So in a namespace that is in use, RoleBindings are withheld, as are objects that would harm
what runs there (`side_effects.py`). The import of a namespace follows the same rules.

A namespace's name can pass to another team, so namespaces are told apart by their lineage: their own UID, and those of
the earlier namespaces that they were restored from. A namesake has the saved name, but an unrelated lineage.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from cli.data.backups.restoring import side_effects
from cli.data.backups.restoring.side_effects import SideEffect
from cli.shared.reachability import ways
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.kinds.rbac import CLUSTER_ROLES, ROLE_BINDINGS
from kybern.api.records.backups import namespace_uids, recovery
from kybern.api.records.compose import isolation
from kybern.api.records.import_marks import MOVED_OUT
from kybern.api.resources import BUILT_IN, CONFIG_MAPS, PODS, SECRETS
from kybern.backups.cluster_state import Stored
from kybern.backups.restore import namespace_objects, per_node_volumes
from kybern.claims.folders import folders_in
from kybern.claims.users import users_in
from kybern.document import Document
from kybern.errors import UserError
from kybern.formatting import kubectl, several

# Controllers create these objects in every namespace, so they do not show that a namespace is in use.
ALWAYS_THERE = {("serviceaccounts", "default"), ("configmaps", "kube-root-ca.crt")}
# The field manager with which a restored object is created, until its saved field managers are set.
MANAGER = "kybern-restore"
IN_USE = "the namespace is in use"
# These kinds are listed to tell whether the target namespace is in use, even if the backup has none of them.
SIGNS_OF_USE = (ROLE_BINDINGS, SECRETS, CONFIG_MAPS, PODS, PERSISTENT_VOLUME_CLAIMS)
# These kinds are listed for `find_side_effects`, even if the backup has none of them.
AT_RISK = tuple(each for each in BUILT_IN if each.kind in (*ways.KINDS, "CronJob") and each.group != "extensions")


@dataclass(frozen=True, slots=True)
class Choice:
    """The options for restoring a namespace: its saved name, its new name, and a prefix of the backup's id."""

    namespace: str
    target: str
    prefix: str
    # Whether the backups are read from another destination than the cluster's own.
    foreign: bool
    # The objects to restore, as KIND/NAME; empty for all.
    only: tuple[str, ...] = ()
    role_bindings: bool = False
    merge: bool = False
    dry_run: bool = False
    staging: bool = False

    def names(self, stored: Stored) -> bool:
        """Return whether `only` names an object."""
        return any(is_named(stored, word) for word in self.only)


@dataclass(frozen=True, slots=True)
class Live:
    """The target namespace as it is in the cluster: its metadata, and its objects by qualified resource and name."""

    metadata: Document
    objects: Mapping[tuple[str, str], Document]

    def get(self, stored: Stored) -> Document | None:
        """Return the live object with the kind and name of a saved one, or None."""
        return self.objects.get(_identity(stored))

    @property
    def bindings(self) -> list[Document]:
        """The namespace's RoleBindings."""
        return [each for (kind, _), each in self.objects.items() if kind == ROLE_BINDINGS.qualified]

    @property
    def lineage(self) -> frozenset[str]:
        """The namespace's own UID, and those of earlier namespaces whose backups and trash it has inherited."""
        return namespace_uids.lineage(self.metadata["uid"], self.metadata.get("annotations") or {})


@dataclass(frozen=True, slots=True)
class Plan:
    """The objects that a restore or an import creates, and those that it withholds."""

    # The saved objects in the order of creation, and those of them that the target namespace lacks.
    objects: Sequence[Stored]
    missing: Sequence[Stored]
    # The cluster-scoped objects that `objects` depend on.
    needed: Sequence[Stored]
    # The missing objects that are not created, because they would give somebody access.
    withheld: Sequence[Stored]
    # The UIDs of the saved namespace that the target inherits, so that it can use that namespace's backups and trash.
    inherited: frozenset[str] = frozenset()
    # Whether the target exists under the saved namespace's name, but is another namespace with unrelated UIDs.
    is_namesake: bool = False
    # Whether the restore fills a new or empty namespace, and so restores all RoleBindings. The namespace is marked
    # meanwhile, so that the run after an interruption restores the remaining ones although it is no longer empty.
    fills: bool = False
    # The missing objects that are not created, because they would harm what runs in the namespace.
    harmful: Sequence[SideEffect] = ()

    def lines(self, target: str) -> Iterator[str]:
        """Yield the lines that describe the plan to the user."""
        if self.is_namesake:
            yield f"warning: the backup is of an earlier namespace {target}, and its objects go into the present one"
        plain = [stored for stored in self.missing if stored.plural not in namespace_objects.HISTORY]
        yield f"to restore: {', '.join(map(str, plain)) or 'nothing'}"
        yield from self.access_lines(target)
        for stored, harm in self.harmful:
            yield f"warning: {stored} is not restored, because {harm}. `--only {stored}` restores it all the same"

    def access_lines(self, target: str, why: str = IN_USE) -> Iterator[str]:
        """Yield a line for each RoleBinding that is restored, and for each object withheld for the reason `why`."""
        for stored in self.missing:
            if stored.plural == "rolebindings":
                yield f"access comes back: {describe_access(stored, target)}"
        for stored in self.withheld:
            yield f"not restored without --role-bindings, because {why}: {describe_access(stored, target)}"


def of_objects(
    objects: Sequence[Stored], state: Sequence[Stored], live: Live | None, may_give_access: Callable[[Stored], bool]
) -> Plan:
    """Plan the creation of a namespace's `objects`, and of the cluster-scoped objects in `state` that they need.

    In a namespace that exists, a missing RoleBinding may have been deleted to revoke somebody's access, and so may a
    role that a live binding names. Such an object is withheld unless `may_give_access` allows it.
    """
    present = {*ALWAYS_THERE, *(live.objects if live is not None else ())}
    missing = [stored for stored in objects if _identity(stored) not in present]
    withheld = []
    if live is not None:
        outside = [stored for stored in namespace_objects.find_dependencies(state, objects) if live.get(stored) is None]
        bound = {(one["roleRef"]["kind"], one["roleRef"]["name"]) for one in live.bindings}
        for stored in (*missing, *outside):
            gives_access = stored.plural == "rolebindings" or (stored.document["kind"], stored.name) in bound
            if gives_access and not may_give_access(stored):
                withheld.append(stored)
    away = {stored.key for stored in withheld}
    objects, missing = ([stored for stored in some if stored.key not in away] for some in (objects, missing))
    needed = [stored for stored in namespace_objects.find_dependencies(state, objects) if stored.key not in away]
    return Plan(objects, missing, needed, withheld)


def find_side_effects(plan: Plan, live: Live, is_own: Callable[[Document], bool]) -> list[SideEffect]:
    """Return the missing objects that would harm what runs in the namespace.

    `is_own` recognizes the objects that an interrupted run of the same command has created. They do not count as
    running already, or the second run would withhold every Ingress that the first one had not created yet.
    """
    # Objects are selected by resource, because a custom resource may have a built-in kind's name, such as Job.
    known = {each.qualified for each in (*AT_RISK, PERSISTENT_VOLUME_CLAIMS)}
    saved, coming = ([each for each in some if _identity(each)[0] in known] for some in (plan.objects, plan.missing))
    present = [each for (resource, _), each in live.objects.items() if resource in known]
    others = [each for each in present if each["kind"] == "PersistentVolumeClaim" or not is_own(each)]
    return side_effects.find(saved, coming, others, list(filter(is_own, present)))


def without_side_effects(plan: Plan, live: Live, backup: str, is_asked_for: Callable[[Stored], bool]) -> Plan:
    """Return the plan without the objects that would harm what runs in the namespace, nor those that they control."""
    mark = recovery.RESTORED_FROM, backup
    effects = find_side_effects(plan, live, lambda each: namespace_objects.lacks_relations(each, mark, MANAGER))
    harmful = [each for each in effects if not is_asked_for(each.stored)]
    away = {stored.key for stored in _with_controlled(plan.objects, [each.stored for each in harmful])}
    objects, missing = ([stored for stored in some if stored.key not in away] for some in (plan.objects, plan.missing))
    return replace(plan, objects=objects, missing=missing, harmful=harmful)


def people_of(binding: Document, namespace: str) -> set[str]:
    """Return a RoleBinding's subjects, except for the namespace's own service accounts, which its pods use."""
    return {one for one in _subjects(binding, namespace) if not one.startswith(f"serviceaccount {namespace}/")}


def additions(saved: Stored, live: Document, source: str) -> tuple[Document, list[str]]:
    """Return the labels and annotations to add to the existing namespace `live`, and lines that report them.

    `source` is the word for where they come from, such as "backup".
    """
    metadata, lines = {}, []
    for part in ("labels", "annotations"):
        added, lacking = namespace_objects.namespace_changes(saved, live, part)
        what = f"these {part} of the {source}"
        if added:
            metadata[part] = added
            lines.append(f"namespace {live['name']} exists, and gets {what}: {_pairs(added)}")
        if lacking:
            lines.append(f"warning: namespace {live['name']} does not get {what}: {_pairs(lacking)}")
    return metadata, lines


def stale_warnings(own: Iterable[Stored], target: str) -> Iterator[str]:
    """Yield a warning for each claim that was saved after its project had moved to Docker, and so is outdated."""
    for claim in (one for one in own if one.plural == "persistentvolumeclaims" and MOVED_OUT in one.annotations):
        accept = kubectl(target, "annotate", "pvc", claim.name, f"{MOVED_OUT}-")
        yield f"warning: claim {claim.name} lacks what was written under Docker since `move-out`. To use it: {accept}"


def copy_warnings(own: Iterable[Stored], original: str, target: str) -> Iterator[str]:
    """Yield warnings about the files outside claims, if saved objects go into a namespace with another name."""
    sharing, folders = set(), set()
    old, new = (f"{per_node_volumes.FOLDER}/{name}/" for name in (original, target))
    workloads = (s.document for s in own if namespace_objects.pod_spec(s) and s.plural not in namespace_objects.HISTORY)
    for folder in folders_in(workloads if original != target else ()):
        if folder.place.startswith((old, new)):
            folders.add(folder.place.replace(new, old, 1))
        elif folder.writes:
            sharing.add(f"{folder.kind.lower()}/{folder.name}")
    if names := ", ".join(sorted(sharing)):
        yield f"warning: these mount the same nfs, csi or hostPath volumes as the original: {names}"
    if names := ", ".join(sorted(folders)):
        yield f"warning: the per-node volumes are in {new}, without the files that each node has in {names}"


def lineage_of(namespace: Stored) -> frozenset[str]:
    """Return a saved Namespace's own UID, and the UIDs that it had inherited from earlier namespaces."""
    return namespace_uids.lineage(namespace.metadata["uid"], namespace.annotations)


def make(saved: Stored, state: Sequence[Stored], live: Live | None, choice: Choice, backup: str) -> Plan:
    """Plan the restore of the Namespace `saved`. `state` has all objects of the backup, whose short id is `backup`.

    Raises:
        UserError: when the target is a namesake with users that the saved namespace did not have.
    """
    own = namespace_objects.select_objects(state, saved.name)
    uids, same_name = lineage_of(saved), choice.target == saved.name
    is_same = live is not None and not live.lineage.isdisjoint(uids)
    is_namesake = live is not None and same_name and not is_same
    # The check is skipped for another cluster's destination: the user then knows that the namespace is another one.
    if live is not None and is_namesake and not (choice.merge or choice.foreign):
        _require_same_people(own, live, choice.target, backup)
    present = [key for key in live.objects if key[0] != CLUSTER_ROLES.qualified] if live is not None else []
    is_resumed = (
        live is not None and (live.metadata.get("annotations") or {}).get(namespace_objects.RESTORING) == backup
    )
    is_empty = set(present) <= ALWAYS_THERE
    fills = is_resumed or (is_empty and not is_same)
    objects = _with_dependents(own, choice.only) if choice.only else list(own)
    gives_all = fills or choice.role_bindings
    plan = of_objects(objects, state, live, lambda one: gives_all or choice.names(one))
    if live is not None:
        plan = without_side_effects(plan, live, backup, choice.names)
    inherits = same_name and not (is_namesake and choice.only)
    live_uids = live.lineage if live is not None else frozenset()
    inherited = uids - live_uids if inherits else frozenset()
    return replace(plan, inherited=inherited, is_namesake=is_namesake, fills=fills and not choice.only)


def is_named(stored: Stored, word: str) -> bool:
    """Return whether `word`, of the form KIND/NAME, names this object. The kind is written as for kubectl."""
    kind, _, name = word.partition("/")
    if name != stored.name:
        return False
    resource = stored.resource
    short = (one for known in BUILT_IN if known.qualified == resource.qualified for one in known.short_names)
    names = (resource.kind.lower(), resource.plural, *short)
    return kind.lower() in (*names, *(f"{one}.{resource.group}" for one in names))


def _pairs(values: dict[str, str]) -> str:
    return ", ".join(f"{key}={value}" for key, value in values.items())


def _identity(stored: Stored) -> tuple[str, str]:
    return stored.resource.qualified, stored.name


def _with_dependents(own: Sequence[Stored], words: Sequence[str]) -> list[Stored]:
    """Return the objects that `words` name, the objects that they control, and the claims that they mount.

    The claims are included because a workload that is restored without them would start with empty volumes. Likewise,
    a Compose service would be open to other projects without its project's policies.
    """
    named = [stored for stored in own if any(is_named(stored, word) for word in words)]
    taken = {stored.key: stored for stored in _with_controlled(own, named)}
    claims = {stored.name: stored for stored in own if stored.plural == "persistentvolumeclaims"}
    workloads = [s.document for s in taken.values() if namespace_objects.pod_spec(s) and not s.controller]
    taken |= {claim.key: claim for user in users_in(workloads, claims) if (claim := claims.get(user.claim))}
    projects = set(map(isolation.project_of, workloads)) - {""}
    taken |= {s.key: s for s in own if s.plural == "networkpolicies" and isolation.project_of(s.document) in projects}
    return [stored for stored in own if stored.key in taken]


def _with_controlled(own: Sequence[Stored], controllers: Sequence[Stored]) -> list[Stored]:
    """Return `controllers`, and all objects of `own` that they control directly or indirectly."""
    taken = {stored.key: stored for stored in controllers}
    while True:
        owners = {stored.metadata.get("uid") for stored in taken.values()}
        more = {s.key: s for s in own if s.key not in taken and s.controller and s.controller.get("uid") in owners}
        if not more:
            return list(taken.values())
        taken |= more


def _require_same_people(own: Iterable[Stored], live: Live, name: str, backup: str) -> None:
    """Raise UserError if the live namespace has users that the saved namespace of the same name did not have.

    The name may have passed to another team, who must not get the saved Secrets and files. A namespace that its own
    team has only created again has no new users, and passes.
    """
    before = {one for stored in own if stored.plural == "rolebindings" for one in _subjects(stored.document, name)}
    now = {one for binding in live.bindings for one in people_of(binding, name)}
    if newcomers := sorted(now - before):
        raise UserError(
            f"backup {backup} has an earlier namespace {name}, and the present one has other users, who would get its "
            f"Secrets and files: {several(newcomers)}",
            f"`kybern backup run` backs the present one up. --backup {backup} --as NAME restores the earlier one "
            "beside it, and --merge instead of --as into it",
        )


def _subjects(binding: Document, namespace: str) -> Iterator[str]:
    """Yield a RoleBinding's subjects as text, such as "user ada" or "serviceaccount shop/web"."""
    for subject in binding.get("subjects") or ():
        home = f"{subject.get('namespace') or namespace}/" if subject["kind"] == "ServiceAccount" else ""
        yield f"{subject['kind'].lower()} {home}{subject['name']}"


def describe_access(stored: Stored, target: str) -> str:
    """Return a sentence that says whom a saved RoleBinding or role gives access."""
    if stored.plural != "rolebindings":
        return f"{stored} is named by a RoleBinding that exists"
    binding = namespace_objects.rewrite(stored, target, "")
    role = f"{binding['roleRef']['kind'].lower()} {binding['roleRef']['name']}"
    return f"{stored} gives the {role} to {', '.join(_subjects(binding, target)) or 'nobody'}"
