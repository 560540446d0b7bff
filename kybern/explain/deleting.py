"""Why a deleted object still exists: its finalizers and what removes them."""

from __future__ import annotations

from kybern.api.types.base import Object
from kybern.explain.answer import Finding, Next, Ref, Verdict, broken, waiting
from kybern.explain.words import ago, kubectl, ref, several
from kybern.explain.world import World

# Seconds a controller may take before it counts as stuck.
_PATIENCE = 30
_KNOWN = {
    "foregroundDeletion": "the objects that it manages are deleted first",
    "orphan": "the objects that it manages are freed first",
    "kubernetes.io/pvc-protection": "a pod still uses it",
    "kubernetes.io/pv-protection": "a claim still uses it",
    "batch.kubernetes.io/job-tracking": "its Job has not counted it yet",
}


def leaving(world: World, about: Object) -> Verdict:
    """What a deleted object waits for."""
    named, since = ref(about), about.metadata.deletion_timestamp
    lasts = ago(since, world.now)
    finalizers = about.metadata.finalizers
    if not finalizers:
        return waiting(named, f"has been terminating for {lasts}")
    known = [_KNOWN[f] for f in finalizers if f in _KNOWN]
    strange = [f for f in finalizers if f not in _KNOWN]
    if not strange:
        return waiting(named, f"has been terminating for {lasts}: {several(known)}")
    says = f"was deleted {lasts} ago and is held"
    if since is not None and (world.now - since).total_seconds() < _PATIENCE:
        says = f"has been terminating for {lasts}"
    return broken(named, says, _held(named, strange))


def _held(named: Ref, finalizers: list[str]) -> Finding:
    which = f"finalizer {finalizers[0]} holds" if len(finalizers) == 1 else f"finalizers {several(finalizers)} hold"
    cause = f"It was deleted, but the {which} it until its controller has cleaned up."
    patch = '{"metadata":{"finalizers":null}}'
    line = kubectl(named.namespace, "patch", str(named), "--type=merge", "-p", patch)
    step = "Check that controller; remove the finalizer only if it is gone for good"
    return Finding("FinalizerHolds", cause, Next(step, line))
