"""Checks that the cluster has the objects which new pods need, and which the deploy does not create.

The API accepts a workload without them. Its old pods would then stop, and its new ones would wait for ever.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from cli.compose.cluster.objects import CLAIM, ObjectName, ProjectClient, name_of, references
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject
from cli.compose.notes import Note, Weight
from cli.compose.ownership import Document
from cli.shared.writers import is_stopped
from kybern.api.errors import Reason, StatusError
from kybern.formatting import kubectl


async def missing(
    client: ProjectClient, converted: ConvertedProject, state: State, changed: Iterable[Document]
) -> list[Note]:
    """Return a blocker for each Secret, ConfigMap or RuntimeClass that the workloads lack. Raises StatusError."""
    # A rename or a copy brings the other project's Secrets along.
    if state.record.parent is not None and state.record.parent.phase:
        return []
    known = {*state.owned, *state.others, *map(name_of, converted.shared)}
    needs = [(name_of(each)[1], name) for each in changed for name in sorted(_needs_of(each) - known)]
    lacking = await asyncio.gather(*(_is_absent(client, name) for _, name in needs))
    return [_blocker(*need, client.namespace) for need, lacks in zip(needs, lacking, strict=True) if lacks]


def _needs_of(workload: Document) -> set[ObjectName]:
    pod = workload["spec"]["template"]["spec"]
    runtime = {("RuntimeClass", pod["runtimeClassName"])} if "runtimeClassName" in pod else set()
    return set() if is_stopped(workload) else runtime | {name for name in references(pod) if name[0] != CLAIM}


async def _is_absent(client: ProjectClient, name: ObjectName) -> bool:
    try:
        return await client.find(name) is None
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise
        return False


def _blocker(service: str, name: ObjectName, namespace: str) -> Note:
    if name[0] == "RuntimeClass":
        return Note(service, "runtime", f"it cannot start, because there is no RuntimeClass {name[1]}", Weight.BLOCKS)
    field, *kind = ("secrets", "secret", "generic") if name[0] == "Secret" else ("configs", "configmap")
    command = kubectl(namespace, "create", *kind, name[1], "--from-file=KEY=FILE")
    text = f"it cannot start without {name[1]}. Give that a `file:` which this computer has, or run `{command}`"
    return Note(service, field, text, Weight.BLOCKS)
