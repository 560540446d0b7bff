"""Removes a project, and the copies of files that nothing needs any more."""

from __future__ import annotations

from collections.abc import Callable, Collection
from datetime import UTC, datetime

import msgspec

from kybern.admin.compose.applying import following
from kybern.admin.compose.applying.objects import CLAIM, WORKLOADS, ObjectName, ProjectClient, format_name, references
from kybern.admin.compose.applying.state import State, record_in, record_name
from kybern.admin.compose.ownership import COPY, RECORD, foreign_content, is_applied, role_of
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.claims_at_stake import describe_claim
from kybern.api.helpers.volume_binding import StorageObject


async def delete_project(
    client: ProjectClient, *, volumes: bool, report: Callable[[str], object], external: Collection[ObjectName] = ()
) -> None:
    """Remove a project but for what is `external`; its data only with `volumes`, its namespace only if that is all.

    Raises:
        StatusError: the API refuses, or cannot be reached.
    """
    everything = await client.owned()
    deletable = [name for name in everything if name not in external]
    claims = [name for name in deletable if name[0] == CLAIM and role_of(everything[name]) != COPY]
    record, folders = record_name(client.project), []
    if volumes:
        for name in claims:
            claim = msgspec.convert(everything[name], StorageObject)
            report(f"Deleting the volume {describe_claim(claim, datetime.now(UTC))}.")
    else:
        folders = [str(entry.location) for entry in record_in(everything.get(record)).entries if entry.location.node]
    # The next apply finds the data through the record.
    sent = [following.record_name(client.project, name) for _, name in claims]
    kept = [*claims, record, *sent] if (claims or folders) and not volumes else []
    for name in deletable:
        if name not in kept:
            await client.delete(name)
            if role_of(everything[name]) != RECORD:
                report(f"{format_name(name)} removed")
    if kept and claims:
        report(f"Kept, with their data: {', '.join(map(format_name, claims))}. --volumes removes them.")
    if folders:
        report(f"The next apply uses {', '.join(folders)} again. --volumes forgets that, and leaves the files.")
    if not kept:
        await _delete_namespace(client, [name for name in everything if name in external], report, bool(deletable))


async def _delete_namespace(
    client: ProjectClient, external: list[ObjectName], report: Callable[[str], object], had_objects: bool
) -> None:
    name = ("Namespace", client.namespace)
    namespace = await client.find(name)
    if namespace is None or not is_applied(namespace, client.project):
        if not had_objects:
            report(f"There is nothing of {client.project} in the namespace {client.namespace}.")
        return
    declared = f"it holds {format_name(external[0])}" if external else ""
    if reason := declared or await foreign_content(client.api, client.project, client.namespace):
        report(f"Kept: {format_name(name)}, because {reason}.")
    else:
        await client.delete(name)
        report(f"{format_name(name)} removed")


async def delete_unused_copies(client: ProjectClient, state: State, needed: Collection[ObjectName]) -> None:
    """Remove the copies of files that are not `needed`, and that no pod or workload names. Raises StatusError."""
    unused = {name for name, document in state.owned.items() if role_of(document) == COPY and name not in needed}
    if not unused:
        return
    try:
        unused -= set(references(await client.labelled("Pod", *WORKLOADS)))
        revisions = await client.labelled("ReplicaSet", "ControllerRevision")
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise
        return
    # `kubectl rollout undo` needs the files of earlier revisions. Claims are too large to keep for all of those.
    unused -= {name for name in references(revisions) if name[0] != CLAIM}
    for name in sorted(unused):
        await client.delete(name)
