"""Dispatches an object to the explainer for its kind."""

from __future__ import annotations

import difflib
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from kybern import reasons
from kybern.api import errors
from kybern.api.kinds.admissionregistration import (
    MUTATING_BINDINGS,
    MUTATING_POLICIES,
    MUTATING_WEBHOOKS,
    VALIDATING_BINDINGS,
    VALIDATING_POLICIES,
    VALIDATING_WEBHOOKS,
)
from kybern.api.resources import NAMESPACES, SERVICES, Resource
from kybern.api.types import Node, Pod, Service
from kybern.api.types.base import Object
from kybern.api.types.ingresses import Ingress
from kybern.explain.model import Diagnosis, Explanation, State, also
from kybern.findings import Finding, Severity
from kybern.formatting import ref
from kybern.struct import replace
from master.explain.cluster_state import AnyObject, ClusterState
from master.explain.compose import address_hints, in_terms_of_the_file
from master.explain.helm import in_terms_of_the_release
from master.explain.kinds import extensions
from master.explain.kinds.connections import with_connections
from master.explain.kinds.finalizers import explain_blocked, explain_terminating
from master.explain.kinds.generic import explain_any, explain_autoscaler, explain_budget, explain_namespace
from master.explain.kinds.ignored import not_carried_out
from master.explain.kinds.jobs import explain_cron_job, explain_job
from master.explain.kinds.network import with_network_problems
from master.explain.kinds.nodes import explain_node
from master.explain.kinds.pods import explain_pod
from master.explain.kinds.published import of_published_ports
from master.explain.kinds.routes import explain_route
from master.explain.kinds.services import explain_ingress, explain_service
from master.explain.kinds.traffic import with_requests
from master.explain.kinds.unprovided import not_provided, of_unscheduled_pods
from master.explain.kinds.volumes import explain_claim
from master.explain.kinds.workloads import explain_deployment, explain_pod_owner
from master.explain.owners import above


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
    VALIDATING_WEBHOOKS.qualified: _Explainer(extensions.WebhookConfiguration, extensions.explain_webhooks),
    MUTATING_WEBHOOKS.qualified: _Explainer(extensions.WebhookConfiguration, extensions.explain_webhooks),
    VALIDATING_POLICIES.qualified: _Explainer(AnyObject, extensions.explain_policy),
    MUTATING_POLICIES.qualified: _Explainer(AnyObject, extensions.explain_policy),
    VALIDATING_BINDINGS.qualified: _Explainer(AnyObject, extensions.explain_policy_binding),
    MUTATING_BINDINGS.qualified: _Explainer(AnyObject, extensions.explain_policy_binding),
    "customresourcedefinitions.apiextensions.k8s.io": _Explainer(AnyObject, extensions.explain_definition),
    "csidrivers.storage.k8s.io": _Explainer(AnyObject, extensions.explain_driver),
}
_ANY = _Explainer(AnyObject, explain_any)
# Kinds whose explainers handle deletion themselves.
_KNOW_DELETION = frozenset({"pods", "namespaces", "customresourcedefinitions.apiextensions.k8s.io"})
_SITES = frozenset({"ingresses.networking.k8s.io", "httproutes.gateway.networking.k8s.io"})
_WORDS = {
    State.FINE: "is healthy",
    State.WAITING: "is in progress",
    State.BROKEN: "is not healthy",
    State.UNKNOWN: "could not be checked in full, so its health is unknown",
}


def explain(world: ClusterState, resource: Resource, namespace: str, name: str) -> Explanation:
    """Explain an object's state.

    Raises:
        StatusError: 404 when there is none; the message names one with a similar name.
        NotFetchedError: something must be read first.
    """
    reasoner = _BY_KIND.get(resource.qualified, _ANY)
    subject = world.get(resource, reasoner.view, name, namespace)
    if subject is None:
        raise _not_found(world, resource, namespace, name)
    verdict = with_events(world, subject, _diagnose(world, resource, subject))
    if not subject.deleting:
        verdict = also(verdict, (*not_provided(world, resource, namespace, name), *of_unscheduled_pods(world, verdict)))
        verdict = also(verdict, of_published_ports(world, subject))
    # A Namespace's tenants may read it, but not its events, which are in `default`. Its own document tells enough.
    if verdict.state is State.FINE and world.incomplete and resource != NAMESPACES:
        verdict = replace(verdict, state=State.UNKNOWN)
    owners = tuple(reversed(above(world, subject)))
    about = ref(subject, resource.kind)
    begun = Explanation(about, verdict.state, "", None, owners, (), world.unseen, tuple(world.dependencies))
    return _concluded(replace(begun, hints=address_hints(subject, verdict)), verdict)


def diagnose(world: ClusterState, resource: Resource, namespace: str, name: str) -> Diagnosis | None:
    """The verdict on an object by the rules of its kind alone; None if there is no such object."""
    subject = world.get(resource, _BY_KIND.get(resource.qualified, _ANY).view, name, namespace)
    return _diagnose(world, resource, subject) if subject is not None else None


def _diagnose(world: ClusterState, resource: Resource, subject: Object) -> Diagnosis:
    if (blocked := explain_blocked(world, subject)) is not None:
        return blocked
    if subject.deleting and resource.qualified not in _KNOW_DELETION:
        return explain_terminating(world, subject)
    verdict = _BY_KIND.get(resource.qualified, _ANY).explain(world, subject)
    if resource.qualified in _SITES or resource == SERVICES:
        verdict = with_connections(world, subject, verdict)
    if resource.qualified in _SITES:
        verdict = with_requests(world, subject, resource.kind, verdict)
    return in_terms_of_the_release(world, subject, in_terms_of_the_file(subject, verdict))


def with_events(world: ClusterState, subject: Object, verdict: Diagnosis) -> Diagnosis:
    """The verdict, with what events say is not carried out."""
    if subject.deleting:
        return verdict
    return also(with_network_problems(world, subject, verdict), not_carried_out(world, subject))


def concerns(finding: Finding, explanation: Explanation) -> bool:
    """Whether a daemon's finding is about an explained object, or about something that it depends on."""
    if finding.reason in reasons.LISTS_DIRECTORIES:
        # The directories belong to any namespace. The explanation of a claim names those of its own volume.
        return finding.object == explanation.object
    own = explanation.finding
    held_up = explanation.state is State.WAITING or (
        own is not None and own.reason in reasons.SYMPTOM_OF_STOPPED_CONTROLLERS
    )
    if held_up and finding.reason in reasons.STOPS_CONTROLLERS:
        return True
    concerned = {*explanation.depends_on, *(link.object for link in explanation.chain)}
    return finding.object in concerned or not concerned.isdisjoint(finding.affected)


def with_reported(explanation: Explanation, found: Sequence[Finding]) -> Explanation:
    """The explanation with findings that concern it."""
    position = next((i for i, link in enumerate(explanation.chain) if link.object == explanation.object), 0)
    owners, chain = explanation.chain[:position], explanation.chain[position:]
    own = (explanation.finding, *explanation.others) if explanation.finding is not None else ()
    # A daemon's finding about an object says more than the condition in which it has put the same fault.
    reported = {finding.object for finding in found if finding.severity is Severity.CRITICAL}
    own = tuple(f for f in own if f.reason != reasons.CONDITION_FAILS or f.object not in reported)
    known = {finding.key for finding in own}
    verdict = also(Diagnosis(explanation.state, chain, own), [f for f in found if f.key not in known])
    # A pod without its volume is pending or on a lost node, but neither room nor fencing would help it.
    verdict = replace(
        verdict, findings=tuple(sorted(verdict.findings, key=lambda f: f.reason not in reasons.BLOCKS_MOUNT))
    )
    if verdict.state is State.FINE and any(finding.severity is Severity.UNKNOWN for finding in found):
        verdict = replace(verdict, state=State.UNKNOWN)
    return _concluded(replace(explanation, chain=owners), verdict)


def _concluded(explanation: Explanation, verdict: Diagnosis) -> Explanation:
    """Fill in an explanation whose chain has only the object's owners."""
    findings = _distinct(verdict.findings)
    return replace(
        explanation,
        state=verdict.state,
        summary=_summary(str(explanation.object), verdict),
        finding=next(iter(findings), None),
        chain=(*explanation.chain, *verdict.chain),
        others=tuple(findings[1:]),
    )


def _distinct(findings: Iterable[Finding]) -> list[Finding]:
    first: dict[tuple[str, str], Finding] = {}
    for finding in findings:
        first.setdefault((finding.reason, finding.cause), finding)
    return list(first.values())


def _summary(about: str, verdict: Diagnosis) -> str:
    if verdict.state is State.FINE and verdict.findings:
        return f"{about} works, but needs attention: {verdict.clause}."
    return f"{about} {_WORDS[verdict.state]}: {verdict.clause}."


def _not_found(world: ClusterState, resource: Resource, namespace: str, name: str) -> errors.StatusError:
    error = errors.not_found(resource.plural, resource.group, name)
    names = [o.name for o in world.find(resource, AnyObject, namespace)]
    similar = difflib.get_close_matches(name, names, 1)
    if similar:
        error.message += f"; did you mean {similar[0]}?"
    return error
