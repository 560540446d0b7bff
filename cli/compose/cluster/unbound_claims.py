"""Tells whether a claim is without data, and deletes it only then, so that one with another spec can take its place.

A claim that names no volume may still be about to get one with data, because the volume is written first, both by a
binding and by a restore. That volume would be released with the claim, and perhaps deleted. So the volumes are read
too.
"""

from __future__ import annotations

import msgspec

from cli.compose.cluster.objects import CLAIM, RESOURCES, ObjectName, ProjectClient, format_name
from cli.compose.ownership import Document
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers import volume_binding
from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.kinds.core.volumes import VOLUME_HOLD
from kybern.api.records.backups.volume_transfers import PROVISIONAL, REQUEST
from kybern.api.types import Pod
from kybern.client.objects import path
from kybern.errors import UserError

_MAX_ATTEMPTS = 3


def is_unbound(claim: Document) -> bool:
    """Return whether a claim has never had a volume, and waits for no import or restore. Pure."""
    annotations = claim["metadata"].get("annotations", {})
    return not claim["spec"].get("volumeName") and not annotations.keys() & {PROVISIONAL, REQUEST, VOLUME_HOLD}


async def why_needed(client: ProjectClient, document: Document) -> str:
    """Return why a claim must not be deleted, with the remedy, or "" if that loses nothing. Raises StatusError."""
    claim = msgspec.convert(document, StorageObject)
    wait = "Apply again once that is settled"
    if not is_unbound(document):
        return f"it has or awaits data. {wait}"
    try:
        volumes = [msgspec.convert(each, StorageObject) for each in await client.all("PersistentVolume")]
        pods = [msgspec.convert(each, Pod) for each in await client.all("Pod")]
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise
        return "you may not see whether a volume is on its way to it. Give the volume another name in the file"
    reserved = [volume for volume in volumes if volume_binding.is_reserved_for(volume, claim)]
    if coming := reserved or volume_binding.candidates(claim, volumes):
        return f"it may get the volume {coming[0].name}. {wait}"
    # A pod that waits for a node gets the new claim. One that has a node would keep the old claim from going away.
    for pod in (pod for pod in pods if pod.spec.node_name and not pod.finished):
        if any((used := v.persistent_volume_claim) and used.claim_name == claim.name for v in pod.spec.volumes):
            return f"pod {pod.name} holds it. Delete that pod, and apply again"
    return ""


async def delete(client: ProjectClient, name: ObjectName) -> None:
    """Begin to delete a claim, if it exists and is still without data.

    Raises:
        UserError: when it is needed after all.
        StatusError: when a request fails.
    """
    for attempts_left in reversed(range(_MAX_ATTEMPTS)):
        if (claim := await client.find(name)) is None:
            return
        if reason := await why_needed(client, claim):
            raise UserError(f"{format_name(name)} cannot be replaced: {reason}")
        # The preconditions spare a claim that has been bound since it was read.
        options = {"preconditions": {key: claim["metadata"][key] for key in ("uid", "resourceVersion")}}
        where = path(RESOURCES[CLAIM], client.namespace, name[1])
        try:
            await client.api.ask("DELETE", where, {}, msgspec.json.encode(options))
        except StatusError as error:
            if error.reason not in (Reason.CONFLICT, Reason.NOT_FOUND) or not attempts_left:
                raise
        else:
            return
