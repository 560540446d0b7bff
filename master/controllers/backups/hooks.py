"""Decides which hooks and pauses go with a backup, and what its user is warned of. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

import msgspec

from kybern.api.helpers.backups import volume_transfers
from kybern.api.types import Container, Pod
from kybern.backups.errors import BackupError
from kybern.duration import parse_duration
from kybern.pb.v1 import node_agent_pb2 as pb

DEFAULT_HOOK_TIMEOUT = 60.0
MAX_HOOK_TIMEOUT = 3600.0
_HOOK_KEYS = (volume_transfers.PRE_HOOK, volume_transfers.POST_HOOK, volume_transfers.PAUSE)


def hooks_of(pod: Pod, claim: str) -> Iterator[pb.BackupHook]:
    """Yield the hooks and pauses that a pod's annotations request for a backup of one of the pod's claims.

    Raises:
        BackupError: naming the annotation that is wrong.
    """
    values = pod.metadata.annotations
    where = f"of pod {pod.name}"
    known = (*_HOOK_KEYS, volume_transfers.HOOK_CONTAINER, volume_transfers.HOOK_TIMEOUT)
    for key in values:
        # A misspelt annotation is an error, because backups would otherwise silently run without the hook.
        if key.startswith("backup.kybern.io/") and key not in known:
            raise BackupError(f"the annotation {key} {where} is unknown; there are {', '.join(known)}")
    if not any(key in values for key in _HOOK_KEYS):
        return
    if values.get(volume_transfers.PAUSE, "false") not in ("true", "false"):
        raise BackupError(f'the annotation {volume_transfers.PAUSE} {where} must be "true" or "false"')
    try:
        timeout = parse_duration(values.get(volume_transfers.HOOK_TIMEOUT, f"{DEFAULT_HOOK_TIMEOUT:g}s"))
    except ValueError:
        timeout = 0
    if not 1 <= timeout <= MAX_HOOK_TIMEOUT:
        raise BackupError(f"the annotation {volume_transfers.HOOK_TIMEOUT} {where} must be a duration from 1s to 1h")
    volumes = {
        v.name
        for v in pod.spec.volumes
        if claim == (v.persistent_volume_claim.claim_name if v.persistent_volume_claim else f"{pod.name}-{v.name}")
    }
    containers = [*pod.spec.containers, *(c for c in pod.spec.init_containers if c.restart_policy == "Always")]
    writers = [
        c.name
        for c in (*containers, *_transient_containers(pod))
        if any(m.name in volumes and not m.read_only for m in c.volume_mounts)
    ]
    users = [c.name for c in containers if c.name in writers]
    chosen = values.get(volume_transfers.HOOK_CONTAINER) or next(iter(users), containers[0].name)
    if all(container.name != chosen for container in containers):
        raise BackupError(f"the annotation {volume_transfers.HOOK_CONTAINER} {where} names no container of it")
    # A pause would use up the grace period of a pod that is shutting down.
    paused = writers if values.get(volume_transfers.PAUSE) == "true" and not pod.deleting else []
    for name in dict.fromkeys((chosen, *paused)):
        ref = pb.ContainerRef(namespace=pod.namespace, pod=pod.name, pod_uid=pod.uid, container=name)
        pre, post = (_command(values, key, where) if name == chosen else [] for key in _HOOK_KEYS[:2])
        yield pb.BackupHook(container=ref, pre=pre, post=post, timeout=timeout, pause=name in paused)


def _transient_containers(pod: Pod) -> list[Container]:
    """The init containers and ephemeral containers that may still run."""
    statuses = (*pod.status.init_container_statuses, *pod.status.ephemeral_container_statuses)
    ended = {status.name for status in statuses if status.state.terminated is not None}
    initializing = pod.status.phase != "Running"
    init = [c for c in pod.spec.init_containers if c.restart_policy != "Always" and initializing]
    return [*init, *(c for c in pod.spec.ephemeral_containers if c.name not in ended)]


def warnings_of(response: pb.VolumeResponse, hooks: Sequence[pb.BackupHook]) -> list[str]:
    """Return the warnings for a finished backup, with advice on hooks if files changed while they were read."""
    if not response.changed:
        return list(response.warnings)
    if any(hook.pause for hook in hooks):
        reason = "something that was not paused wrote to the volume, such as another pod or a container that started"
    elif any(hook.pre for hook in hooks):
        reason = f"the pre-hook does not stop the writing; {volume_transfers.PAUSE} does, unless the pod is terminating"
    else:
        reason = f"a database needs the annotation {volume_transfers.PAUSE} or a backup hook to be consistent"
    return [f"files changed while they were read; {reason}", *response.warnings]


def _command(values: Mapping[str, str], key: str, where: str) -> list[str]:
    """Parse a hook annotation into an argument list. The value is a JSON array or a shell command."""
    text = values.get(key, "").strip()
    # A value such as `[ -f x ] && ...` starts with a bracket too, but is a shell command.
    if not text.startswith("[") or not text[1:].lstrip().startswith(('"', "]")) or not text.endswith("]"):
        return ["/bin/sh", "-c", text] if text else []
    try:
        return msgspec.json.decode(text, type=list[str])
    except msgspec.DecodeError as error:
        raise BackupError(f"the annotation {key} {where} is not a JSON array of strings: {error}") from error
