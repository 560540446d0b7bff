"""What is wrong with a replicated volume, from its record. The findings are about its claim, if it has one. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Container, Iterator
from pathlib import PurePosixPath

from kybern import reasons
from kybern.api.records.replication import (
    DEVICE_HANGS,
    FAILOVER,
    FILES_FAULT_PREFIX,
    FIRST_PORT,
    INSTALL,
    MAX_VOLUMES,
    OTHER_FILES,
    UNCONFIRMED,
    Replication,
    Standing,
)
from kybern.findings import Finding, Next, Ref, Severity
from kybern.formatting import kubectl, sentence, size

_SPARE = "A copy needs a node that is ready, not cordoned, among the class's allowedTopologies, and has DRBD"
_LAST_RESORT = "Only a copy that is gone for good calls for `kybern volume promote` or a backup"


def findings(record: Replication, claim: Ref, ready: Container[str]) -> Iterator[Finding]:
    """`ready` are the nodes that are."""
    yield from _left(record, claim, ready)
    for node in (node for node, fault in record.faults.items() if fault.of_disk and node in ready):
        cause = f"The disk of {PurePosixPath(record.folder).parent} on node {node} has failed, or does not answer."
        text = "Repair or replace the disk"
        if record.needs(node):
            text = "The disk may have writes that no other copy has, so reboot the machine before you replace it"
        step = Next(f"{text}. On the node, see what the kernel says", "sudo dmesg --level=err,warn", node)
        yield Finding(reasons.VOLUME_DISK_FAILING, cause, step, Ref("Node", node), severity=Severity.WARNING)
    if not record.primary:
        return
    if finding := _unusable(record, claim, ready) or _degraded(record, claim, ready):
        yield finding
    for node in (record.primary, record.peer):
        if (fault := record.faults.get(node)) is not None and not fault.of_copy and node in ready:
            yield _step_failed(record, claim, node)
    if record.hindrance and record.whole:
        cause = f"The volume of {claim.name} cannot fail over from node {record.primary}: {record.hindrance}."
        step = Next(f'Change that, or give its pods the annotation {FAILOVER}: "false"')
        yield Finding(reasons.VOLUME_CANNOT_FAIL_OVER, cause, step, claim, severity=Severity.WARNING)
    if record.differed:
        cause = (
            f"The last comparison of the copies of {claim.name} found {record.differed >> 10} KiB that differed. "
            "The primary's blocks have replaced the others."
        )
        step = Next("Check the application's data, and the disks and memory of the nodes that had the copies")
        yield Finding(reasons.VOLUME_COPIES_DIFFERED, cause, step, claim, severity=Severity.WARNING)


def _left(record: Replication, claim: Ref, ready: Container[str]) -> Iterator[Finding]:
    for node in record.retired:
        if node in ready and record.is_broken(node) and not record.holds_retired:
            fault = record.faults[node]
            cause = f"Node {node} cannot remove its old copy of {claim.name}: {sentence(fault.message, 500)}."
            yield Finding(reasons.VOLUME_COPY_LEFT, cause, _repair(record, node), claim, severity=Severity.WARNING)
        elif node not in ready and not record.primary:
            cause = f"A copy of {claim.name} waits to be removed from node {node}, which is not ready."
            step = Next("Bring the node back; or, only if it is gone for good", kubectl("", "delete", "node", node))
            yield Finding(reasons.VOLUME_COPY_LEFT, cause, step, claim, severity=Severity.WARNING)


def _step_failed(record: Replication, claim: Ref, node: str) -> Finding:
    fault = record.faults[node]
    if not fault.no_room:
        cause = f"Node {node} says of the volume of {claim.name}: {sentence(fault.message, 500)}."
        return Finding(reasons.VOLUME_STEP_FAILED, cause, _look(node), claim)
    cause = f"Node {node} cannot grow the volume of {claim.name}: {sentence(fault.message, 500)}."
    text = f"Make room there, or lower the claim's request to anything above {size(record.grown)}"
    return Finding(
        reasons.VOLUME_STEP_FAILED, cause, Next(text, kubectl(claim.namespace, "edit", "pvc", claim.name)), claim
    )


def can_be_promoted(record: Replication, node: str) -> bool:
    """Whether a node has files that it could mount, as far as the record says."""
    fault = record.faults.get(node)
    return not record.is_incomplete(node) and (not record.is_broken(node) or fault == OTHER_FILES)


def _look(node: str) -> Next:
    return Next(
        f"Fix the problem on node {node}; the volume recovers by itself", "sudo journalctl -u kybern-node -n 100", node
    )


def _repair(record: Replication, node: str) -> Next:
    """The step for a ready node whose copy is of no use."""
    if record.faults.get(node) == DEVICE_HANGS:
        text = f"The copy on node {node} keeps its data. Reboot that machine, and reset it if its shutdown hangs"
        return Next(text, "sudo systemctl reboot", node)
    return _look(node)


def _lossless_step(record: Replication, node: str, ready: Container[str]) -> Next | None:
    """How a node's copy may come back; None unless there is such a step to try before a loss is accepted."""
    if node not in ready and record.hangs(node):
        text = (
            f"The copy on node {node} was hanging, and may have all its data. Reboot that machine, and reset it if its "
            f"shutdown hangs. {_LAST_RESORT}"
        )
        return Next(text)
    if node not in ready or not record.is_broken(node):
        return None
    fault = record.faults[node]
    if fault == DEVICE_HANGS:
        return _repair(record, node)
    has_failed = fault.of_disk and not record.hangs(node)
    if fault == OTHER_FILES or fault.message.startswith(FILES_FAULT_PREFIX) or has_failed:
        return None
    text = f"Fix the problem on node {node}, or reboot it; the volume then recovers by itself. {_LAST_RESORT}"
    return Next(f"{text}. On the node, read the agent's log", _look(node).command, node)


def _promote(claim: Ref, node: str) -> str:
    if claim.kind == "PersistentVolume":
        return f"kybern volume promote CLAIM --to {node} --accept-data-loss  # after binding a claim to it"
    namespace = ("-n", claim.namespace) if claim.namespace != "default" else ()
    return shlex.join(["kybern", "volume", "promote", claim.name, "--to", node, "--accept-data-loss", *namespace])


def _trouble(record: Replication, node: str, ready: Container[str]) -> str:
    """Why a node's copy is of no use, other than that it misses the other; empty if it is of use."""
    if node not in ready:
        return f"node {node} is not ready"
    return f"node {node} says: {sentence(record.faults[node].message, 500)}" if record.is_broken(node) else ""


def _no_connection(record: Replication) -> tuple[str, Next]:
    text = f"Let pod traffic pass between them, and keep TCP port {FIRST_PORT + record.minor} free and open. On either"
    return f"nodes {record.primary} and {record.peer} cannot connect", Next(
        text, "sudo dmesg | grep drbd", record.primary
    )


def _unusable(record: Replication, claim: Ref, ready: Container[str]) -> Finding | None:
    primary, peer = record.primary, record.peer
    if record.disputed:
        cause = (
            f"The record of the volume of {claim.name} is older than its copies, as after a restore of the store. "
            f"Node {record.disputed} has the newest copy. Until you choose a copy, it freezes if one is lost."
        )
        if record.failed and record.disputed == peer:
            cause = (
                f"The disk of node {primary} failed under the volume of {claim.name}, and then both copies were "
                f"restarted. Node {peer} has every acknowledged write, unless its own disk had failed just before."
            )
        step = Next("Continue with the copy of that node", _promote(claim, record.disputed))
        return Finding(reasons.VOLUME_DISPUTED, cause, step, claim)
    of_primary, of_peer = _trouble(record, primary, ready), _trouble(record, peer, ready) if peer else ""
    if record.blank or not (of_primary or record.is_cut_off(primary)) or (record.whole and not of_peer):
        return None
    why, step = _choice(record, claim, ready) if of_primary or of_peer else _no_connection(record)
    return Finding(reasons.VOLUME_UNAVAILABLE, f"The volume of {claim.name} has no usable copy: {why}.", step, claim)


def _choice(record: Replication, claim: Ref, ready: Container[str]) -> tuple[str, Next]:
    """Which copies are missing, and which is left to go on with."""
    holders = tuple(filter(None, (record.primary, record.peer)))
    missing = {node: trouble for node in holders if (trouble := _trouble(record, node, ready))}
    why = ", and ".join(missing.values())
    for node in set(holders) - missing.keys():
        if record.is_incomplete(node):
            why += f", and the copy on node {node} is incomplete"
        elif record.faults.get(node) == UNCONFIRMED:
            why += f", and node {node} cannot tell whether its copy is the newest, as the store may have been restored"
        elif record.standing is Standing.STALE:
            why += f", and the copy on node {node} is older"
        else:
            why += f", and the copy on node {node} may lack the last writes"
    is_known = record.standing is Standing.STALE and record.faults.get(record.primary) != UNCONFIRMED
    needed = [record.primary] if is_known else list(missing)
    if step := next(filter(None, (_lossless_step(record, node, ready) for node in needed)), None):
        return why, step
    text = f"Bring back node {' and node '.join(needed)}, with the disk. Only if that is gone for good"
    # One that has its own files comes first.
    choices = sorted(record.nodes, key=record.is_broken)
    if left := next((node for node in choices if node in ready and can_be_promoted(record, node)), ""):
        return why, Next(f"{text}, continue with the copy on node {left}", _promote(claim, left))
    if any(node not in ready for node in record.nodes if node != needed[0]):
        return why, Next(f"{text}, an older copy can be chosen once its node is ready", "kubectl get nodes")
    return why, Next(f"{text}, delete the claim and restore a backup")


def _degraded(record: Replication, claim: Ref, ready: Container[str]) -> Finding | None:
    failing = next((node for node in (record.primary, record.peer) if node and _trouble(record, node, ready)), "")
    cut_off = any(record.is_cut_off(node) for node in (record.primary, record.peer))
    behind = record.primary if record.catching_up == record.primary else "" if record.whole else record.peer
    if not (failing or cut_off) and (
        (record.whole and not behind) or (record.blank and record.peer and record.minor >= 0)
    ):
        return None
    if failing:
        why = _trouble(record, failing, ready)
        step = Next(f"Bring node {failing} back, or have a spare node for a new copy", "kubectl get nodes")
        step = _repair(record, failing) if failing in ready else step
    elif not record.peer:
        why, step = "no other node can take a copy", Next(_SPARE, INSTALL)
    elif cut_off:
        why, step = _no_connection(record)
    else:
        why = f"the copy on node {behind} is catching up"
        step = Next("Wait for the copy. On either node, see its progress", "cat /proc/drbd", record.primary)
    if record.blank:
        if record.minor < 0 and record.peer:
            why, step = f"the cluster has {MAX_VOLUMES} replicated volumes, which is the limit", Next("Delete one")
        return Finding(reasons.VOLUME_NOT_CREATED, f"The volume of {claim.name} cannot be made: {why}.", step, claim)
    stopped = record.policy.min_copies > 1
    severity = Severity.CRITICAL if stopped or failing or cut_off or not record.peer else Severity.WARNING
    cause = f"The volume of {claim.name} has only one current copy: {why}."
    if stopped:
        cause += " It takes no writes meanwhile, because its class has minCopies 2."
    if record.size > record.grown > 0:
        cause += f" It grows to {size(record.size)} once it has two."
    return Finding(reasons.VOLUME_DEGRADED, cause, step, claim, severity=severity)
