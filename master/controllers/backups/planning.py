"""Decides when claims are backed up, with which hooks, and which node gets a volume. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from datetime import datetime, timedelta

import msgspec

from kybern.api import wellknown
from kybern.api.helpers import node_affinity, schedules, volume_backups
from kybern.api.helpers.pod_requests import amount_of, total_requests
from kybern.api.helpers.volume_binding import host_path_of
from kybern.api.kinds.core.volumes import VOLUME_IDENTITY
from kybern.api.types import Node, Pod
from kybern.config.volume_backup import NEVER, schedule_problem
from kybern.duration import parse_duration
from kybern.pb.v1 import node_agent_pb2 as pb
from master.controllers.backups.repository import BackupError
from master.controllers.storage.persistent_volumes import allows, node_of
from master.controllers.util.volumes import Item

RETRY_INTERVAL = timedelta(minutes=10)
DEFAULT_HOOK_TIMEOUT, MAX_HOOK_TIMEOUT = 60.0, 3600.0
_HOOK_KEYS = (volume_backups.PRE_HOOK, volume_backups.POST_HOOK, volume_backups.PAUSE)
_HINDERING = ("NoSchedule", "NoExecute")


def directory_of(volume: Item) -> volume_backups.Directory | None:
    """Where a volume's data is; None unless it is of the built-in provisioner."""
    node, identity = node_of(volume), volume.metadata.annotations.get(VOLUME_IDENTITY, "")
    return (
        volume_backups.Directory(node, host_path_of(volume), identity) if node and "hostPath" in volume.spec else None
    )


def is_fenced(node: Node | None) -> bool:
    """Whether somebody has declared that a node runs nothing: it is deleted, or out of service."""
    return node is None or (not node.ready and any(t.key == wellknown.TAINT_OUT_OF_SERVICE for t in node.spec.taints))


def next_backup(claim: Item, default: str, destination: str, now: datetime) -> datetime | None:
    """When a claim's next backup is due; None for never. An invalid schedule is due, so that it is reported."""
    # A claim that goes with its pod holds nothing to keep.
    ephemeral = claim.controller is not None and claim.controller.kind == "Pod"
    schedule = claim.metadata.annotations.get(volume_backups.SCHEDULE, NEVER if ephemeral else default)
    if schedule == NEVER or claim.deleting:
        return None
    last = volume_backups.last_backup(claim.metadata.annotations)
    # A clock was wrong, or nothing of this claim is at the new destination.
    if last and (last.attempted > now + RETRY_INTERVAL or (not last.error and last.destination != destination)):
        return now
    if schedule_problem(schedule):
        return last.attempted + RETRY_INTERVAL if last is not None and last.error else now
    since = last.attempted if last is not None else claim.metadata.creation_timestamp or now
    due = next(schedules.due(schedule, None, since), None)
    if last is not None and last.error:
        return min(filter(None, (due, since + RETRY_INTERVAL)))
    return due


def hooks_of(pod: Pod, claim: str) -> Iterator[pb.BackupHook]:
    """What a pod's annotations ask for around a backup of one of its claims.

    Raises:
        BackupError: naming the annotation that is wrong.
    """
    values = pod.metadata.annotations
    where = f"of pod {pod.name}"
    known = (*_HOOK_KEYS, volume_backups.HOOK_CONTAINER, volume_backups.HOOK_TIMEOUT)
    for key in values:
        # A misspelt hook must not yield backups without it.
        if key.startswith("backup.kybern.io/") and key not in known:
            raise BackupError(f"the annotation {key} {where} is unknown; there are {', '.join(known)}")
    if not any(key in values for key in _HOOK_KEYS):
        return
    if values.get(volume_backups.PAUSE, "false") not in ("true", "false"):
        raise BackupError(f'the annotation {volume_backups.PAUSE} {where} must be "true" or "false"')
    try:
        timeout = parse_duration(values.get(volume_backups.HOOK_TIMEOUT, f"{DEFAULT_HOOK_TIMEOUT:g}s"))
    except ValueError:
        timeout = 0
    if not 1 <= timeout <= MAX_HOOK_TIMEOUT:
        raise BackupError(f"the annotation {volume_backups.HOOK_TIMEOUT} {where} must be a duration from 1s to 1h")
    volumes = {
        v.name
        for v in pod.spec.volumes
        if claim == (v.persistent_volume_claim.claim_name if v.persistent_volume_claim else f"{pod.name}-{v.name}")
    }
    containers = [*pod.spec.containers, *(c for c in pod.spec.init_containers if c.restart_policy == "Always")]
    users = [c.name for c in containers if any(m.name in volumes and not m.read_only for m in c.volume_mounts)]
    chosen = values.get(volume_backups.HOOK_CONTAINER) or next(iter(users), containers[0].name)
    if all(container.name != chosen for container in containers):
        raise BackupError(f"the annotation {volume_backups.HOOK_CONTAINER} {where} names no container of it")
    paused = users if values.get(volume_backups.PAUSE) == "true" else []
    for name in dict.fromkeys((chosen, *paused)):
        ref = pb.ContainerRef(namespace=pod.namespace, pod=pod.name, pod_uid=pod.uid, container=name)
        pre, post = (_command(values, key, where) if name == chosen else [] for key in _HOOK_KEYS[:2])
        yield pb.BackupHook(container=ref, pre=pre, post=post, timeout=timeout, pause=name in paused)


def _command(values: Mapping[str, str], key: str, where: str) -> list[str]:
    text = values.get(key, "").strip()
    # `[ -f x ] && ...` is for the shell.
    if not text.startswith("[") or not text[1:].lstrip().startswith(('"', "]")) or not text.endswith("]"):
        return ["/bin/sh", "-c", text] if text else []
    try:
        return msgspec.json.decode(text, type=list[str])
    except msgspec.DecodeError as error:
        raise BackupError(f"the annotation {key} {where} is not a JSON array of strings: {error}") from error


def unsuitable(node: Node, kind: Item | None, users: Sequence[Pod], others: Collection[Pod]) -> str:
    """Why a node must not get a volume that these pods use; empty if it may. `others` are the pods that it runs."""
    if not node.ready:
        return "is not ready"
    if node.spec.unschedulable:
        return "is cordoned"
    if kind is not None and not allows(kind, node):
        return f"is not among the allowedTopologies of the storage class {kind.name}"
    for pod in users:
        if not node_affinity.matches_node_affinity(pod, node):
            return f"does not match the nodeSelector or node affinity of pod {pod.name}"
        if not node_affinity.tolerates(pod, node, *_HINDERING):
            return f"has a taint that pod {pod.name} does not tolerate"
    needed = sum((Counter(total_requests(pod)) for pod in users if not pod.deleting), Counter[str]())
    taken = sum((Counter(total_requests(pod)) for pod in others), Counter[str]())
    for resource, amount in needed.items():
        if amount + taken[resource] > amount_of(resource, node.status.allocatable.get(resource, "0")):
            return f"has too little {resource} left for pod {users[0].name}"
    return ""


def choose_node(
    nodes: Collection[Node],
    pods: Collection[Pod],
    kind: Item | None,
    users: Sequence[Pod],
    *,
    named: str,
    preferred: Sequence[str],
) -> Node:
    """The node that gets a volume: the `named` one, else a `preferred` one, else the one with the fewest pods.

    Raises:
        BackupError: saying why the named node, or each node, does not suit the pods that use the volume.
    """
    running: dict[str, list[Pod]] = {node.name: [] for node in nodes}
    own = {pod.uid for pod in users}
    for pod in pods:
        if pod.spec.node_name in running and not pod.finished and pod.uid not in own:
            running[pod.spec.node_name].append(pod)
    if named and named not in running:
        raise BackupError(f"there is no node {named}")
    candidates = [node for node in nodes if named in ("", node.name)]
    reasons = {node.name: unsuitable(node, kind, users, running[node.name]) for node in candidates}
    owners = {pod.controller.uid for pod in users if pod.controller is not None}

    def rank(node: Node) -> tuple[int, bool, int, int, str]:
        place = preferred.index(node.name) if node.name in preferred else len(preferred)
        tainted = not users and any(taint.effect in _HINDERING for taint in node.spec.taints)
        # Replicas of one database should not end up on one machine, and often must not.
        siblings = sum(pod.controller is not None and pod.controller.uid in owners for pod in running[node.name])
        return place, tainted, siblings, len(running[node.name]), node.name

    if (best := min((node for node in candidates if not reasons[node.name]), key=rank, default=None)) is None:
        listed = "; ".join(f"{name} {reason}" for name, reason in sorted(reasons.items())[:5])
        raise BackupError(f"node {listed}" if named else f"no node can take the volume: {listed or 'there is none'}")
    return best
