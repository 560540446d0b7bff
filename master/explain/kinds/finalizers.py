"""Why a deleted object still exists: its finalizers and what removes them."""

from __future__ import annotations

import shlex
from datetime import timedelta

from kybern import reasons
from kybern.api import wellknown
from kybern.api.records import replication
from kybern.api.types.base import Object
from kybern.explain.model import Diagnosis, also, broken, waiting
from kybern.findings import Finding, Next, Ref
from kybern.formatting import ago, kubectl, ref, sentence, several
from master.explain import messages
from master.explain.cluster_state import ClusterState
from master.explain.kinds import backups

# Seconds a controller may take before it counts as stuck.
_STUCK_AFTER = 30
# A longer grace period could overflow a date.
_MAX_GRACE_SECONDS = 2**31
# Seconds for which the garbage collector's event counts: it is repeated while it holds.
_BLOCKED_LASTS = 600
_BLOCKER = r"waits for (?P<object>\w[\w.-]*/\S+)(?: in namespace (?P<namespace>\S+))?, which"
_KNOWN = {
    "foregroundDeletion": "the objects that it manages are deleted first",
    "orphan": "the objects that it manages are freed first",
    wellknown.FINALIZER_PVC_PROTECTION: "a pod still uses it",
    wellknown.FINALIZER_PV_PROTECTION: "a claim still uses it",
    wellknown.FINALIZER_VAC_PROTECTION: "a claim or volume still uses it",
    wellknown.FINALIZER_JOB_TRACKING: "its Job has not counted it yet",
    replication.FINALIZER: "its nodes delete their copies first",
}


def explain_terminating(world: ClusterState, about: Object) -> Diagnosis:
    """What a deleted object waits for."""
    named, since = ref(about), about.metadata.deletion_timestamp
    # A pod's timestamp is the end of its grace period.
    grace = timedelta(seconds=min(about.metadata.deletion_grace_period_seconds or 0, _MAX_GRACE_SECONDS))
    lasts = ago(since, world.now + grace)
    finalizers = about.metadata.finalizers
    if not finalizers:
        return waiting(named, f"has been terminating for {lasts}")
    known = [_KNOWN[f] for f in finalizers if f in _KNOWN]
    strange = [f for f in finalizers if f not in _KNOWN]
    in_use = backups.deleted_in_use(world, about) if about.kind == "PersistentVolumeClaim" else ()
    if not strange:
        return also(waiting(named, f"has been terminating for {lasts}: {several(known)}"), in_use)
    says = f"was deleted {lasts} ago and is held"
    if since is not None and (world.now - since).total_seconds() < _STUCK_AFTER:
        says = f"has been terminating for {lasts}"
    return broken(named, says, *in_use, _held(named, strange))


def explain_blocked(world: ClusterState, about: Object) -> Diagnosis | None:
    """The verdict on a deleted object of which the garbage collector has said what holds it; None for any other."""
    if not about.deleting or {"foregroundDeletion", "orphan"}.isdisjoint(about.metadata.finalizers):
        return None
    event = next((e for e in world.events(about) if e.reason == wellknown.EVENT_DELETION_BLOCKED), None)
    if event is None or (world.now - world.time_of(event)).total_seconds() > _BLOCKED_LASTS:
        return None
    step = Next("See what else is wrong in the cluster", "kybern status")
    if blocker := messages.search(_BLOCKER, event.message):
        place = ("-n", blocker["namespace"]) if blocker["namespace"] else ()
        text = "Ask about that object; then delete it, or remove its ownerReference"
        step = Next(text, shlex.join(["kybern", "why", blocker["object"], *place]))
    says = f"was deleted {ago(about.metadata.deletion_timestamp, world.now)} ago and is held"
    return broken(ref(about), says, Finding(reasons.FINALIZER_HOLDS, f"{sentence(event.message, 600)}.", step))


def _held(named: Ref, finalizers: list[str]) -> Finding:
    subject = f"{named.kind} {named.name}"
    names = several(finalizers)
    if len(finalizers) == 1:
        cause = f"{subject} was deleted, but the finalizer {names} holds it until its controller has cleaned up."
    else:
        cause = f"{subject} was deleted, but the finalizers {names} hold it until their controllers have cleaned up."
    patch = '{"metadata":{"finalizers":null}}'
    line = kubectl(named.namespace, "patch", str(named), "--type=merge", "-p", patch)
    step = "Check that controller; remove the finalizer only if it is gone for good"
    return Finding(reasons.FINALIZER_HOLDS, cause, Next(step, line))
