"""Finds out what a deploy would change in each object, and what blocks it, by sending the manifests as dry runs.

`observation.py` calls `try_out` before a plan is made. Each manifest gets a `Step`, such as create, change, replace or
keep, or a *blocker*, which is a note that refuses the deploy. So a manifest that the API would reject stops the command
before any service has changed. An object that is known to match its manifest (`in_place.py`) needs no dry run.
"""

from __future__ import annotations

import asyncio
import copy
import re
import shlex
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum

import msgspec

from cli.compose.cluster import rollout, unbound_claims
from cli.compose.cluster.objects import (
    CLAIM,
    CRON_JOB,
    RESOURCES,
    WORKLOADS,
    ObjectName,
    ProjectClient,
    format_name,
    name_of,
)
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject
from cli.compose.images import cluster_images
from cli.compose.notes import Note, Weight
from cli.compose.observe import prerequisites
from cli.compose.observe.difference import Difference, differences
from cli.compose.observe.in_place import as_stored, is_in_place
from cli.compose.observe.leftovers import mounted_at_binds
from cli.compose.ownership import Document, is_applied, is_labelled
from cli.shared.writers import replicas_before
from kybern.api.errors import Reason, StatusError
from kybern.api.records.compose.finished_pods import STOPPER
from kybern.claims.users import has_ended
from kybern.client.objects import path
from kybern.formatting import argument, claim_argument

_IMMUTABLE = re.compile("immutable|updates to statefulset spec|may not change once set|only a bound claim")
# Matches the refusals that may go away once this deploy has removed or changed another object.
_IN_USE = re.compile("already allocated|exceeded quota")
_NO_EXPANSION = "must support resize"


class Action(StrEnum):
    """The action that a deploy takes on an object. The values are the words that the command prints."""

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
    """A deploy's action on one object, and the object's fields that differ."""

    action: Action
    details: Sequence[str] = ()
    # Whether the step starts a stopped workload. It then has to overwrite the fields of the manager that stopped it.
    starts: bool = False

    @property
    def changes(self) -> bool:
        """Whether the step writes the object."""
        return self.action not in (Action.KEEP, Action.BORROW)

    @property
    def replaces_pods(self) -> bool:
        """Whether the step gives an existing workload new containers, and does not only change their number."""
        in_template = any(isinstance(each, Difference) and each.is_of_pods for each in self.details)
        return in_template or self.action in (Action.REPLACE, Action.RECREATE)


async def try_out(
    client: ProjectClient,
    converted: ConvertedProject,
    state: State,
    *,
    force: bool,
    frees_some: bool,
    spared: Collection[ObjectName],
) -> tuple[dict[ObjectName, Step], list[Note]]:
    """Return the step for each manifest, and a blocker for each that cannot be applied. Raises StatusError.

    `force` overwrites the changes of others. `frees_some` says that the deploy may remove objects, so that a taken port
    or a full quota is no blocker. The `spared` objects stay as they are, even if they are stopped or have failed.
    """
    steps: dict[ObjectName, Step] = {}
    notes = await _unknown_classes(client, converted, state)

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
            if _IN_USE.search(error.message) and frees_some:
                return Step(Action.CHANGE if name_of(document) in state.owned else Action.CREATE)
            if document["kind"] == CLAIM and _NO_EXPANSION in error.message:
                return _cannot_grow(state.claims[document["metadata"]["name"]])
            if error.reason == Reason.FORBIDDEN and _is_settled(document, state):
                return Step(Action.KEEP)
            return error.message

    manifests, files = converted.manifests(), _changed_files(converted, state)
    for document, outcome in zip(manifests, await asyncio.gather(*map(examine, manifests)), strict=True):
        if isinstance(outcome, Step):
            steps[name_of(document)] = replace(outcome, details=files.get(name_of(document), outcome.details))
        else:
            notes.append(Note("", format_name(name_of(document)), outcome, Weight.BLOCKS))
    changed = (each for each in manifests if each["kind"] in WORKLOADS and name_of(each) in steps)
    changed = (each for each in changed if steps[name_of(each)].changes)
    return steps, [*notes, *await prerequisites.missing(client, converted, state, changed)]


def _is_settled(document: Document, state: State) -> bool:
    """Return whether an object needs no change, for a user whose role forbids even the dry run."""
    name = name_of(document)
    if name[0] == "Namespace":
        return bool(state.owned)
    if name not in state.owned or rollout.has_failed(state.owned[name]):
        return False
    # A field that was removed from the file shows only in a comparison with the last deploy's manifest. The history has
    # no manifests of claims and copies of files, so their names have to do.
    is_as_before = state.last_manifests.get(name) == document or name in state.history.needs
    return is_as_before and is_part({**document, "apiVersion": None}, state.owned[name])


def is_part(wanted: object, stored: object) -> bool:
    """Return whether a stored value has all that a manifest asks for.

    It may have more, because the API adds defaults, and it may lack empty values, which the API drops.
    """
    if isinstance(wanted, dict) and isinstance(stored, dict):
        return all(is_part(as_stored(key, value), stored.get(key)) for key, value in wanted.items())
    if isinstance(wanted, list) and isinstance(stored, list):
        return len(wanted) == len(stored) and all(map(is_part, wanted, stored))
    return wanted is None or wanted == stored or (not wanted and stored is None)


async def _step(client: ProjectClient, document: Document, state: State, *, force: bool) -> Step | str:
    """Return the step for one manifest, or the reason why it cannot be applied."""
    kind, _ = name = name_of(document)
    present = state.owned.get(name) or state.others.get(name) or await client.find(name)
    if present is not None and kind not in WORKLOADS and present["metadata"].get("deletionTimestamp"):
        return "it is being deleted; apply again when it is gone"
    is_own = present is None or is_applied(present, client.project)
    if present is not None and not is_own:
        if kind in ("Namespace", CLAIM):
            return Step(Action.BORROW)
        # An object with the project's label is adopted: it comes from exported manifests that kubectl has applied.
        if not is_labelled(present, client.project):
            return f"it exists, and does not belong to {client.project}; rename it, declare it external, or delete it"
    if kind == "Namespace" and present is not None:
        # A namespace's manifest holds only the project's label, which this namespace has already.
        return Step(Action.KEEP)
    if kind == CLAIM and present is not None and (problem := _other_class(document, present, client.namespace)):
        return problem
    if kind in WORKLOADS:
        document = cluster_images.keeping_images(document, present, {})
    if present is None or not is_in_place(document, present, client.project):
        step, refusal = await asyncio.gather(
            dry_run_object(client, document, present, force=force or kind == CLAIM), _pod_security(client, document)
        )
        if isinstance(step, Step) and present is not None and _only_repeats(document, present, step):
            return Step(Action.KEEP, starts=True)
        if isinstance(step, str) or step.action is not Action.KEEP:
            return refusal or step
    else:
        step = Step(Action.KEEP)
    if present is not None and rollout.has_failed(present):
        return Step(Action.RUN_AGAIN)
    return step if is_own else Step(Action.CHANGE)


def _only_repeats(document: Document, present: Document, step: Step) -> bool:
    """Return whether a step would do nothing but restart a service that has finished its work."""
    is_same_size = replicas_before(present) == document.get("spec", {}).get("replicas")
    return step.starts and has_ended(present) and is_same_size and len(step.details) == 1


async def dry_run_object(
    client: ProjectClient, document: Document, present: Document | None, *, force: bool, retries: int = 3
) -> Step | str:
    """Send a manifest as a dry run, and return its step or the reason why it is invalid. Raises StatusError."""
    try:
        result = await client.apply(document, force=force, dry_run=True)
    except StatusError as error:
        # The API examines nothing in a namespace that does not exist yet.
        if error.reason == Reason.NOT_FOUND and present is None:
            return _invalid_fields(document) or Step(Action.CREATE)
        if present is not None and not force and _is_only_stopped(present, error):
            step = await dry_run_object(client, document, present, force=True)
            return step if isinstance(step, str) else replace(step, starts=True)
        if present is None or not _needs_replacing(present, error):
            raise
        if document["kind"] == CLAIM and (reason := await unbound_claims.why_needed(client, present)):
            return f"it cannot be changed in place, and cannot be replaced: {reason}"
        return Step(Action.REPLACE, [f"{cause.field} cannot be changed in place" for cause in error.causes])
    if present is None:
        return Step(Action.CREATE)
    # An earlier deploy was interrupted while it replaced the workload.
    if present["metadata"].get("deletionTimestamp"):
        return Step(Action.REPLACE)
    if retries and result["metadata"].get("resourceVersion") != present["metadata"]["resourceVersion"]:
        # A controller has written to the object since it was read, and its write would show up as this deploy's change.
        # So read the object again, and repeat the dry run.
        present = await client.find(name_of(document)) or present
        return await dry_run_object(client, document, present, force=force, retries=retries - 1)
    details = differences(present, result)
    return Step(Action.CHANGE if details else Action.KEEP, details)


def _is_only_stopped(present: Document, error: StatusError) -> bool:
    """Return whether a conflict is only about the fields that keep a workload stopped.

    Those are the fields of `kybern compose stop`, and the replicas if somebody has scaled the workload to 0.
    """
    has_no_replicas = present.get("spec", {}).get("replicas") == 0
    return (
        error.reason == Reason.CONFLICT
        and bool(error.causes)
        and all(f'"{STOPPER}"' in c.message or (has_no_replicas and c.field == ".spec.replicas") for c in error.causes)
    )


def _other_class(document: Document, present: Document, namespace: str) -> str:
    """Return the problem and its remedy if the file names another storage class than a claim keeps; otherwise ""."""
    new, old = (each["spec"].get("storageClassName") for each in (document, present))
    if not new or old in (None, new) or unbound_claims.is_unbound(present):
        return ""
    name, text = name_of(document)[1], f"it has the class {old or 'of no name'}, and the file names {new}"
    if not present["spec"].get("volumeName"):
        return f"{text}. It cannot be replaced while it awaits data; see `kybern why pvc/{name} -n {namespace}`"
    return (
        f"{text}. Move its data first: `kybern volume move {claim_argument(namespace, name)} --class {argument(new)}`"
    )


def _cannot_grow(claim: Document) -> str:
    size = claim["spec"]["resources"]["requests"]["storage"]
    text = f"its storage class does not let volumes grow. Leave `size` or --volume-size at {size}"
    if not (storage_class := claim["spec"].get("storageClassName")):
        return text
    command = shlex.join(["kubectl", "patch", "storageclass", storage_class, "-p", '{"allowVolumeExpansion":true}'])
    return f"{text}, or have an administrator allow growth: {command}"


def _invalid_fields(document: Document) -> str:
    # Only a project's first deploy needs these modules, which take long to import.
    from kybern.api.defaults import apply_defaults  # noqa: PLC0415
    from kybern.api.validation import validate  # noqa: PLC0415

    resource, defaulted = RESOURCES[document["kind"]], copy.deepcopy(dict(document))
    apply_defaults(resource, defaulted)
    return "; ".join(f"{cause.field}: {cause.message}" for cause in validate(resource, defaulted, None))


async def _pod_security(client: ProjectClient, workload: Document) -> str:
    """Return why Pod Security would refuse a workload's pods, or "". The API accepts the workload in any case."""
    if workload["kind"] not in (*WORKLOADS, CRON_JOB):
        return ""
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
    """Return a blocker for each storage class that a new or unbound claim names and the cluster lacks."""
    settled = state.claims.keys() - state.unbound
    new = (each for each in converted.shared if each["kind"] == CLAIM and each["metadata"]["name"] not in settled)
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


def _needs_replacing(present: Document, error: StatusError) -> bool:
    """Return whether the API has refused a manifest only because the existing object cannot be changed that way.

    If the manifest has any other fault, the old object must not be deleted, because the new one could not be created.
    """
    kind = present["kind"]
    is_replaceable = unbound_claims.is_unbound(present) if kind == CLAIM else kind in (*WORKLOADS, "Service")
    if not is_replaceable or error.reason != Reason.INVALID or not error.causes:
        return False
    # The defaults of a rolling update stay when the strategy becomes Recreate.
    return all(_IMMUTABLE.search(c.message) or c.field == "spec.strategy.rollingUpdate" for c in error.causes)


def _changed_files(converted: ConvertedProject, state: State) -> dict[ObjectName, list[str]]:
    """Return for each new copy of mounted files how it differs from the copy that it replaces. Pure."""
    documents = {name_of(document): document for document in converted.shared}
    before = mounted_at_binds(converted, state.workloads)
    changes = {}
    for mount, name in mounted_at_binds(converted, (each.document for each in converted.workloads)).items():
        old = before.get(mount, name)
        if old != name and old[0] == name[0] != CLAIM and old in state.owned and name in documents:
            lines = differences(state.owned[old], documents[name])
            changes[name] = [line for line in lines if not line.startswith(("metadata.", "type:"))]
    return changes
