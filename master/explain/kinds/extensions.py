"""Why something that an add-on has registered with the API does not work: webhooks, policies and CSI drivers.

Only what the objects show is judged here. Calls that fail for other reasons are reported by the masters that make them.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from typing import Any
from urllib.parse import urlsplit

import msgspec

from kybern import reasons
from kybern.api import selectors
from kybern.api.kinds.admissionregistration import (
    MUTATING_BINDINGS,
    MUTATING_POLICIES,
    VALIDATING_BINDINGS,
    VALIDATING_POLICIES,
)
from kybern.api.resources import SERVICES
from kybern.api.types import Service
from kybern.api.types.base import Object, View
from kybern.explain.model import Diagnosis, State, also, broken, fine, waiting
from kybern.findings import Finding, Next, Ref
from kybern.formatting import ago, argument, count, kubectl, ref
from kybern.struct import replace
from master.explain import webhooks
from master.explain.cluster_state import AnyObject, ClusterState
from master.explain.kinds.finalizers import explain_terminating
from master.explain.kinds.generic import explain_any
from master.explain.kinds.services import explain_backend, ready_endpoints
from master.explain.kinds.volumes import driver_missing, nodes_with_driver

_CLEANUP = "customresourcecleanup.apiextensions.k8s.io"
# For the objects of a deleted definition to go.
_CLEANUP_TAKES = timedelta(seconds=30)
_POLICY_OF = {VALIDATING_BINDINGS.kind: VALIDATING_POLICIES, MUTATING_BINDINGS.kind: MUTATING_POLICIES}
_BINDINGS_OF = {VALIDATING_POLICIES.kind: VALIDATING_BINDINGS, MUTATING_POLICIES.kind: MUTATING_BINDINGS}


class _ServiceReference(View):
    namespace: str = ""
    name: str = ""
    port: int = 443


class _ClientConfig(View):
    service: _ServiceReference | None = None
    url: str = ""

    @property
    def server(self) -> Ref:
        """A reference that is the same for all webhooks of one server."""
        service = self.service
        return Ref("Service", service.name, service.namespace) if service else Ref("Host", urlsplit(self.url).netloc)


class _Webhook(View):
    name: str = ""
    client_config: _ClientConfig = _ClientConfig()
    failure_policy: str = "Fail"
    rules: Any = None

    @property
    def matches_everything(self) -> bool:
        """Whether a rule names all resources of the core group."""
        return any(
            {"*", ""} & set(rule.get("apiGroups") or ()) and {"*", "*/*"} & set(rule.get("resources") or ())
            for rule in self.rules or ()
        )


class WebhookConfiguration(Object):
    """A validating or a mutating one."""

    webhooks: tuple[_Webhook, ...] | None = None


class _Outage(View):
    """Why a webhook's Service takes no calls."""

    why: str
    step: Next
    # Whether its pods are on their way, with no visible problem.
    starting: bool = False


def _outage(world: ClusterState, target: _ServiceReference | None, owner: Ref) -> _Outage | None:
    if target is None:
        return None
    named = f"its Service {target.name} in namespace {target.namespace}"
    service = world.get(SERVICES, Service, target.name, target.namespace)
    if service is None:
        if not world.missing(SERVICES, target.name, target.namespace):
            return None
        step = Next("Install its add-on again. If that is gone for good, delete what it has left", _removal(owner))
        if owner.kind == "CustomResourceDefinition":
            # Deleting it would delete its objects.
            text = "Install its add-on again. If that is gone for good, set spec.conversion to {strategy: None}"
            step = Next(text, kubectl("", "edit", str(owner)))
        return _Outage(f"{named} does not exist", step)
    if service.spec.type == "ExternalName":
        return None
    if all(port.port != target.port for port in service.spec.ports):
        step = Next("Name a port that the Service has", kubectl("", "edit", str(owner)))
        return _Outage(f"{named} has no port {target.port}", step)
    if ready_endpoints(world, service):
        return None
    state = explain_backend(world, service).state
    if state is State.FINE:
        return None
    step = Next("See why, and repair its server", f"kybern why service/{argument(target.name)} -n {target.namespace}")
    return _Outage(f"{named} has no ready endpoints", step, starting=state is State.WAITING)


def _removal(owner: Ref) -> str:
    return kubectl("", "delete", str(owner))


def explain_webhooks(world: ClusterState, configuration: WebhookConfiguration) -> Diagnosis:
    """The verdict on a configuration of admission webhooks."""
    about, hooks = ref(configuration), configuration.webhooks or ()
    verdict = fine(about, f"has {count(len(hooks), 'webhook')}")
    # Most webhooks of a configuration share a Service, which is one cause. Those that refuse writes speak for it.
    by_service: dict[_ServiceReference | None, _Webhook] = {}
    for hook in sorted((hook for hook in hooks if hook.rules), key=lambda hook: hook.failure_policy == "Ignore"):
        by_service.setdefault(hook.client_config.service, hook)
    findings = []
    for target, hook in by_service.items():
        if (outage := _outage(world, target, about)) is None:
            continue
        if outage.starting:
            verdict = waiting(about, f"waits for the webhook {hook.name}: {outage.why} yet")
        elif hook.failure_policy == "Ignore":
            findings.append(replace(webhooks.skipped(about, f"The webhook {hook.name}", outage.why), next=outage.step))
        else:
            findings.append(replace(webhooks.refusing(about, hook.name, outage.why), next=outage.step))
    return also(verdict, findings)


def explain_definition(world: ClusterState, definition: AnyObject) -> Diagnosis:
    """The verdict on a CustomResourceDefinition, also while it is being deleted."""
    about, outage = ref(definition), _conversion_outage(world, definition)
    if outage is not None and outage.starting:
        return waiting(about, f"waits for its conversion webhook: {outage.why} yet")
    if outage is not None:
        says = "cannot be deleted" if definition.deleting else "cannot convert its objects"
        return broken(about, says, replace(webhooks.not_converting(about, outage.why), next=outage.step))
    since = definition.metadata.deletion_timestamp
    if since is None:
        return explain_any(world, definition)
    if _CLEANUP not in definition.metadata.finalizers:
        return explain_terminating(world, definition)
    says = f"has been terminating for {ago(since, world.now)}: its objects are deleted first"
    if world.now - since < _CLEANUP_TAKES:
        return waiting(about, says)
    # Without its finalizer, the objects would stay in the store.
    cause = f"The definition {definition.name} was deleted, but some of its objects are not gone."
    step = Next(
        "See which objects are left, and run `kybern why` for one of them",
        kubectl("", "get", definition.name, "--all-namespaces"),
    )
    return broken(about, says, Finding(reasons.FINALIZER_HOLDS, cause, step))


def _conversion_outage(world: ClusterState, definition: AnyObject) -> _Outage | None:
    spec = definition.wanted
    versions = {version.get("name") for version in spec.get("versions") or () if version.get("served")}
    # With one version, nothing is ever converted.
    if len(versions.union(definition.found.get("storedVersions") or ())) < 2:
        return None
    service = (((spec.get("conversion") or {}).get("webhook") or {}).get("clientConfig") or {}).get("service")
    return _outage(world, msgspec.convert(service, _ServiceReference), ref(definition)) if service else None


def explain_policy(world: ClusterState, policy: AnyObject) -> Diagnosis:
    """The verdict on an admission policy, with its bindings."""
    bindings = (
        b for b in world.find(_BINDINGS_OF[policy.kind], AnyObject) if b.wanted.get("policyName") == policy.name
    )
    return also(explain_any(world, policy), [f for b in bindings for f in _without_params(world, policy, b)])


def explain_policy_binding(world: ClusterState, binding: AnyObject) -> Diagnosis:
    """The verdict on the binding of an admission policy."""
    policy = world.get(_POLICY_OF[binding.kind], AnyObject, str(binding.wanted.get("policyName", "")))
    return also(explain_any(world, binding), _without_params(world, policy, binding) if policy is not None else ())


def _without_params(world: ClusterState, policy: AnyObject, binding: AnyObject) -> Iterator[Finding]:
    kind, reference = policy.wanted.get("paramKind"), binding.wanted.get("paramRef")
    if not kind or not reference or policy.wanted.get("failurePolicy") == "Ignore":
        return
    resource = world.registry.by_kind(kind.get("apiVersion", ""), kind.get("kind", ""))
    name, namespace = reference.get("name", ""), reference.get("namespace", "")
    place = f" in namespace {namespace}" if namespace else ""
    if resource is None:
        why = f"the kind of its parameters, {kind.get('kind')} of {kind.get('apiVersion')}, is not served"
    elif reference.get("parameterNotFoundAction") != "Deny" or (resource.namespaced and not namespace):
        # Parameters that each namespace brings itself may be missing on purpose.
        return
    elif name:
        if not world.missing(resource, name, namespace):
            return
        why = f"there is no {resource.kind} {name}{place}, which has its parameters"
    else:
        labels = selectors.to_text(selectors.from_label_selector(reference.get("selector")) or selectors.EVERYTHING)
        if world.find(resource, Object, namespace, labels=labels) or not world.may_find(
            resource, namespace, labels=labels
        ):
            return
        why = f"no {resource.kind}{place} matches its selector of parameters"
    cause = f"The binding {binding.name} of policy {policy.name} refuses every write that it matches: {why}."
    step = Next("Create the parameters, or delete the binding if it is not needed", _removal(ref(binding)))
    yield Finding(reasons.POLICY_PARAMS_MISSING, cause, step, ref(binding))


def explain_driver(world: ClusterState, driver: AnyObject) -> Diagnosis:
    """The verdict on a CSIDriver."""
    nodes = nodes_with_driver(world, driver.name)
    if nodes is None:
        return explain_any(world, driver)
    if nodes:
        return fine(ref(driver), f"is registered on {count(nodes, 'node')}")
    return broken(ref(driver), "is registered on no node", driver_missing(driver.name, "any node", ""))
