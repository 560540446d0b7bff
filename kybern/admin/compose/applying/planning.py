"""Finds out what an apply would change, and what stands in its way. It changes nothing: the API gets dry runs."""

from __future__ import annotations

import asyncio
import copy
import re
import shlex
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum

import msgspec

from kybern.admin.compose.applying.difference import differences
from kybern.admin.compose.applying.protections import Protection
from kybern.admin.compose.applying.renewal import Renewal
from kybern.admin.compose.cluster import rollout
from kybern.admin.compose.cluster.objects import (
    CLAIM,
    CRON_JOB,
    RESOURCES,
    WORKLOADS,
    ObjectName,
    ProjectClient,
    containers_of,
    format_name,
    name_of,
    references,
    service_of,
)
from kybern.admin.compose.cluster.state import State
from kybern.admin.compose.converting import ConvertedProject
from kybern.admin.compose.images import pinning
from kybern.admin.compose.mounted import locations_of
from kybern.admin.compose.notes import Note, Weight
from kybern.admin.compose.ownership import STOPPER, Document, is_applied, is_labelled, role_of
from kybern.api.errors import Reason, StatusError
from kybern.client.objects import path

_IMMUTABLE = re.compile("immutable|updates to statefulset spec|may not change once set")
# Refusals that may end when this apply has removed or changed another object.
_IN_USE = re.compile("already allocated|exceeded quota")
_NO_EXPANSION = "must support resize"


class Action(StrEnum):
    """What happens to an object, in the words of the report."""

    CREATE = "created"
    CHANGE = "changed"
    # The object cannot be changed, so it is deleted and created, as Compose recreates a container.
    REPLACE = "replaced"
    RUN_AGAIN = "started again"
    # The workload is unchanged, and gets new pods because the user asks for them.
    RECREATE = "recreated"
    KEEP = "unchanged"
    # A namespace or claim that is not the project's.
    BORROW = "exists, and is used as it is"


@dataclass(frozen=True)
class Step:
    """What happens to one object, and which of its fields differ."""

    action: Action
    details: Sequence[str] = ()
    # Whether it starts a stopped workload, which takes the fields back from whoever has stopped it.
    starts: bool = False


@dataclass
class Plan:
    """The changes of an apply."""

    steps: dict[ObjectName, Step] = field(default_factory=dict)
    # Objects that would run a present service twice, or keep its ports open. They are always removed.
    outdated: list[ObjectName] = field(default_factory=list)
    # Other objects that are no longer in the file.
    orphans: list[ObjectName] = field(default_factory=list)
    # Legacy (0.2.0): its copies of files lack the label of a copy, and old pods may still need them.
    unlabelled: list[ObjectName] = field(default_factory=list)
    # Workloads that hand a claim on to another. They are deleted first, and created again in their turn.
    stop_first: Sequence[ObjectName] = ()
    # Pods that are on their way out, and still write to a claim that another is to get.
    awaited: Sequence[ObjectName] = ()
    # Claims that are deleted once those workloads have stopped, and are created empty.
    renewed: Sequence[ObjectName] = ()
    # The claims that services go on with although their data has moved out.
    stale_claims: Sequence[str] = ()
    # What new Ingresses take over from the present ones.
    inherited: dict[ObjectName, Protection] = field(default_factory=dict)
    notes: list[Note] = field(default_factory=list)

    @property
    def changed_workloads(self) -> set[str]:
        """The names of the workloads that the apply creates or changes."""
        return {
            name for (kind, name), step in self.steps.items() if kind in WORKLOADS and step.action is not Action.KEEP
        }

    def changes_services(self, *, only_workloads: bool) -> bool:
        """Whether the apply changes anything that a rollback would undo, or else any workload."""
        others = self.outdated or any(step.action not in (Action.KEEP, Action.BORROW) for step in self.steps.values())
        return bool(self.changed_workloads or (others and not only_workloads))

    def renew(self, renewal: Renewal) -> None:
        """Delete anonymous volumes and their users first, and create all of them again."""
        self.stop_first = list(dict.fromkeys((*renewal.users, *self.stop_first)))
        self.renewed = renewal.claims
        self.steps |= dict.fromkeys((*renewal.users, *renewal.claims), Step(Action.CREATE))
        self.notes += renewal.notes

    def recreate(self, workload: Document, present: Document | None) -> None:
        """Give a workload new pods, unless it gets them anyway."""
        step = self.steps.get(name_of(workload))
        if present is not None and step is not None and step.action in (Action.KEEP, Action.CHANGE):
            action = Action.RUN_AGAIN if workload["kind"] == "Job" else Action.RECREATE
            self.steps[name_of(workload)] = replace(step, action=action)


async def make_plan(
    client: ProjectClient,
    converted: ConvertedProject,
    state: State,
    *,
    force: bool,
    renamed: Collection[str] = (),
    spared: Collection[ObjectName] = (),
) -> Plan:
    """Plan an apply. `force` overwrites the changes of others, and `renamed` is as for `removals`.

    The `spared` workloads stay as they are, even if they are stopped or have failed.

    Raises:
        StatusError: the API cannot be reached.
    """
    plan = removals(converted, state, renamed)
    plan.notes += await _unknown_classes(client, converted, state)

    async def examine(document: Document) -> Step | str:
        if name_of(document) in spared:
            return Step(Action.KEEP)
        try:
            return await _step(client, document, state, force=force)
        except StatusError as error:
            if error.code >= 500 or error.code in (401, 429):
                raise
            if error.reason == Reason.CONFLICT:
                return f"it was changed by others, and --force-conflicts overwrites that: {error.message}"
            if _IN_USE.search(error.message) and (plan.outdated or plan.orphans):
                return Step(Action.CHANGE if name_of(document) in state.owned else Action.CREATE)
            if document["kind"] == CLAIM and _NO_EXPANSION in error.message:
                return _cannot_grow(state.claims[document["metadata"]["name"]])
            return error.message

    manifests, files = converted.manifests(), _changed_files(converted, state)
    for document, outcome in zip(manifests, await asyncio.gather(*map(examine, manifests)), strict=True):
        if isinstance(outcome, Step):
            plan.steps[name_of(document)] = replace(outcome, details=files.get(name_of(document), outcome.details))
        else:
            plan.notes.append(Note("", format_name(name_of(document)), outcome, Weight.BLOCKS))
    return plan


async def _step(client: ProjectClient, document: Document, state: State, *, force: bool) -> Step | str:
    """What happens to an object, or why it cannot be applied."""
    kind, _ = name = name_of(document)
    present = state.owned.get(name) or await client.find(name)
    if present is not None and kind not in WORKLOADS and present["metadata"].get("deletionTimestamp"):
        return "it is being deleted; apply again when it is gone"
    is_own = present is None or is_applied(present, client.project)
    if present is not None and not is_own:
        if kind in ("Namespace", CLAIM):
            return Step(Action.BORROW)
        # Saved manifests that kubectl has applied are the project's.
        if not is_labelled(present, client.project):
            return f"it exists, and does not belong to {client.project}; rename it, declare it external, or delete it"
    if kind in WORKLOADS:
        document = pinning.keeping_images(document, present, {})
    step = await _try(client, document, present, force=force or kind == CLAIM)
    if isinstance(step, str) or step.action is not Action.KEEP:
        return (await _pod_security(client, document) if kind in (*WORKLOADS, CRON_JOB) else "") or step
    if present is not None and rollout.has_failed(present):
        return Step(Action.RUN_AGAIN)
    return step if is_own else Step(Action.CHANGE)


async def _try(
    client: ProjectClient, document: Document, present: Document | None, *, force: bool, retries: int = 3
) -> Step | str:
    try:
        result = await client.apply(document, force=force, dry_run=True)
    except StatusError as error:
        # The API examines nothing in a namespace that does not exist yet.
        if error.reason == Reason.NOT_FOUND and present is None:
            return _invalid_fields(document) or Step(Action.CREATE)
        if present is not None and not force and _is_only_stopped(present, error):
            step = await _try(client, document, present, force=True)
            return step if isinstance(step, str) else replace(step, starts=True)
        if present is None or not _needs_replacing(document["kind"], error):
            raise
        return Step(Action.REPLACE, [f"{cause.field} cannot be changed in place" for cause in error.causes])
    if present is None:
        return Step(Action.CREATE)
    # An earlier apply was interrupted while it replaced the workload.
    if present["metadata"].get("deletionTimestamp"):
        return Step(Action.REPLACE)
    if retries and result["metadata"].get("resourceVersion") != present["metadata"]["resourceVersion"]:
        # A controller has written to the object since it was read, which is no change by this apply. It may write
        # again, so the dry run is repeated too.
        present = await client.find(name_of(document)) or present
        return await _try(client, document, present, force=force, retries=retries - 1)
    details = differences(present, result)
    return Step(Action.CHANGE if details else Action.KEEP, details)


def _is_only_stopped(present: Document, error: StatusError) -> bool:
    """Whether an apply conflicts only with what has stopped a workload: no replicas, or `kybern compose stop`."""
    has_no_replicas = present.get("spec", {}).get("replicas") == 0
    return (
        error.reason == Reason.CONFLICT
        and bool(error.causes)
        and all(f'"{STOPPER}"' in c.message or (has_no_replicas and c.field == ".spec.replicas") for c in error.causes)
    )


def _cannot_grow(claim: Document) -> str:
    size = claim["spec"]["resources"]["requests"]["storage"]
    text = f"its storage class does not let volumes grow. Leave `size` or --volume-size at {size}"
    if not (storage_class := claim["spec"].get("storageClassName")):
        return text
    command = shlex.join(["kubectl", "patch", "storageclass", storage_class, "-p", '{"allowVolumeExpansion":true}'])
    return f"{text}, or allow growth: {command}"


def _invalid_fields(document: Document) -> str:
    # Only a project's first apply needs these modules, which take long to import.
    from kybern.api.defaults import apply_defaults  # noqa: PLC0415
    from kybern.api.validation import validate  # noqa: PLC0415

    resource, defaulted = RESOURCES[document["kind"]], copy.deepcopy(dict(document))
    apply_defaults(resource, defaulted)
    return "; ".join(f"{cause.field}: {cause.message}" for cause in validate(resource, defaulted, None))


async def _pod_security(client: ProjectClient, workload: Document) -> str:
    """Why the namespace would refuse a workload's pods. The API accepts the workload itself all the same."""
    template = workload["spec"].get("jobTemplate", workload)["spec"]["template"]
    metadata = {**template["metadata"], "generateName": f"{workload['metadata']['name']}-"}
    pod = msgspec.json.encode({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": template["spec"]})
    try:
        await client.api.ask("POST", path(RESOURCES["Pod"], client.namespace), {"dryRun": "All"}, pod)
    except StatusError as error:
        _, violates, rule = error.message.partition("violates PodSecurity")
        return f"its pod {violates}{rule}" if violates else ""
    return ""


async def _unknown_classes(client: ProjectClient, converted: ConvertedProject, state: State) -> list[Note]:
    """A claim's class cannot be corrected later."""
    new = (each for each in converted.shared if each["kind"] == CLAIM and each["metadata"]["name"] not in state.claims)
    if not (asked := {claim["spec"].get("storageClassName") for claim in new} - {None}):
        return []
    try:
        known = {document["metadata"]["name"] for document in await client.all("StorageClass")}
        known |= {volume["spec"].get("storageClassName") for volume in await client.all("PersistentVolume")}
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise
        return []
    return [Note("", "volumes", f"there is no storage class {name}", Weight.BLOCKS) for name in sorted(asked - known)]


def _needs_replacing(kind: str, error: StatusError) -> bool:
    """Whether only the old version stands in the way. For an invalid new one, the old one must not be deleted."""
    if kind not in (*WORKLOADS, "Service") or error.reason != Reason.INVALID or not error.causes:
        return False
    # The defaults of a rolling update stay when the strategy becomes Recreate.
    return all(_IMMUTABLE.search(c.message) or c.field == "spec.strategy.rollingUpdate" for c in error.causes)


def removals(converted: ConvertedProject, state: State, renamed: Collection[str] = ()) -> Plan:
    """Sort the objects that the file no longer asks for. `renamed` has the old names of its services. Pure."""
    workloads = [workload.document for workload in converted.workloads]
    desired = {*map(name_of, converted.manifests()), *converted.external, *references(workloads)}
    services = {service for workload in workloads for service in locations_of(workload)}
    copies = set(_mounted_at_binds(converted, state.workloads).values())
    replaced = [workload for workload in state.workloads if workload["metadata"]["name"] in renamed]
    others = [workload for workload in state.workloads if workload not in replaced]
    of_replaced = set(references(replaced)) - set(references(others))
    plan = Plan()
    for name, document in state.owned.items():
        if name in desired or name[0] == CLAIM or role_of(document):
            continue
        if name in copies:
            plan.unlabelled.append(name)
        elif (
            service_of(document) in services
            or name[0] == "Ingress"
            or name in of_replaced
            or service_of(document) in renamed
            or (name[0] == "Service" and name[1] in renamed)
        ):
            plan.outdated.append(name)
        else:
            plan.orphans.append(name)
    return plan


def _mounted_at_binds(converted: ConvertedProject, workloads: Iterable[Document]) -> dict[tuple[str, str], ObjectName]:
    """By service and mount path, the objects that workloads have in the place of a file or folder of the host."""
    binds = {workload.document["metadata"]["name"]: workload.binds for workload in converted.workloads}
    objects = {}
    for workload in workloads:
        volumes = {volume["name"]: volume for volume in workload["spec"]["template"]["spec"].get("volumes", ())}
        for container in containers_of(workload):
            for mount in container.get("volumeMounts", ()):
                name = next(references(volumes.get(mount["name"])), None)
                if name is not None and mount["mountPath"] in binds.get(workload["metadata"]["name"], ()):
                    objects[container["name"], mount["mountPath"]] = name
    return objects


def _changed_files(converted: ConvertedProject, state: State) -> dict[ObjectName, list[str]]:
    """How each new copy of files differs from the copy that it replaces. Pure."""
    documents = {name_of(document): document for document in converted.shared}
    before = _mounted_at_binds(converted, state.workloads)
    changes = {}
    for mount, name in _mounted_at_binds(converted, (each.document for each in converted.workloads)).items():
        old = before.get(mount, name)
        if old != name and old[0] == name[0] != CLAIM and old in state.owned and name in documents:
            lines = differences(state.owned[old], documents[name])
            changes[name] = [line for line in lines if not line.startswith(("metadata.", "type:"))]
    return changes
