"""Why a Deployment, StatefulSet or other workload lacks its desired pods."""

from __future__ import annotations

import math
from collections.abc import Sequence
from datetime import datetime, timedelta

from kybern import reasons
from kybern.api import wellknown
from kybern.api.records.compose import finished_pods
from kybern.api.resources import NODES, PODS, REPLICA_SETS
from kybern.api.syntax.counts import parse_count
from kybern.api.types import Node, Pod
from kybern.explain.model import Diagnosis, State, also, broken, fine, waiting
from kybern.findings import Finding, Next, Ref
from kybern.formatting import argument, command_line, count, kubectl, ref
from master.explain.cluster_state import AnyObject, ClusterState
from master.explain.kinds.admission import refused
from master.explain.kinds.ignored import not_carried_out
from master.explain.kinds.nodes import explain_node
from master.explain.kinds.pods import explain_pods
from master.explain.owners import edit, home

_REFUSALS = ("FailedCreate", "ReplicaSetCreateError")


def pods_of(world: ClusterState, owner: AnyObject) -> list[Pod]:
    """The pods that an object manages."""
    pods = world.selected(PODS, Pod, owner.namespace, _selector(owner))
    return [p for p in pods if p.controller is not None and p.controller.uid == owner.uid]


def _selector(owner: AnyObject) -> object:
    selector = owner.wanted.get("selector")
    # A ReplicationController's is a plain map.
    plain = isinstance(selector, dict) and not selector.keys() <= {"matchLabels", "matchExpressions"}
    return {"matchLabels": selector} if plain else selector


def explain_deployment(world: ClusterState, deployment: AnyObject) -> Diagnosis:
    """The verdict on a Deployment: its newest ReplicaSet counts."""
    if (verdict := _finished(deployment, world.now)) is not None:
        return verdict
    about, desired = ref(deployment), int(deployment.wanted.get("replicas", 1))
    sets = [
        s
        for s in world.selected(REPLICA_SETS, AnyObject, deployment.namespace, deployment.wanted.get("selector"))
        if s.controller is not None and s.controller.uid == deployment.uid
    ]
    newest = max(sets, key=_revision, default=None)
    if not sets and not world.may_find(REPLICA_SETS, deployment.namespace):
        return _by_own_status(world, deployment, about, desired)
    if deployment.wanted.get("paused"):
        return _paused(deployment, about, newest, desired)
    if newest is None:
        return _without_set(world, deployment, about)
    status = deployment.found
    says = f"{status.get('availableReplicas', 0)} of {desired} replicas are available"
    current = newest.wanted.get("replicas", 0) if deployment.wanted.get("replicas") else desired
    below = explain_pod_owner(world, newest)
    old = [s for s in sets if s is not newest and int(s.found.get("replicas") or 0)]
    if old and (below.state is State.BROKEN or (below.state is not State.FINE and _has_timed_out(deployment))):
        kept = sum(int(s.found.get("readyReplicas") or 0) for s in old)
        serving = "1 older pod still serves" if kept == 1 else f"{kept} older pods still serve"
        says = f"{says}: the rollout of revision {_revision(newest)} is stuck, and {serving}"
        verdict = (broken if below.state is State.BROKEN else waiting)(about, says, below)
        return _with_rollback(verdict, about)
    if below.state is State.BROKEN:
        return broken(about, says, below)
    if below.state is State.WAITING or int(status.get("availableReplicas") or 0) < desired or old or current < desired:
        return waiting(about, f"{says}; it is being rolled out", below)
    return fine(about, says if desired else "is scaled to 0 on purpose", below)


def _finished(workload: AnyObject, now: datetime) -> Diagnosis | None:
    """The verdict on a workload that was scaled to 0 because its pods have finished; None for any other."""
    about, annotations, replicas = ref(workload), workload.metadata.annotations, workload.wanted.get("replicas")
    # A ReplicaSet has copies of its Deployment's annotations.
    if workload.kind == "ReplicaSet" or (ending := finished_pods.ending_of(annotations, replicas)) is None:
        return None
    if finished_pods.is_done(annotations, replicas):
        return fine(about, "has finished")
    if ending.out_of_memory:
        cause = f"The program of {about.name} was killed because it ran out of memory, and is not restarted."
        step = edit(about, "Raise its memory limit, and start it again")
        return broken(about, f"has exited with {ending.exit_code}", Finding(reasons.OUT_OF_MEMORY, cause, step, about))
    cause = f"The program of {about.name} has exited with {ending.exit_code}, and is not restarted."
    step = Next("Start it", kubectl(about.namespace, "scale", str(about), "--replicas=1"))
    if ending.exit_code:
        # Its pods are gone, but nodes keep their logs. The period begins at least an hour before the exit.
        hours = max(math.ceil((now - ending.at) / timedelta(hours=1)), 0) + 1
        command = command_line("kybern", "logs", str(about), "-n", about.namespace, "--since", argument(f"{hours}h"))
        step = Next("Read its log, fix the error and start it again", command)
    return broken(about, f"has exited with {ending.exit_code}", Finding(reasons.EXITED, cause, step, about))


def _by_own_status(world: ClusterState, deployment: AnyObject, about: Ref, desired: int) -> Diagnosis:
    """For users who may not list ReplicaSets."""
    available = int(deployment.found.get("availableReplicas") or 0)
    says = f"{available} of {desired} replicas are available"
    pods = world.selected(PODS, Pod, deployment.namespace, deployment.wanted.get("selector"))
    below = explain_pods(world, _of_interest(deployment, pods, is_short=available < desired))
    if any(verdict.state is State.BROKEN for verdict in below):
        return broken(about, says, *below)
    return waiting(about, says, *below) if available < desired or below else fine(about, says)


def _has_timed_out(deployment: AnyObject) -> bool:
    """Whether a rollout has made no progress for `progressDeadlineSeconds`."""
    progressing = deployment.condition("Progressing")
    return progressing is not None and progressing.status == "False"


def _with_rollback(verdict: Diagnosis, about: Ref) -> Diagnosis:
    """Offer a rollback as well as the fix."""
    cause = "The earlier revision worked, so you can roll back while you fix the new one."
    step = Next("Roll back", kubectl(about.namespace, "rollout", "undo", str(about)))
    return Diagnosis(
        verdict.state, verdict.chain, (*verdict.findings, Finding(reasons.ROLLOUT_STUCK, cause, step, about))
    )


def _revision(owner: AnyObject) -> int:
    text = owner.metadata.annotations.get(wellknown.ANNOTATION_DEPLOYMENT_REVISION, "")
    return parse_count(text)


def _paused(deployment: AnyObject, about: Ref, newest: AnyObject | None, desired: int) -> Diagnosis:
    ready = int(deployment.found.get("availableReplicas") or 0)
    updated = int(deployment.found.get("updatedReplicas") or 0)
    if newest is not None and ready >= desired and updated >= desired:
        return fine(about, f"{ready} of {desired} replicas are available; it is paused")
    cause = f"Deployment {about.name} is paused, so template changes are not rolled out."
    step = Next("Resume it", kubectl(about.namespace, "rollout", "resume", str(about)))
    return broken(
        about, f"{ready} of {desired} replicas are available; it is paused", Finding(reasons.PAUSED, cause, step)
    )


def _without_set(world: ClusterState, deployment: AnyObject, about: Ref) -> Diagnosis:
    for event in world.events(deployment):
        if event.reason in _REFUSALS:
            return broken(about, "has no ReplicaSet", refused(event.message, about))
    return unattended(deployment, about) or waiting(about, "has no ReplicaSet yet")


def unattended(owner: AnyObject, about: Ref) -> Diagnosis | None:
    """Report a change that no controller has observed; None otherwise."""
    seen = owner.found.get("observedGeneration")
    if not owner.metadata.generation or (isinstance(seen, int) and seen >= owner.metadata.generation):
        return None
    cause = f"No controller has observed the last change to {about.kind} {about.name}."
    return waiting(about, "waits for its controller", Diagnosis(State.WAITING, (), (
        Finding(reasons.CONTROLLER_SILENT, cause, Next("Check the masters", "kybern status"), about),
    )))  # fmt: skip


def explain_pod_owner(world: ClusterState, owner: AnyObject) -> Diagnosis:
    """The verdict on a ReplicaSet, StatefulSet, DaemonSet or ReplicationController."""
    if (verdict := _finished(owner, world.now)) is not None:
        return verdict
    about, (desired, created, ready) = ref(owner), _counts(owner)
    where = home(world, owner)
    says = f"{ready} of {desired} pods are ready"
    if desired == 0 and created == 0:
        unmatched = "runs no pods, because no node fits its nodeSelector, affinity and tolerations"
        return fine(about, unmatched if owner.kind == "DaemonSet" else "is scaled to 0 on purpose")
    if created < desired and (refusal := _refusal(world, owner)):
        return broken(
            about, f"has created {created} of {count(desired, 'pod')}: the rest were rejected", refused(refusal, where)
        )
    pods = _of_interest(owner, pods_of(world, owner), is_short=ready < desired)
    below = explain_pods(world, pods)
    if any(v.state is State.BROKEN for v in below):
        return broken(about, says, *below)
    if created < desired and (node := _pinned_to(world, owner)) is not None and not node.ready:
        return broken(about, f"{says}; nodeName ties them to {node.name}", explain_node(world, node))
    if ready < desired or below:
        late = unattended(owner, about)
        return late if late is not None and created == 0 else waiting(about, says, *below)
    # They are made from one template, so one speaks for all.
    sample = next((pod for pod in pods if pod.ready), None)
    return also(fine(about, says), not_carried_out(world, sample) if sample is not None else ())


def _pinned_to(world: ClusterState, owner: AnyObject) -> Node | None:
    name = ((owner.wanted.get("template") or {}).get("spec") or {}).get("nodeName")
    return world.get(NODES, Node, name) if name else None


def _of_interest(owner: AnyObject, pods: Sequence[Pod], *, is_short: bool) -> list[Pod]:
    """Terminating pods matter only if their replacement needs their name, and rejected ones while they have none."""
    return [p for p in pods if (not p.deleting or owner.kind == "StatefulSet") and (is_short or not p.rejected)]


def _counts(owner: AnyObject) -> tuple[int, int, int]:
    """The desired, current and ready pod counts."""
    status = owner.found
    if owner.kind == "DaemonSet":
        names = ("desiredNumberScheduled", "currentNumberScheduled", "numberReady")
        desired, created, ready = (int(status.get(n) or 0) for n in names)
        return desired, created, ready
    desired = int(owner.wanted.get("replicas", 1))
    return desired, int(status.get("replicas") or 0), int(status.get("readyReplicas") or 0)


def _refusal(world: ClusterState, owner: AnyObject) -> str:
    """Why creating its pods was last rejected."""
    condition = owner.condition("ReplicaFailure")
    if condition is not None and condition.true and condition.reason == "FailedCreate":
        return condition.message
    latest = next((e for e in world.events(owner) if e.reason in ("FailedCreate", "SuccessfulCreate")), None)
    return latest.message if latest is not None and latest.reason == "FailedCreate" else ""
