"""Decides which hooks and pauses a backup needs, and which warnings its user gets. Pure.

A pod's annotations can name a pre-hook and a post-hook: commands that run in one of its containers before and after the
backup. A pause freezes the containers that write to a claim while the node reads their last changes. The annotation
`backup.kybern.io/pause` can require or forbid a pause. Without it, the setting `volume_backup_pause` allows a short
automatic one. The master sends hooks and pauses to the node as `BackupHook` messages.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence

import msgspec

from kybern.api.records.backups import volume_transfers
from kybern.api.types import Container, Pod
from kybern.backups.consistency import MAX_AUTOMATIC_PAUSE, NOT_CONSISTENT, SWITCH_ON
from kybern.backups.errors import BackupError
from kybern.duration import parse_duration
from kybern.pb.v1 import node_agent_pb2 as pb

DEFAULT_HOOK_TIMEOUT = 60.0
MAX_HOOK_TIMEOUT = 3600.0
_HOOK_KEYS = (volume_transfers.PRE_HOOK, volume_transfers.POST_HOOK, volume_transfers.PAUSE)


def written_by(pod: Pod) -> set[str]:
    """Return the claims that a pod may write to."""
    return {name for name, writers in _writers(pod).items() if writers}


def held_by(pod: Pod) -> set[str]:
    """Return the claims whose backup may pause a pod or run its hooks.

    A pod with hooks runs them also for a claim that it only reads.
    """
    has_hooks = any(key in pod.metadata.annotations for key in _HOOK_KEYS[:2])
    return set(_writers(pod)) if has_hooks else written_by(pod)


def uses(pod: Pod, claim: str) -> bool:
    """Return whether a pod has a claim among its volumes."""
    return claim in _writers(pod)


def _writers(pod: Pod) -> dict[str, set[str]]:
    """Return the names of the containers that may write to each of a pod's claims, by the claim's name."""
    by_volume: dict[str, set[str]] = {}
    for container in (*_lasting_containers(pod), *_transient_containers(pod)):
        for mount in container.volume_mounts:
            if not mount.read_only:
                by_volume.setdefault(mount.name, set()).add(container.name)
    writers: dict[str, set[str]] = {}
    for volume in pod.spec.volumes:
        source = volume.persistent_volume_claim
        if source is not None or volume.ephemeral is not None:
            names = writers.setdefault(source.claim_name if source else f"{pod.name}-{volume.name}", set())
            names.update(() if source and source.read_only else by_volume.get(volume.name, ()))
    return writers


def hooks_of(pod: Pod, *claims: str, automatic: bool = False) -> Iterator[pb.BackupHook]:
    """Yield a pod's hooks and pauses for a backup of some claims.

    With `automatic`, the pod may be paused unless its annotations decide otherwise, or give it a pre-hook.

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
    has_pre_hook = bool(values.get(volume_transfers.PRE_HOOK, "").strip())
    automatic = automatic and volume_transfers.PAUSE not in values and not has_pre_hook
    if not automatic and not any(key in values for key in _HOOK_KEYS):
        return
    if values.get(volume_transfers.PAUSE, "false") not in ("true", "false"):
        raise BackupError(f'the annotation {volume_transfers.PAUSE} {where} must be "true" or "false"')
    timeout = _timeout(values, where)
    of_claims, containers = _writers(pod), _lasting_containers(pod)
    writing = {name for claim in claims for name in of_claims.get(claim, ())}
    writers = [c.name for c in (*containers, *_transient_containers(pod)) if c.name in writing]
    lasting_writers = [c.name for c in containers if c.name in writing]
    chosen = values.get(volume_transfers.HOOK_CONTAINER) or next(iter(lasting_writers), containers[0].name)
    if all(container.name != chosen for container in containers):
        raise BackupError(f"the annotation {volume_transfers.HOOK_CONTAINER} {where} names no container of it")
    required = values.get(volume_transfers.PAUSE) == "true"
    # A pause would use up the grace period of a pod that is shutting down.
    paused = writers if (required or automatic) and not pod.deleting else []
    refs = {
        name: pb.ContainerRef(namespace=pod.namespace, pod=pod.name, pod_uid=pod.uid, container=name)
        for name in (chosen, *paused)
    }
    for name, ref in refs.items():
        # Only the chosen container runs the commands. An automatic pause gets a message of its own, because its default
        # timeout is much shorter than that of the commands.
        pre, post = (_command(values, key, where) if name == chosen else [] for key in _HOOK_KEYS[:2])
        if pre or post or not automatic:
            pause = required and name in paused
            yield pb.BackupHook(container=ref, pre=pre, post=post, timeout=timeout or DEFAULT_HOOK_TIMEOUT, pause=pause)
        if automatic and name in paused:
            yield pb.BackupHook(container=ref, timeout=timeout or MAX_AUTOMATIC_PAUSE, may_pause=True)


def _timeout(values: Mapping[str, str], where: str) -> float | None:
    """Return the seconds that a pod's annotation allows for each hook and for the pause, or None without it."""
    if (text := values.get(volume_transfers.HOOK_TIMEOUT)) is None:
        return None
    try:
        timeout = parse_duration(text)
    except ValueError:
        timeout = 0
    if not 1 <= timeout <= MAX_HOOK_TIMEOUT:
        raise BackupError(f"the annotation {volume_transfers.HOOK_TIMEOUT} {where} must be a duration from 1s to 1h")
    return timeout


def _lasting_containers(pod: Pod) -> list[Container]:
    """Return a pod's regular containers and its sidecars."""
    return [*pod.spec.containers, *(c for c in pod.spec.init_containers if c.restart_policy == "Always")]


def _transient_containers(pod: Pod) -> list[Container]:
    """Return the init containers and ephemeral containers that may still run."""
    statuses = (*pod.status.init_container_statuses, *pod.status.ephemeral_container_statuses)
    ended = {status.name for status in statuses if status.state.terminated is not None}
    initializing = pod.status.phase != "Running"
    init = [c for c in pod.spec.init_containers if c.restart_policy != "Always" and initializing]
    return [*init, *(c for c in pod.spec.ephemeral_containers if c.name not in ended)]


def would_pause(pods: Sequence[Pod], claims: Collection[str]) -> bool:
    """Return whether the setting `volume_backup_pause` decides if any pod that writes to these claims is paused."""
    for pod in pods:
        try:
            if any(hook.may_pause for hook in hooks_of(pod, *claims, automatic=True)):
                return True
        except BackupError:
            # The pod's annotation is invalid. That must not fail a backup for which pausing is switched off anyway.
            return True
    return False


def warnings_of(response: pb.VolumeResponse, hooks: Sequence[pb.BackupHook], *, pause_is_off: bool) -> list[str]:
    """Return the warning that files changed while they were read, with its cause; or nothing if they did not.

    `pause_is_off` means that only the cluster's setting has kept a pod from being paused.
    """
    if not response.changed:
        return []
    if pause_is_off:
        reason = f"`{SWITCH_ON}` lets backups pause the pods that write"
    elif response.pause_failure:
        reason = response.pause_failure
    elif any(hook.pre for hook in hooks):
        reason = f'the pre-hook does not stop the writing; the annotation {volume_transfers.PAUSE}: "true" does'
    else:
        reason = f'the writer was not paused: it is terminating, has {volume_transfers.PAUSE}: "false", or is no pod'
    return [f"{NOT_CONSISTENT}: files changed while they were read; {reason}"]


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
