"""Converts `x-kybern.backup`: the commands that run in a service's container around a backup, and its pause."""

from __future__ import annotations

import json

from cli.compose.convert.service import variables
from cli.compose.convert.service.pod_builder import PodBuilder
from cli.compose.load import extension, schema
from kybern.api.records.backups import volume_transfers
from kybern.api.records.compose.hidden_commands import SHELL

_MAX_TIMEOUT = 3600


def read(pod: PodBuilder) -> None:
    """Add the pod's annotations for backups.

    Raises:
        ComposeError: naming the key that is wrong.
    """
    backup = extension.of_service(pod.building.project, pod.service).section("backup")
    extension.require_known_keys(backup, schema.BACKUP)
    annotations = {}
    for key, annotation in (("pre", volume_transfers.PRE_HOOK), ("post", volume_transfers.POST_HOOK)):
        is_list = isinstance(backup.left().get(key), list)
        if words := backup.texts(key):
            annotations[annotation] = json.dumps(words) if is_list else words[0]
            command = words if is_list else [SHELL, "-c", *words]
            if variables.runs_in_shell(command) and pod.building.project.has_variables(extension.KEY, words):
                annotations[annotation] = json.dumps(variables.hide_command(pod, f"backup_{key}", command))
    is_given = backup.left().get("pause") is not None
    if (pause := backup.flag("pause")) or is_given:
        annotations[volume_transfers.PAUSE] = "true" if pause else "false"
    if (timeout := backup.duration("timeout")) is not None:
        if not 1 <= timeout <= _MAX_TIMEOUT:
            raise backup.wrong("timeout", f"{timeout:g}s", "a duration from 1s to 1h")
        annotations[volume_transfers.HOOK_TIMEOUT] = f"{timeout:g}s"
    if annotations:
        pod.annotations |= {**annotations, volume_transfers.HOOK_CONTAINER: pod.label}
        if not pod.writes_to_volume and not pod.anonymous:
            pod.note("x-kybern.backup", "the service writes to no volume, and only volumes are backed up")
