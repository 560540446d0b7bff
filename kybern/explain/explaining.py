"""Dispatches an object to the explainer for its kind."""

from __future__ import annotations

import difflib
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from kybern.api import errors
from kybern.api.resources import Resource
from kybern.api.types import Node, Pod, Service
from kybern.api.types.base import Object
from kybern.api.types.ingresses import Ingress
from kybern.explain.answer import Explanation, State, Verdict
from kybern.explain.deleting import leaving
from kybern.explain.jobs import explain_cron_job, explain_job
from kybern.explain.nodes import explain_node
from kybern.explain.others import explain_any, explain_autoscaler, explain_budget, explain_namespace
from kybern.explain.owners import above
from kybern.explain.pods import explain_pod
from kybern.explain.services import explain_ingress, explain_service
from kybern.explain.volumes import explain_claim
from kybern.explain.words import ref
from kybern.explain.workloads import explain_deployment, explain_keeper
from kybern.explain.world import Anything, World


@dataclass(frozen=True, slots=True)
class _Reasoner:
    view: type[Object]
    explain: Callable[[World, Any], Verdict]


_BY_KIND: Mapping[str, _Reasoner] = {
    "pods": _Reasoner(Pod, explain_pod),
    "nodes": _Reasoner(Node, explain_node),
    "services": _Reasoner(Service, explain_service),
    "namespaces": _Reasoner(Anything, explain_namespace),
    "persistentvolumeclaims": _Reasoner(Anything, explain_claim),
    "replicationcontrollers": _Reasoner(Anything, explain_keeper),
    "deployments.apps": _Reasoner(Anything, explain_deployment),
    "replicasets.apps": _Reasoner(Anything, explain_keeper),
    "statefulsets.apps": _Reasoner(Anything, explain_keeper),
    "daemonsets.apps": _Reasoner(Anything, explain_keeper),
    "jobs.batch": _Reasoner(Anything, explain_job),
    "cronjobs.batch": _Reasoner(Anything, explain_cron_job),
    "ingresses.networking.k8s.io": _Reasoner(Ingress, explain_ingress),
    "poddisruptionbudgets.policy": _Reasoner(Anything, explain_budget),
    "horizontalpodautoscalers.autoscaling": _Reasoner(Anything, explain_autoscaler),
}
_ANY = _Reasoner(Anything, explain_any)
# Kinds whose explainers handle deletion themselves.
_KNOW_DELETION = frozenset({"pods", "namespaces"})


def explain(world: World, resource: Resource, namespace: str, name: str) -> Explanation:
    """Explain an object's state.

    Raises:
        StatusError: 404 when there is none; the message names one with a similar name.
        Unread: something must be read first.
    """
    reasoner = _BY_KIND.get(resource.qualified, _ANY)
    subject = world.get(resource, reasoner.view, name, namespace)
    if subject is None:
        raise _not_found(world, resource, namespace, name)
    if subject.deleting and resource.qualified not in _KNOW_DELETION:
        verdict = leaving(world, subject)
    else:
        verdict = reasoner.explain(world, subject)
    finding, *others = _distinct(verdict) or [None]
    about = ref(subject, resource.kind)
    return Explanation(
        object=about,
        state=verdict.state,
        summary=_summary(str(about), verdict),
        finding=finding,
        chain=(*reversed(above(world, subject)), *verdict.chain),
        others=tuple(o for o in others if o is not None),
        unseen=world.unseen,
    )


def _distinct(verdict: Verdict) -> list[Any]:
    """Remove duplicate findings."""
    found = {(f.reason, f.cause): f for f in reversed(verdict.findings)}
    return [f for f in verdict.findings if found.get((f.reason, f.cause)) is f]


def _summary(about: str, verdict: Verdict) -> str:
    if verdict.state is State.FINE:
        return f"{about} is healthy: {verdict.says}."
    if verdict.state is State.WAITING:
        return f"{about} is in progress: {verdict.says}."
    return f"{about} is not healthy: {verdict.says}."


def _not_found(world: World, resource: Resource, namespace: str, name: str) -> errors.StatusError:
    error = errors.not_found(resource.plural, resource.group, name)
    there = [o.name for o in world.find(resource, Anything, namespace)]
    near = difflib.get_close_matches(name, there, 1)
    if near:
        error.message += f"; did you mean {near[0]}?"
    return error
