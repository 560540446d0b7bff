"""What backups add to an explanation: the command that brings lost data back, and backups that fail."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Sequence

from kybern.api import wellknown
from kybern.api.helpers import volume_backups
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES
from kybern.api.resources import NODES
from kybern.api.types import Node
from kybern.explain.cluster_state import AnyObject, ClusterState
from kybern.explain.formatting import ago, sentence, several
from kybern.explain.model import Finding, Next


def _command(namespace: str, *words: str) -> str:
    return shlex.join(["kybern", "volume", *words, *(("-n", namespace) if namespace != "default" else ())])


def _backed_up(world: ClusterState, claims: Iterable[AnyObject]) -> Iterator[tuple[AnyObject, str]]:
    """The claims that have a backup, each with its age."""
    for claim in claims:
        last = volume_backups.last_backup(claim.metadata.annotations)
        if last is not None and last.succeeded is not None:
            yield claim, ago(last.succeeded, world.now)


def _node_of(world: ClusterState, claim: AnyObject) -> str:
    volume = world.get(PERSISTENT_VOLUMES, AnyObject, claim.wanted.get("volumeName") or "-")
    if volume is None:
        return ""
    document = {"metadata": {"annotations": volume.metadata.annotations}, "spec": volume.wanted}
    return PERSISTENT_VOLUMES.definition.fields["spec.nodeName"](document)


def _ages(claims: Sequence[tuple[AnyObject, str]]) -> str:
    return "; ".join(f"the last backup of {claim.name} is {age} old" for claim, age in claims[:3])


def lost_with_node(world: ClusterState, claims: Iterable[AnyObject], pod_node: str = "") -> Finding | None:
    """How to restore those of the claims whose node is lost. `pod_node` serves users who may not read volumes."""
    by_node: dict[str, list[tuple[AnyObject, str]]] = {}
    for claim, age in _backed_up(world, claims):
        by_node.setdefault(_node_of(world, claim) or pod_node, []).append((claim, age))
    for name, lost in by_node.items():
        node = world.get(NODES, Node, name) if name else None
        if not name or (node.ready if node is not None else not world.missing(NODES, name)):
            continue
        names = [claim.name for claim, _ in lost]
        state = "is not ready" if node is not None else "was deleted"
        cause = f"The data of {several(names)} is on node {name}, which {state}; {_ages(lost)}."
        step, fence = "Restore the backup on another node", []
        if node is not None and all(taint.key != wellknown.TAINT_OUT_OF_SERVICE for taint in node.spec.taints):
            step = "Bring the node back; or, only if the machine is off for good, restore the backup on another node"
            fence = ["--fence", name]
        line = _command(lost[0][0].namespace, "restore", *names, *fence)
        return Finding("VolumeNodeLost", cause, Next(f"{step}. What was written since is lost", line))
    return None


def lost_on_disk(world: ClusterState, claims: Iterable[AnyObject], missing: Finding) -> Finding | None:
    """How to restore the claim whose volume the finding `VolumeDataMissing` is about."""
    lost = [(c, age) for c, age in _backed_up(world, claims) if f" {c.wanted.get('volumeName')} " in missing.cause]
    if not lost:
        return None
    step = Next("Mount its disk; or restore the backup", _command(lost[0][0].namespace, "restore", lost[0][0].name))
    return Finding("VolumeRestorable", f"{missing.cause.removesuffix('.')}; {_ages(lost)}.", step)


def in_progress(claim: AnyObject) -> str:
    """What a restore or move of the claim is doing; empty if there is none."""
    request = volume_backups.request_of(claim.metadata.annotations)
    result = volume_backups.result_of(claim.metadata.annotations)
    if request is None or request.action == "backup":
        return ""
    step = f" ({sentence(result.message, 120)})" if result is not None and result.id == request.id else ""
    return f"is being {request.action}d{step}"


def failed_backup(world: ClusterState, claim: AnyObject) -> Finding | None:
    """The failure of the claim's last backup."""
    last = volume_backups.last_backup(claim.metadata.annotations)
    if last is None or not last.error:
        return None
    good = f"The last good one is {ago(last.succeeded, world.now)} old" if last.succeeded else "None has succeeded"
    cause = f"Its backup failed {ago(last.attempted, world.now)} ago: {sentence(last.error, 600)}. {good}."
    return Finding(
        "BackupFailed", cause, Next("Fix that, and try again", _command(claim.namespace, "backup", claim.name))
    )
