"""What is wrong with a replicated volume, from its record. The findings are about its claim. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Container, Iterator

from kybern.api.helpers.replication import INCOMPLETE, INSTALL, Replication, Standing
from kybern.explain.formatting import sentence
from kybern.findings import Finding, Next, Ref, Severity

# No pod can start with the volume.
UNUSABLE = frozenset({"VolumeUnavailable", "VolumeNotCreated"})
# While one of these lasts, no machine may be taken down.
NOT_WHOLE = frozenset({"VolumeDegraded", "VolumeUnavailable", "VolumeDisputed"})


def findings(record: Replication, claim: Ref, ready: Container[str]) -> Iterator[Finding]:
    """`ready` are the nodes that are."""
    if not record.primary:
        return
    if finding := _unusable(record, claim, ready) or _degraded(record, claim, ready):
        yield finding
    for node, fault in record.faults.items():
        if node in record.retired and node in ready:
            cause = f"Node {node} cannot remove its old copy of {claim.name}: {sentence(fault.message, 500)}."
            yield Finding("VolumeCopyLeft", cause, _look(node), claim, severity=Severity.WARNING)
        elif not fault.of_copy and node in ready:
            cause = f"Node {node} cannot mount or grow the volume of {claim.name}: {sentence(fault.message, 500)}."
            yield Finding("VolumeStepFailed", cause, _look(node), claim)
    if record.differed:
        cause = (
            f"The last comparison of the copies of {claim.name} found {record.differed >> 10} KiB that differed. "
            "The primary's blocks have replaced the others."
        )
        step = Next(f"Check the application's data, and the disks and memory of {record.primary} and {record.peer}")
        yield Finding("VolumeCopiesDiffered", cause, step, claim, severity=Severity.WARNING)


def _look(node: str) -> Next:
    return Next(
        f"Put that right on node {node}; the volume recovers by itself", "sudo journalctl -u kybern-node -n 100"
    )


def _promote(claim: Ref, node: str) -> str:
    namespace = ("-n", claim.namespace) if claim.namespace != "default" else ()
    return shlex.join(["kybern", "volume", "promote", claim.name, "--to", node, "--accept-data-loss", *namespace])


def _trouble(record: Replication, node: str, ready: Container[str]) -> str:
    """Why a node's copy is of no use, after the node's name."""
    fault = record.faults.get(node)
    if node not in ready:
        return "is not ready"
    return f"says: {sentence(fault.message, 500)}" if fault is not None and fault.of_copy else ""


def _unusable(record: Replication, claim: Ref, ready: Container[str]) -> Finding | None:
    primary, peer = record.primary, record.peer
    if record.disputed:
        cause = (
            f"The record of the volume of {claim.name} is older than its copies, as after a restore of the store. "
            f"Node {record.disputed} was its last primary. Until you choose a copy, it freezes if one is lost."
        )
        step = Next("Go on with the copy of that node", _promote(claim, record.disputed))
        return Finding("VolumeDisputed", cause, step, claim)
    trouble = _trouble(record, primary, ready)
    if not trouble or (record.whole and not _trouble(record, peer, ready)):
        return None
    if record.blank:
        cause = f"The volume of {claim.name} cannot be made: node {primary} {trouble}."
        return Finding("VolumeNotCreated", cause, _look(primary), claim)
    cause = f"The volume of {claim.name} has no usable copy: node {primary} {trouble}"
    step = Next(f"Bring node {primary} and its disk back", "kubectl get nodes")
    if not peer:
        return Finding("VolumeUnavailable", f"{cause}.", step, claim)
    if of_peer := _trouble(record, peer, ready):
        cause += f", and node {peer} {of_peer}."
    else:
        cause += (
            f", and the copy on node {peer} {'is older' if record.standing is Standing.STALE else 'may lack writes'}."
        )
    restarted = primary in ready and record.standing is not Standing.STALE and peer not in ready
    if restarted:
        cause += " After a restart, neither copy can know alone whether it has the last writes."
    missing, other = (peer, primary) if restarted else (primary, peer)
    choices = (other, *record.retired)
    if left := next((node for node in choices if node in ready and record.faults.get(node) != INCOMPLETE), ""):
        text = f"Bring node {missing} and its disk back. Only if they are gone for good, go on with the other copy"
        step = Next(text, _promote(claim, left))
    return Finding("VolumeUnavailable", cause, step, claim)


def _degraded(record: Replication, claim: Ref, ready: Container[str]) -> Finding | None:
    failing = next((node for node in (record.primary, record.peer) if _trouble(record, node, ready)), None)
    if failing is None and (record.whole or (record.blank and record.peer)):
        return None
    step = Next("Wait for it. On either node, see how far it is", "cat /proc/drbd")
    if not record.peer:
        why, step = "no other node can take a copy", Next("Add or uncordon a node, and give it DRBD", INSTALL)
    elif failing is None:
        why = f"the copy on node {record.peer} is catching up, or cannot connect"
    else:
        why = f"node {failing} {_trouble(record, failing, ready)}"
        step = Next(f"Bring node {failing} back, or have a spare node for a new copy", "kubectl get nodes")
        step = _look(failing) if failing in ready else step
    if record.blank:
        return Finding("VolumeNotCreated", f"The volume of {claim.name} cannot be made: {why}.", step, claim)
    stopped = " It takes no writes meanwhile, because its class has minCopies 2." * (record.policy.min_copies > 1)
    severity = Severity.CRITICAL if stopped or failing is not None or not record.peer else Severity.WARNING
    cause = f"The volume of {claim.name} has only one current copy: {why}.{stopped}"
    return Finding("VolumeDegraded", cause, step, claim, severity=severity)
