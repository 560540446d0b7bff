"""Stops a namespace's workloads for an export, so that all its claims are read as of one moment.

`kybern namespace export --stop` calls `check` before it changes anything, and then `stop`. The workloads stay stopped,
and the export prints the `start_commands`. The parameter `every` has all of the namespace's objects, and `own` the
exported ones.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from cli.data.moving import objects
from cli.shared import writers
from cli.shared.reporting import Output
from kybern.backups.cluster_state import Stored
from kybern.claims import users
from kybern.client.objects import ObjectsClient
from kybern.document import Document

# By kind, how a warning describes the manifest of a stopped workload. The other kinds have 0 replicas.
_AT_REST = {"DaemonSet": "a selector that no node matches", "Job": "`suspend: true`", "CronJob": "`suspend: true`"}


def _workloads(every: Sequence[Stored]) -> list[Mapping[str, Any]]:
    """Return the workloads to stop.

    Those are all Deployments, StatefulSets and CronJobs, and the Jobs and DaemonSets that write to a claim.
    """
    workloads = [one.document for one in every if _is_workload(one)]
    writing = users.writers_of(workloads, _claims(every))
    always = (*writers.SCALED, "CronJob")
    return [each for each in workloads if each["kind"] in always or (each in writing and not users.is_operated(each))]


def _is_workload(one: Stored) -> bool:
    return one.document["kind"] in users.WORKLOAD_KINDS and "." not in one.plural and not one.finished


def _claims(every: Sequence[Stored]) -> dict[str, Document]:
    return {one.name: one.document for one in every if one.plural == objects.CLAIMS}


def check(every: Sequence[Stored]) -> None:
    """Raise UserError if stopping the namespace's workloads would delete data. Pure."""
    writers.check([each for each in _workloads(every) if not users.is_operated(each)], list(_claims(every).values()))


def warn_of_stopped(own: Sequence[Stored]) -> Iterator[str]:
    """Yield a warning for each workload that is exported in a stopped state, with the command to start it. Pure."""
    for one in (one for one in own if _is_workload(one) and writers.is_stopped(one.document)):
        if users.has_ended(one.document):
            continue
        state = _AT_REST.get(one.document["kind"], "0 replicas")
        yield f"warning: exported with {state}: {one}. To start it: {writers.start_command(one.document)}"


def start_commands(every: Sequence[Stored]) -> list[str]:
    """Return the kubectl commands that start the workloads again after `stop`. Pure."""
    running = (each for each in _workloads(every) if not (writers.is_stopped(each) or users.is_operated(each)))
    return sorted(map(writers.start_command, running))


async def stop(api: ObjectsClient, namespace: str, every: Sequence[Stored], output: Output) -> list[str]:
    """Stop the workloads, and return the other pods that may still write to a claim. Raises UserError, StatusError."""
    await writers.stop_all(api, namespace, _workloads(every), output)
    return await writers.writing_pods(api, namespace, _claims(every))
