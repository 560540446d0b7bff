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
from kybern.explain.cluster_state import AnyObject, ClusterState
from kybern.explain.formatting import ref
from kybern.explain.kinds.finalizers import explain_terminating
from kybern.explain.kinds.generic import explain_any, explain_autoscaler, explain_budget, explain_namespace
from kybern.explain.kinds.jobs import explain_cron_job, explain_job
from kybern.explain.kinds.network import with_network_problems
from kybern.explain.kinds.nodes import explain_node
from kybern.explain.kinds.pods import explain_pod
from kybern.explain.kinds.routes import explain_route
from kybern.explain.kinds.services import explain_ingress, explain_service
from kybern.explain.kinds.volumes import explain_claim
from kybern.explain.kinds.workloads import explain_deployment, explain_pod_owner
from kybern.explain.model import Diagnosis, Explanation, State
from kybern.explain.owners import above


@dataclass(frozen=True, slots=True)
class _Explainer:
    view: type[Object]
    explain: Callable[[ClusterState, Any], Diagnosis]


_BY_KIND: Mapping[str, _Explainer] = {
    "pods": _Explainer(Pod, explain_pod),
    "nodes": _Explainer(Node, explain_node),
    "services": _Explainer(Service, explain_service),
    "namespaces": _Explainer(AnyObject, explain_namespace),
    "persistentvolumeclaims": _Explainer(AnyObject, explain_claim),
    "replicationcontrollers": _Explainer(AnyObject, explain_pod_owner),
    "deployments.apps": _Explainer(AnyObject, explain_deployment),
    "replicasets.apps": _Explainer(AnyObject, explain_pod_owner),
    "statefulsets.apps": _Explainer(AnyObject, explain_pod_owner),
    "daemonsets.apps": _Explainer(AnyObject, explain_pod_owner),
    "jobs.batch": _Explainer(AnyObject, explain_job),
    "cronjobs.batch": _Explainer(AnyObject, explain_cron_job),
    "ingresses.networking.k8s.io": _Explainer(Ingress, explain_ingress),
    "httproutes.gateway.networking.k8s.io": _Explainer(AnyObject, explain_route),
    "gateways.gateway.networking.k8s.io": _Explainer(AnyObject, explain_route),
    "poddisruptionbudgets.policy": _Explainer(AnyObject, explain_budget),
    "horizontalpodautoscalers.autoscaling": _Explainer(AnyObject, explain_autoscaler),
}
_ANY = _Explainer(AnyObject, explain_any)
# Kinds whose explainers handle deletion themselves.
_KNOW_DELETION = frozenset({"pods", "namespaces"})


def explain(world: ClusterState, resource: Resource, namespace: str, name: str) -> Explanation:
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
        verdict = explain_terminating(world, subject)
    else:
        verdict = with_network_problems(world, subject, reasoner.explain(world, subject))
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


def _distinct(verdict: Diagnosis) -> list[Any]:
    """Remove duplicate findings."""
    findings = {(f.reason, f.cause): f for f in reversed(verdict.findings)}
    return [f for f in verdict.findings if findings.get((f.reason, f.cause)) is f]


def _summary(about: str, verdict: Diagnosis) -> str:
    if verdict.state is State.FINE:
        return f"{about} is healthy: {verdict.says}."
    if verdict.state is State.WAITING:
        return f"{about} is in progress: {verdict.says}."
    return f"{about} is not healthy: {verdict.says}."


def _not_found(world: ClusterState, resource: Resource, namespace: str, name: str) -> errors.StatusError:
    error = errors.not_found(resource.plural, resource.group, name)
    names = [o.name for o in world.find(resource, AnyObject, namespace)]
    similar = difflib.get_close_matches(name, names, 1)
    if similar:
        error.message += f"; did you mean {similar[0]}?"
    return error
