"""Finds the mounted files that were edited on this computer since a container got its copy of them.

Under Docker, `exec proxy nginx -t` tests the edited configuration. Here it would approve that of the last `up`.
"""

from __future__ import annotations

import asyncio

from cli.compose.cluster.objects import CLAIM, ObjectName, ProjectClient, name_of
from cli.compose.cluster.state import read_state
from cli.compose.convert.conversion import convert
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.convert.storage.copies import without_attributes
from cli.compose.draft import renames
from cli.compose.load.project import Project
from cli.compose.mounted import COPY_PREFIX
from cli.compose.observe import folder_changes
from cli.compose.observe.leftovers import mounted_objects


async def edited_paths(client: ProjectClient, project: Project, service: str) -> list[str]:
    """Return the mount paths at which the service with this DNS label has older files than this computer.

    Raises UserError and StatusError.
    """
    state = await read_state(client)
    settings = renames.on_top_of(ConvertOptions(), state, project, ())
    converted = await asyncio.to_thread(convert, project, settings, client.namespace)
    wanted = mounted_objects(each.document for each in converted.workloads)
    contents = {name_of(each): each for each in converted.shared}

    async def is_edited(old: ObjectName, new: ObjectName) -> bool:
        # A copy is named after its contents.
        if old[1].startswith(COPY_PREFIX):
            return without_attributes(old[1]) != without_attributes(new[1])
        if old[0] == CLAIM:
            folder, sent = converted.folders.get(old[1]), folder_changes.recorded(state, old[1])
            return folder is not None and await folder_changes.has_edits(client, old[1], folder, sent)
        stored, fresh = state.owned.get(old), contents.get(old)
        return bool(stored and fresh and any(stored.get(key) != fresh.get(key) for key in ("data", "binaryData")))

    present = mounted_objects(state.workloads)
    own = (mount for mount in present if mount[0] == service and mount in wanted)
    return [mount[1] for mount in own if await is_edited(present[mount], wanted[mount])]
