"""Orders the deletions of `down` and `rm`. A service ends before those that it depends on.

`deletions.py` has decided which objects are deleted. A plan stores the project's record of mounts first, and then
deletes the CronJobs, the one-off pods of `run` and of scheduled tasks, the workloads, the other objects, and last the
namespace.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, replace

from msgspec import structs

from cli.compose import naming
from cli.compose.cluster import shutdown
from cli.compose.cluster.history import PARTS, History
from cli.compose.cluster.objects import CLAIM, CRON_JOB, WORKLOADS, ObjectName, format_name, name_of
from cli.compose.cluster.state import State
from cli.compose.execute.base import Plan
from cli.compose.execute.objects import Delete, DeleteNamespace
from cli.compose.execute.pods import AwaitStopped, EndOneOffs
from cli.compose.execute.records import RecordDeploy, StoreRecord
from cli.compose.ownership import RECORD, role_of
from cli.compose.plan import what_ran
from cli.compose.plan.deletions import Deletion
from cli.compose.plan.sequence import Operations
from kybern.api.records.ingress.ingress_order import width


@dataclass(frozen=True)
class DownOptions:
    """The options of `down` and `rm`."""

    volumes: bool = False
    all_data: bool = False
    # Overrides the pods' termination grace period, in seconds.
    grace: int | None = None


def plan_down(state: State, deletion: Deletion, options: DownOptions, *, owns_namespace: bool) -> Plan:
    """Plan the removal of a whole project, and of its namespace if it owns that and nothing else is left in it."""
    operations = Operations(state)
    if state.owned:
        _end_workloads(operations, state, deletion, None, options)
    kept: set[ObjectName] = set()
    # The history is kept with the data. Many projects are updated with `down` and `up`, and then need a way back.
    if deletion.keeps_data and not options.volumes:
        if (history := _taken_down(state)) != state.history:
            operations.add(RecordDeploy("for a later --rollback", history))
        kept = history.needs | {naming.history_secret(state.project, part) for part in PARTS}
    _delete_rest(operations, state, deletion, kept)
    namespace = ("Namespace", state.namespace)
    if deletion.keeps_data:
        return Plan(operations.all)
    if owns_namespace and deletion.spared:
        operations.tell(f"Kept: {format_name(namespace)}, because it holds {format_name(deletion.spared[0])}.")
    elif owns_namespace:
        operations.add(DeleteNamespace("an apply has created it", namespace, deletion.record))
    elif not deletion.doomed:
        operations.tell(f"There is nothing of {state.project} in the namespace {state.namespace}.")
    return Plan(operations.all, ends_project=True)


def _taken_down(state: State) -> History:
    """Return the history after `down`. From then on, only its last entry says what ran, and which routes led there."""
    if state.history.current.is_down or (revision := (entry := what_ran.present_entry(state)).revision) is None:
        return state.history
    # An Ingress that the last deploy has applied and the cluster lacks was deleted by hand.
    gone = {name for name in state.applied if name[0] == "Ingress" and name not in state.owned}
    revision = structs.replace(revision, shared=[each for each in revision.shared if name_of(each) not in gone])
    return replace(state.history, current=replace(entry, packed=revision.pack(), is_down=True, stamps={}, starts=()))


def plan_removal(state: State, deletion: Deletion, services: Collection[str], options: DownOptions) -> Plan:
    """Plan the removal of some services."""
    operations = Operations(state)
    _end_workloads(operations, state, deletion, services, options)
    _delete_rest(operations, state, deletion, ())
    return Plan(operations.all)


def _end_workloads(
    operations: Operations, state: State, deletion: Deletion, services: Collection[str] | None, options: DownOptions
) -> None:
    operations.tell(*deletion.warnings)
    if deletion.record is not None:
        operations.add(StoreRecord("the next apply must know where the data is", deletion.record))
    for name in deletion.doomed:
        if name[0] == CRON_JOB:
            operations.add(Delete("no task may start while its service ends", name))
    operations.add(EndOneOffs("their services go", "one-off pods", services, options.grace))
    workloads = [name for name in deletion.doomed if name[0] in WORKLOADS]
    for group in shutdown.in_stop_order(workloads, shutdown.dependencies(state)):
        operations.add(*(Delete("", name) for name in group))
        operations.add(AwaitStopped("", group, options.grace, is_silent=True))


def _delete_rest(operations: Operations, state: State, deletion: Deletion, kept: Collection[ObjectName]) -> None:
    for name in sorted(deletion.doomed, key=lambda name: width(state.owned[name]), reverse=True):
        if name[0] not in (CRON_JOB, *WORKLOADS) and name not in kept:
            role = role_of(state.owned[name])
            cause = "--volumes" if name[0] == CLAIM and not role else "its services go"
            operations.add(Delete(cause, name, is_silent=role == RECORD))
    operations.tell(*deletion.remarks)
