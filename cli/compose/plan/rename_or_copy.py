"""Plans what `--rename-from` and `--copy-from` add to `up`. docs/design/compose-plans.md has the order.

Both options give a project the data of another, its *parent*, which is in another namespace. The parent's claims are
backed up, and restored as the new project's. A copy leaves the parent running. A rename stops the parent before a last
backup, and then deletes its workloads.

`up.py` calls `take_data` before it applies the objects, and `finish` afterwards. The new project's record (the
ConfigMap with its decisions about mounts) holds the *phase*, so that an interrupted command can be typed again. The
phase is `filling` until the claims have their files, `filled` until the objects are applied, and empty afterwards.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec import structs

from cli.compose.cluster.objects import CLAIM, CRON_JOB, WORKLOADS, name_of
from cli.compose.cluster.parents import Inheritance, claim_like, command_for
from cli.compose.cluster.state import State
from cli.compose.execute.base import Operation
from cli.compose.execute.data import NoteFiles
from cli.compose.execute.objects import Delete, Mark
from cli.compose.execute.parent_data import BackUpParent, CopyObject, Inherit, InParent, RevokeGrant
from cli.compose.execute.pods import EndOneOffs
from cli.compose.execute.records import StoreRecord
from cli.compose.mounted import Parent, Record
from cli.compose.observe import folder_changes
from cli.compose.observe.added_by_hand import added_to
from cli.compose.observe.observation import Goal
from cli.compose.ownership import Document
from cli.compose.plan.guards.demands import Demands
from cli.compose.plan.lifecycle import plan_stop
from cli.compose.plan.sequence import Operations
from kybern.api.records.import_marks import MOVED_OUT, RENAMED_TO
from kybern.api.records.ingress.ingress_annotations import auth_secret

_RENAMED = "the project has a new name"


def take_data(operations: Operations, goal: Goal, demands: Demands, record: Record) -> Record:
    """Add the operations that fill the claims from the parent project, and return the record to store next.

    That record has the phase `filled`. From then on the new services may write, so a rename never fills the claims
    again.
    """
    if (taken := goal.inheritance) is None:
        return record
    if taken.parent.phase == "filling":
        operations.add(*_fill(goal, taken))
        demands.stopped = [name for name in goal.state.owned if name[0] in (CRON_JOB, *WORKLOADS)]
    secrets = {name for each in demands.inherited.values() for name in each.names}
    # Copy the password Secrets of all of the parent's routes now. A copy may get its host name from a later command,
    # which must not copy Secrets from the parent.
    for ingress in (each for (kind, _), each in taken.state.owned.items() if kind == "Ingress"):
        secrets.add(auth_secret(ingress["metadata"].get("annotations", {}), taken.parent.namespace))
    for (kind, name), document in taken.by_hand.items() if goal.options.parent is not None else ():
        if (kind, name) in goal.converted.external or (kind == "Secret" and name in secrets):
            operations.add(CopyObject("the project uses it", document))
    if not taken.parent.phase:
        return record
    return structs.replace(record, parent=structs.replace(taken.parent, phase="filled"))


def finish(operations: Operations, goal: Goal, record: Record) -> Record:
    """Add the deletion of a renamed project's old Ingresses and protected Services, and return the final record.

    They are deleted last, because the new ones take over their protections.
    """
    if (taken := goal.inheritance) is None or not (parent := taken.parent).phase:
        return record
    if not parent.is_copy and taken.state.owned:
        operations.add(*_in(parent, _remove(taken.state, "Ingress")))
        down = f"{command_for(parent.project, parent.namespace)} down --volumes --all-data"
        operations.tell(
            f"Role bindings, quotas and earlier backups stay with the namespace {parent.namespace}.",
            f"So do the old volumes, until you type `{down}`.",
        )
    return structs.replace(record, parent=structs.replace(parent, phase=""))


def _fill(goal: Goal, taken: Inheritance) -> Iterator[Operation]:
    parent, own = taken.parent, goal.state
    new_name = str(Parent(own.project, own.namespace))
    must_copy = taken.due and not taken.has_files
    if must_copy:
        yield BackUpParent("for the copy" if parent.is_copy else "so that the stop is short", parent)
    yield StoreRecord("no service may start without its data", own.record)
    if taken.labels:
        yield Mark(f"{parent} has that Pod Security", ("Namespace", own.namespace), "labels", taken.labels)
    if taken.annotations:
        yield Mark(f"{parent} has those hosts", ("Namespace", own.namespace), "annotations", taken.annotations)
    if own.workloads:
        yield from _stop(own)
    if not parent.is_copy:
        yield from _in(parent, _stop(taken.state))
        marks = {MOVED_OUT: parent.project, RENAMED_TO: new_name}
        yield from _in(parent, (Mark(_RENAMED, (CLAIM, claim), "annotations", marks) for claim in taken.due))
        if must_copy:
            yield BackUpParent("nothing writes any more", parent, is_final=True)
    if must_copy:
        claims = {name: _claim(goal, taken, name) for name in taken.due}
        yield Inherit("present files go to the trash" if own.workloads else "", parent, claims, goal.converted)
    elif taken.due:
        yield RevokeGrant("an earlier try has brought the files")
    for claim, folder in goal.converted.folders.items():
        if claim in taken.due and (sent := folder_changes.recorded(taken.state, claim)) is not None:
            yield NoteFiles("to tell later changes", folder_changes.Update(claim, folder.path, sent))
    if not parent.is_copy:
        yield from _in(parent, [StoreRecord(_RENAMED, structs.replace(taken.state.record, renamed_to=new_name))])
        yield from _in(parent, _remove(taken.state, CRON_JOB, *WORKLOADS, "Service"))


def _stop(state: State) -> Iterator[Operation]:
    yield EndOneOffs("they may write", "one-off pods")
    yield from plan_stop(state, list(map(name_of, state.workloads)), None).operations


def _remove(state: State, *kinds: str) -> Iterator[Operation]:
    """Return the deletions of the objects of these kinds. A Service with protections goes with the Ingresses."""
    kind_of = {name: "Ingress" if added_to(each, state.project) else name[0] for name, each in state.owned.items()}
    return (Delete(_RENAMED, name, is_silent=True) for name, kind in kind_of.items() if kind in kinds)


def _in(parent: Parent, operations: Iterable[Operation]) -> Iterator[Operation]:
    return (InParent(operation.cause, parent, operation) for operation in operations)


def _claim(goal: Goal, taken: Inheritance, name: str) -> Document:
    """Return the manifest of a claim like the parent's, with the file's settings taking precedence."""
    like = claim_like(taken.state, name, goal.converted.project)
    own = next((each for each in goal.converted.shared if name_of(each) == (CLAIM, name)), like)
    parts = {part: like["metadata"][part] | own["metadata"].get(part, {}) for part in ("labels", "annotations")}
    return {**like, "metadata": {"name": name, **parts}, "spec": like["spec"] | own["spec"]}
