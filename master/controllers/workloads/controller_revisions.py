"""Revisions of a workload's template, kept as ControllerRevisions: what `kubectl rollout history` and `undo` read."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import msgspec

from kybern.api import wellknown
from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.apps import CONTROLLER_REVISIONS, STATEFUL_SETS
from kybern.api.syntax.names import derived
from kybern.api.types import Object
from kybern.api.types.workloads import ControllerRevision
from kybern.client.fenced import FencedClient
from master.controllers.workloads.deployments.revisions import same_template, template_hash

HASH = "controller-revision-hash"
# What the revisions of a StatefulSet have instead.
_STATEFUL_HASH = "controller.kubernetes.io/hash"

Template = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class Plan:
    """The current template's revision, the write it needs, and the revisions to prune."""

    name: str
    create: dict[str, Any] | None
    renumber: tuple[ControllerRevision, int] | None
    forget: tuple[ControllerRevision, ...]


def template_of(revision: ControllerRevision) -> Template:
    """The template that a revision holds."""
    template = ((revision.data.get("spec") or {}).get("template")) or {}
    return {k: v for k, v in template.items() if k != "$patch"}


def name_of(owner: Object, mark: str) -> str:
    """The name of the owner's revision with this template hash."""
    return derived(owner.name, f"-{mark}")


def hash_of(name: str) -> str:
    """The template's hash, from the name of its revision."""
    return name.rpartition("-")[2]


def named_after(owner: Object, revision: ControllerRevision) -> bool:
    """Whether a revision was made for a workload of this name, such as one deleted with `--cascade=orphan`."""
    return revision.name == name_of(owner, hash_of(revision.name))


def plan(
    owner: Object, template: Template, revisions: Collection[ControllerRevision], used: Collection[str], limit: int
) -> Plan:
    """Plan an owner's history. `used` names the revisions that pods still use."""
    ordered = sorted(revisions, key=lambda r: (r.revision, r.name))
    highest = ordered[-1].revision if ordered else 0
    same = next((r for r in reversed(ordered) if same_template(template_of(r), template)), None)
    create, renumber = None, None
    if same is None:
        taken = {r.name for r in revisions}
        collisions = 0
        while (name := name_of(owner, template_hash(template, collisions))) in taken:
            collisions += 1
        create = _document(owner, name, template, highest + 1)
    else:
        name = same.name
        if same.revision != highest:
            renumber = (same, highest + 1)
    # A negative limit keeps everything.
    old = [r for r in ordered if r.name != name and r.name not in used and limit >= 0]
    # A DaemonSet's limit also counts the earlier revisions that are in use.
    counted = len(old) if owner.kind == STATEFUL_SETS.kind else sum(r.name != name for r in ordered)
    return Plan(name, create, renumber, tuple(old[: max(0, counted - limit)]))


def _document(owner: Object, name: str, template: Template, number: int) -> dict[str, Any]:
    labels = (template.get("metadata") or {}).get("labels") or {}
    # `kubectl rollout undo` restores them. The last applied configuration would double the size.
    annotations = {k: v for k, v in owner.metadata.annotations.items() if k != wellknown.ANNOTATION_LAST_APPLIED}
    data = {"spec": {"template": {**template, "$patch": "replace"}}}
    return {
        "apiVersion": CONTROLLER_REVISIONS.api_version,
        "kind": CONTROLLER_REVISIONS.kind,
        "metadata": {
            "name": name,
            "namespace": owner.namespace,
            "labels": {**labels, _STATEFUL_HASH if owner.kind == STATEFUL_SETS.kind else HASH: hash_of(name)},
            **({"annotations": annotations} if annotations else {}),
            "ownerReferences": [owner.owner_reference()],
        },
        # Go clients compare these bytes with their own, whose keys are sorted.
        "data": msgspec.json.decode(msgspec.json.encode(data, order="sorted")),
        "revision": number,
    }


async def keep(client: FencedClient, owner: Object, todo: Plan) -> None:
    """Apply the plan."""
    if todo.create is not None:
        try:
            await client.create(CONTROLLER_REVISIONS, todo.create, owner.namespace)
        except StatusError as error:
            if error.reason != Reason.ALREADY_EXISTS:
                raise
    if todo.renumber is not None:
        revision, number = todo.renumber
        await client.patch(CONTROLLER_REVISIONS, revision.name, {"revision": number}, owner.namespace)
    for old in todo.forget:
        try:
            await client.delete(CONTROLLER_REVISIONS, old.name, old.namespace, uid=old.uid)
        except StatusError as error:
            if error.reason not in (Reason.NOT_FOUND, Reason.CONFLICT):
                raise


def template_by_name(revisions: Sequence[ControllerRevision], name: str, present: Template) -> Template:
    """The template of a revision; the current one when it is not known."""
    return next((template_of(r) for r in revisions if r.name == name), present)
