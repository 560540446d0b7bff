"""Explains budgets, autoscalers and namespaces, and any other kind from its conditions."""

from __future__ import annotations

from kybern import reasons
from kybern.api.resources import PODS
from kybern.api.types import Pod
from kybern.api.types.base import Condition
from kybern.explain.model import Diagnosis, State, broken, fine, waiting
from kybern.findings import Finding, Next, Severity
from kybern.formatting import argument, count, kubectl, ref, sentence
from master.explain import messages
from master.explain.cluster_state import AnyObject, ClusterState
from master.explain.kinds.admission import by_admission
from master.explain.kinds.ignored import warnings_about
from master.explain.kinds.pods import explain_pods
from master.explain.kinds.workloads import unattended
from master.explain.owners import home, set_in

# Conditions that are healthy when true; the first one present decides.
_GOOD = ("Ready", "Available", "Healthy", "Synced", "Established", "Accepted", "Succeeded", "Complete", "Approved")
_BAD = ("Failed", "Degraded", "Stalled", "Error", "Denied")
# By an autoscaler's reason, the API of the metrics that an add-on supplies.
_ADAPTER_GROUPS = {
    "FailedGetExternalMetric": "external.metrics.k8s.io",
    "FailedGetObjectMetric": "custom.metrics.k8s.io",
    "FailedGetPodsMetric": "custom.metrics.k8s.io",
}


def explain_budget(world: ClusterState, budget: AnyObject) -> Diagnosis:
    """The verdict on a PodDisruptionBudget: whether it lets a node be drained."""
    about, status = ref(budget), budget.found
    allowed, expected = int(status.get("disruptionsAllowed") or 0), int(status.get("expectedPods") or 0)
    healthy, needed = int(status.get("currentHealthy") or 0), int(status.get("desiredHealthy") or 0)
    edit = kubectl(budget.namespace, "edit", str(about))
    if allowed:
        return fine(about, f"allows {count(allowed, 'pod')} to be evicted")
    if not expected:
        return fine(about, "selects no pods, so it blocks nothing")
    pods = list(world.selected(PODS, Pod, budget.namespace, budget.wanted.get("selector")))
    if healthy < needed:
        below = explain_pods(world, [p for p in pods if not p.finished])
        return broken(about, f"allows no eviction: {healthy} of {count(needed, 'pod')} required are healthy", *below)
    owner = home(world, pods[0], "Pod") if pods else None
    cause = (
        f"The budget {budget.name} requires {needed} of {count(expected, 'pod')} healthy at all times, so none may be "
        "evicted, and `kubectl drain` waits forever."
    )
    if owner is not None and owner.kind in ("Deployment", "StatefulSet", "ReplicaSet"):
        line = kubectl(budget.namespace, "scale", str(owner), f"--replicas={expected + 1}")
        return broken(
            about, "allows no eviction", Finding(reasons.BUDGET_TOO_STRICT, cause, Next("Add a replica", line))
        )
    return broken(
        about, "allows no eviction", Finding(reasons.BUDGET_TOO_STRICT, cause, Next("Relax the budget", edit))
    )


def explain_autoscaler(world: ClusterState, scaler: AnyObject) -> Diagnosis:
    """The verdict on a HorizontalPodAutoscaler."""
    about, target = ref(scaler), scaler.wanted.get("scaleTargetRef") or {}
    kind, name = str(target.get("kind", "")), str(target.get("name", ""))
    resource = world.registry.by_kind(str(target.get("apiVersion", "")), kind)
    if resource is None or world.missing(resource, name, scaler.namespace):
        cause = f"The autoscaler targets {kind} {name}, which does not exist."
        step = Next("Fix scaleTargetRef", kubectl(scaler.namespace, "edit", str(about)))
        return broken(about, "has nothing to scale", Finding(reasons.TARGET_MISSING, cause, step))
    scaled = world.get(resource, AnyObject, name, scaler.namespace)
    if scaled is not None and (missing_request := _without_request(scaler, scaled)):
        which, amount = missing_request
        cause = (
            f"The autoscaler scales on {amount} usage as a percentage of the request, "
            f"and container {which} of {kind} {name} requests none."
        )
        step = set_in(ref(scaled), "Set a request", "resources", "-c", argument(which), f"--requests={amount}=AMOUNT")
        return broken(about, "cannot compute utilization", Finding(reasons.NO_REQUEST, cause, step))
    for condition_type in ("AbleToScale", "ScalingActive"):
        condition = scaler.condition(condition_type)
        if condition is not None and condition.reason == "ScalingDisabled":
            return fine(about, f"does nothing while {kind} {name} is scaled to 0")
        if condition is not None and condition.status == "False":
            if condition_type == "AbleToScale":
                cause = f"The autoscaler cannot scale {kind} {name}: {sentence(condition.message or condition.reason)}."
                step = Next("Check the autoscaler's target", kubectl(scaler.namespace, "describe", str(about)))
                finding = by_admission(condition.message, about) or Finding(reasons.FAILED_RESCALE, cause, step)
                return broken(about, "does not scale", finding)
            cause = f"The autoscaler has no metrics: {sentence(condition.message or condition.reason)}."
            step = Next("Check that metrics are available", kubectl(scaler.namespace, "top", "pods"))
            if group := _ADAPTER_GROUPS.get(condition.reason):
                text = f"Check that an adapter serves {group}, and that it knows the metric"
                step = Next(text, "kubectl get apiservices")
            return broken(about, "does not scale", Finding(reasons.NO_METRICS, cause, step))
    if not scaler.conditions:
        cause = f"The autoscaler has not acted yet: it has received no metrics for {kind} {name}."
        step = Next("Check that metrics are available", kubectl(scaler.namespace, "top", "pods"))
        return broken(about, "does not scale", Finding(reasons.NO_METRICS, cause, step))
    current, max_replicas = scaler.found.get("currentReplicas", 0), scaler.wanted.get("maxReplicas", 0)
    at_most = ", which is its maximum" if current == max_replicas else ""
    return fine(about, f"keeps {kind} {name} at {current} replicas{at_most}")


def _without_request(scaler: AnyObject, scaled: AnyObject) -> tuple[str, str] | None:
    """A container with no request for a resource that has a utilization target, and that resource."""
    template = (scaled.wanted.get("template") or {}).get("spec") or {}
    for metric in scaler.wanted.get("metrics") or ():
        measured = metric.get("resource") or {}
        if (measured.get("target") or {}).get("type") != "Utilization":
            continue
        for container in template.get("containers") or ():
            resources = container.get("resources") or {}
            if measured.get("name") not in {**(resources.get("limits") or {}), **(resources.get("requests") or {})}:
                return str(container.get("name", "")), str(measured.get("name", ""))
    return None


def explain_namespace(world: ClusterState, namespace: AnyObject) -> Diagnosis:
    """The verdict on an active or terminating namespace."""
    about = ref(namespace)
    if not namespace.deleting:
        return fine(about, "is there")
    for condition in namespace.conditions:
        if condition.true and condition.type in ("NamespaceFinalizersRemaining", "NamespaceContentRemaining"):
            cause = f"The namespace cannot be deleted until it is empty: {sentence(condition.message)}."
            step = _about_remaining(world, namespace.name)
            return broken(about, "is blocked by remaining objects", Finding(reasons.NAMESPACE_NOT_EMPTY, cause, step))
        if condition.true and condition.type.endswith("Failure"):
            cause = f"The namespace's contents cannot be deleted: {sentence(condition.message)}."
            step = _unblocking(world, condition.message)
            return broken(about, "cannot be emptied", Finding(reasons.NAMESPACE_STUCK, cause, step))
    return waiting(about, "is being emptied")


def _about_remaining(world: ClusterState, namespace: str) -> Next:
    """Nothing else is deleted while a pod is left, so a pod is what to ask about, and first one with a finalizer."""
    pods = world.find(PODS, Pod, namespace)
    if (pod := min(pods, key=lambda pod: (not pod.metadata.finalizers, pod.name), default=None)) is None:
        return Next("Ask why one of those objects is not gone", f"kybern why KIND/NAME -n {namespace}")
    return Next("Its other objects stay until its pods are gone. Ask why", f"kybern why pod/{pod.name} -n {namespace}")


def _unblocking(world: ClusterState, message: str) -> Next:
    """Leads to the extension that keeps a namespace from being emptied."""
    if (named := messages.search(r"conversion webhook for (\S+), Kind=(\w+)", message)) and (
        resource := world.registry.by_kind(named[1], named[2])
    ):
        return Next("Repair the conversion webhook", f"kybern why crd/{resource.qualified}")
    if named := messages.search(r"APIService ([\w.-]+) does not answer", message):
        return Next("Repair its server, or delete the APIService", f"kybern why apiservice/{argument(named[1])}")
    if "webhook" in message or "AdmissionPolicy" in message:
        kinds = "validatingwebhookconfigurations,mutatingwebhookconfigurations,validatingadmissionpolicybindings"
        return Next("Repair the webhook or policy, or let it admit the deletion", f"kubectl get {kinds}")
    return Next("See what else is wrong in the cluster", "kybern status")


def explain_any(world: ClusterState, about: AnyObject) -> Diagnosis:
    """The verdict on an object of a kind that is not known here, from its conditions and events."""
    named = ref(about)
    conditions = {c.type: c for c in about.conditions}
    bad = next((conditions[t] for t in _BAD if t in conditions and conditions[t].true), None)
    good = next((conditions[t] for t in _GOOD if t in conditions), None)
    if bad is None and good is not None and good.status == "False":
        bad = good
    step = Next("See its details", kubectl(about.namespace, "describe", str(named)))
    if bad is not None:
        text = f"The object reports: {_said(bad)}."
        return broken(named, f"its condition {bad.type} is {bad.status}", Finding(reasons.CONDITION_FAILS, text, step))
    if (late := unattended(about, named)) is not None and "observedGeneration" in about.found:
        return late
    if good is not None and good.true:
        return fine(named, f"is {good.type}")
    # The operator of a custom resource may have rights in this namespace only.
    warning = next(warnings_about(world, about, of_tenants=True), None)
    if warning is not None:
        cause = f"The object's latest event is {warning.reason}: {sentence(warning.message)}."
        finding = Finding(reasons.WARNED, cause, step, named, severity=Severity.WARNING)
        return Diagnosis(State.WAITING, waiting(named, "has a warning").chain, (finding,))
    return fine(named, "exists and reports no problems")


def _said(condition: Condition) -> str:
    return sentence(": ".join(part for part in (condition.reason, condition.message) if part) or condition.type)
