"""Orders the deletions of `down` and `rm`. A service ends before those that it depends on.

`deletions.py` has decided which objects are deleted. A plan stores the project's record of mounts first, and then
deletes the CronJobs, the one-off pods of `run` and of scheduled tasks, the workloads, the other objects, and last the
namespace. `has_recovered` means that the last deploy had failed or was interrupted, and has become healthy since.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from cli.compose.cluster import shutdown
from cli.compose.cluster.objects import CLAIM, CRON_JOB, WORKLOADS, ObjectName, format_name
from cli.compose.cluster.slots import EARLIER, secret_name
from cli.compose.cluster.state import State
from cli.compose.execute.base import Plan
from cli.compose.execute.objects import Delete, DeleteNamespace
from cli.compose.execute.pods import AwaitStopped, EndOneOffs
from cli.compose.execute.records import StoreRecord
from cli.compose.ownership import RECORD, role_of
from cli.compose.plan.deletions import Deletion
from cli.compose.plan.sequence import Operations
from cli.compose.releases.state_machine import TakenDown
from kybern.api.records.ingress.ingress_order import width


@dataclass(frozen=True)
class DownOptions:
    """The options of `down` and `rm`."""

    volumes: bool = False
    all_data: bool = False
    # Overrides the pods' termination grace period, in seconds.
    grace: int | None = None


def plan_down(
    state: State, deletion: Deletion, options: DownOptions, *, owns_namespace: bool, has_recovered: bool = False
) -> Plan:
    """Plan the removal of a whole project, and of its namespace if it owns that and nothing else is left in it."""
    operations = Operations(state, has_recovered=has_recovered)
    if state.owned:
        _end_workloads(operations, state, deletion, None, options)
    kept: set[ObjectName] = set()
    # Keep the history, so that `--rollback` still works. Many projects are updated with `down` and `up`, and many
    # people type `down` when an update has failed.
    if deletion.keeps_data and not options.volumes:
        operations.note("for a later --rollback", TakenDown(set(state.owned)))
        kept = state.history.needs | {secret_name(state.project, slot) for slot in (*state.history.entries, EARLIER)}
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


def plan_removal(
    state: State, deletion: Deletion, services: Collection[str], options: DownOptions, *, has_recovered: bool = False
) -> Plan:
    """Plan the removal of some services."""
    operations = Operations(state, has_recovered=has_recovered)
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
