"""Why a Service or Ingress has no working backend."""

from __future__ import annotations

import difflib
from collections.abc import Iterator, Mapping, Sequence
from datetime import timedelta
from typing import Any

from kybern import reasons
from kybern.api import selectors, wellknown
from kybern.api.helpers.cloud import PROXY_SERVICE
from kybern.api.kinds.apps import DAEMON_SETS, DEPLOYMENTS, STATEFUL_SETS
from kybern.api.kinds.batch import CRON_JOBS, JOBS
from kybern.api.kinds.networking import INGRESS_CLASSES
from kybern.api.records.compose.docker_network import INGRESS_READY_ONLY, STABLE_ADDRESSES
from kybern.api.records.ingress.ingress_annotations import auth_service, in_maintenance
from kybern.api.resources import ENDPOINT_SLICES, NODES, PODS, SERVICES, Resource
from kybern.api.types import EndpointSlice, Node, Pod, Service, ServicePort
from kybern.api.types.ingresses import WARNING_REASONS, Ingress, IngressBackend, IngressClass, is_ours
from kybern.api.types.network import PORTS_ERROR
from kybern.api.types.pods import ContainerPort
from kybern.explain.model import Diagnosis, State, also, broken, fine, waiting
from kybern.findings import Finding, Next, Ref, Severity
from kybern.formatting import argument, count, kubectl, labels, ref, sentence, several
from kybern.struct import replace
from master.explain.cluster_state import AnyObject, ClusterState
from master.explain.kinds import certificate_hosts, certificates
from master.explain.kinds.classes import missing_ingress_class
from master.explain.kinds.pods import explain_pods
from master.explain.kinds.routes import behind_firewalls, no_proxy_finding, proxy_finding
from master.explain.kinds.scheduling import label_missing

# The time that a controller gets to give a load balancer its address.
_ADDRESS_TIMEOUT = timedelta(minutes=1)
# The reasons of the events with which a cloud's controller ends an attempt to make or change a load balancer.
_BALANCER_FAILED = frozenset({"SyncLoadBalancerFailed", "UpdateLoadBalancerFailed"})
BALANCER_DONE = frozenset({"EnsuredLoadBalancer", "UpdatedLoadBalancer"})
# It tries again within five minutes, so an older failure is over.
_FAILURE_STANDS = timedelta(minutes=11)


def explain_service(world: ClusterState, service: Service) -> Diagnosis:
    """The verdict on a Service. It needs no pods while its workloads are meant to have none."""
    # The name of a Compose service lists its `expose`, which promises nothing. Published ports have other Services.
    verdict = explain_backend(world, service, () if _is_compose_name(service) else None)
    if verdict.state is not State.FINE and (reason := _why_idle(world, service)):
        return fine(ref(service, "Service"), f"has no running pods, because {reason}")
    return verdict


def _is_compose_name(service: Service) -> bool:
    return INGRESS_READY_ONLY in service.metadata.labels


def explain_backend(world: ClusterState, service: Service, ports: Sequence[ServicePort] | None = None) -> Diagnosis:
    """The verdict on a Service from which a route or a webhook needs answers, on these `ports` or on all."""
    about = ref(service, "Service")
    if service.spec.type == "ExternalName":
        return fine(about, f"is an alias for {service.spec.external_name}")
    if not service.spec.selector:
        return _without_selector(world, service, about)
    pods = world.find(PODS, Pod, service.namespace, labels=selector_text(service))
    if not pods:
        if not world.may_find(PODS, service.namespace, labels=selector_text(service)):
            return _by_slices(world, service, about)
        return broken(about, "has no endpoints", _no_pods(world, service))
    world.depend_on(pods)
    ready = [p for p in pods if p.ready and not p.deleting]
    if not ready:
        below = explain_pods(world, [p for p in pods if not p.finished])
        says = f"none of its {count(len(pods), 'pod')} is ready"
        return (broken if any(v.state is State.BROKEN for v in below) else waiting)(about, says, *below)
    if wrong := _ports(world, service, service.spec.ports if ports is None else ports, ready):
        return broken(about, f"has {count(len(ready), 'ready pod')}, and a port that leads nowhere", *wrong)
    if (unserved := _of_balancer(world, service, about)) is not None:
        return unserved
    says = "1 ready pod answers behind it" if len(ready) == 1 else f"{len(ready)} ready pods answer behind it"
    if ranges := service.source_ranges:
        says += f"; its outside addresses and node ports admit only {several([argument(each) for each in ranges])}"
    return fine(about, says)


def selector_text(service: Service) -> str:
    """The selector of a Service that has one, for a query."""
    selector = selectors.from_mapping(service.spec.selector)
    assert selector is not None  # noqa: S101 - the map is not empty
    return selectors.to_text(selector)


def _template(workload: AnyObject) -> Mapping[str, Any]:
    spec = (workload.wanted.get("jobTemplate") or {}).get("spec") or workload.wanted
    return spec.get("template") or {}


def selected_workloads(world: ClusterState, service: Service, *kinds: Resource) -> list[AnyObject]:
    """The workloads of these kinds whose pods a Service would select."""
    return [
        replace(workload, kind=resource.kind)
        for resource in kinds
        for workload in world.find(resource, AnyObject, service.namespace)
        if service.spec.selector.items() <= ((_template(workload).get("metadata") or {}).get("labels") or {}).items()
    ]


def _why_idle(world: ClusterState, service: Service) -> str:
    """Why a Service is meant to have no running pods; empty if it should have some."""
    if not service.spec.selector:
        return ""
    text = selector_text(service)
    if not world.may_find(PODS, service.namespace, labels=text):
        return ""
    if not all(pod.finished for pod in world.find(PODS, Pod, service.namespace, labels=text)):
        return ""
    if lasting := selected_workloads(world, service, DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS):
        is_stopped = all(workload.wanted.get("replicas") == 0 for workload in lasting)
        return f"{lasting[0].kind} {lasting[0].name} is scaled to 0" if is_stopped else ""
    if jobs := selected_workloads(world, service, CRON_JOBS, JOBS):
        return f"{jobs[0].kind} {jobs[0].name} is not running"
    # Every Compose service has a Service, also one that runs once. A restore leaves out a Job that has ended.
    is_compose = wellknown.LABEL_COMPOSE_PROJECT in service.metadata.labels and service.spec.type == "ClusterIP"
    return "its Compose service has no workload" if is_compose else ""


def _no_pods(world: ClusterState, service: Service) -> Finding:
    # A DaemonSet that selects no node is content, and has no pod that could complain.
    for daemons in selected_workloads(world, service, DAEMON_SETS):
        selector, nodes = (_template(daemons).get("spec") or {}).get("nodeSelector") or {}, world.find(NODES, Node)
        if nodes and (finding := label_missing(selector, nodes, f"the nodeSelector of DaemonSet {daemons.name}")):
            return replace(finding, cause=f"Service {service.name} has no pods. {finding.cause}")
    for workload in selected_workloads(world, service, DEPLOYMENTS, STATEFUL_SETS):
        if workload.wanted.get("replicas") == 0:
            cause = f"Service {service.name} has no pods, because {workload.kind} {workload.name} is scaled to 0."
            line = kubectl(service.namespace, "scale", str(ref(workload)), "--replicas=1")
            return Finding(reasons.NO_ENDPOINTS, cause, Next("Start it", line))
    return _no_matching_pods(world, service)


def _no_matching_pods(world: ClusterState, service: Service) -> Finding:
    selector = service.spec.selector
    text = labels(selector)
    everyone = [p for p in world.find(PODS, Pod, service.namespace) if not p.finished]
    cause = f"No pod of namespace {service.namespace} has the labels {text} that Service {service.name} selects"
    nearest = _nearest(selector, everyone, service.name)
    if not nearest:
        line = kubectl(service.namespace, "get", "pods", "--show-labels")
        return Finding(reasons.SELECTOR_MATCHES_NONE, f"{cause}.", Next("Compare the labels of your pods", line))
    line = kubectl(service.namespace, "set", "selector", f"service/{service.name}", labels(nearest))
    cause = f"{cause}; there are pods with {labels(nearest)}."
    return Finding(reasons.SELECTOR_MATCHES_NONE, cause, Next("If you meant those, select them", line))


def _nearest(selector: dict[str, str], pods: Sequence[Pod], name: str) -> dict[str, str]:
    """The same label keys with similar values that pods do have, if any."""
    for pod in sorted(pods, key=lambda p: p.name):
        available = {k: pod.metadata.labels.get(k, "") for k in selector}
        alike = all(v and difflib.SequenceMatcher(None, v, selector[k]).ratio() >= 0.6 for k, v in available.items())
        if alike or (all(available.values()) and name in available.values()):
            return available
    return {}


def _ports(
    world: ClusterState, service: Service, ports: Sequence[ServicePort], ready: Sequence[Pod]
) -> tuple[Finding, ...]:
    """Target ports that no container names or listens on."""
    declared = [
        c for p in ready for container in (*p.spec.containers, *p.spec.init_containers) for c in container.ports
    ]
    findings = []
    for port in ports:
        target = port.target_port if port.target_port is not None else port.port
        number = (
            target if isinstance(target, int) else next((c.container_port for c in declared if c.name == target), 0)
        )
        if not number:
            port_names = sorted({c.name for c in declared if c.name})
            hint = f"they name {several(port_names)}" if port_names else "they name none"
            cause = f"Service {service.name} targets the port {target!r}, which no container of its pods names; {hint}."
            findings.append(Finding(reasons.PORT_NOT_NAMED, cause, _retarget(service, port, declared)))
        elif port.protocol == "TCP" and (wrong := _not_listening(world, service, port, number, ready[0])) is not None:
            findings.append(wrong)
    return tuple(findings)


def _not_listening(world: ClusterState, service: Service, port: ServicePort, number: int, pod: Pod) -> Finding | None:
    """Check for a pod port with no listener, or only an unreachable one."""
    heard = world.ports(pod)
    if heard is None or heard.get(number):
        return None
    leads = f"Service {service.name} targets port {number}"
    if number in heard:
        cause = f"{leads}, on which the program in pod {pod.name} listens only on loopback (127.0.0.1)."
        step = Next("Make the program listen on all addresses (0.0.0.0)", kubectl(pod.namespace, "logs", pod.name))
        return Finding(reasons.PORT_ON_LOOPBACK, cause, step)
    available = sorted(n for n, outside in heard.items() if outside)
    listens = f"it listens on {several([str(n) for n in available])}" if available else "it listens on none"
    cause = f"{leads}, on which nothing listens in pod {pod.name}; {listens}."
    return Finding(reasons.PORT_NOT_LISTENED, cause, _retarget(service, port, [ContainerPort(n) for n in available]))


def _retarget(service: Service, port: ServicePort, available: Sequence[ContainerPort]) -> Next:
    position = service.spec.ports.index(port)
    value = str(available[0].container_port) if available else "PORT"
    patch = f'[{{"op":"replace","path":"/spec/ports/{position}/targetPort","value":{value}}}]'
    line = kubectl(service.namespace, "patch", f"service/{service.name}", "--type=json", "-p", patch)
    return Next("Target the port that the program listens on", line)


def _without_selector(world: ClusterState, service: Service, about: Ref) -> Diagnosis:
    if service.metadata.annotations.get(wellknown.NODE_LOCAL) == "true":
        return fine(about, "is answered by each node itself")
    number = ready_endpoints(world, service)
    if service.key == PROXY_SERVICE:
        if (unserved := _of_balancer(world, service, about)) is not None:
            return unserved
        if not number:
            return waiting(about, "leads to no Ingress proxy, so health checks fail; the first Ingress starts them")
        return fine(about, f"leads to the Ingress proxy of {count(number, 'node')}")
    if number:
        return fine(
            about, f"has no selector; {count(number, 'endpoint')} {'was' if number == 1 else 'were'} given to it"
        )
    if not world.may_find(ENDPOINT_SLICES, service.namespace, labels=_slices_of(service)):
        return fine(about, "has no selector")
    cause = f"Service {service.name} has no selector and no endpoints."
    line = kubectl(service.namespace, "set", "selector", f"service/{service.name}", "LABEL=VALUE")
    return broken(about, "has no endpoints", Finding(reasons.NO_ENDPOINTS, cause, Next("Set a selector", line)))


def _by_slices(world: ClusterState, service: Service, about: Ref) -> Diagnosis:
    """Fall back to EndpointSlices for users who cannot read pods."""
    number = ready_endpoints(world, service)
    if number:
        return fine(about, f"has {count(number, 'endpoint')}")
    if not world.may_find(ENDPOINT_SLICES, service.namespace, labels=_slices_of(service)):
        return fine(about, "exists")
    line = kubectl(service.namespace, "get", "pods", "--selector", labels(service.spec.selector))
    step = Next("Ask someone with access to check the pods", line)
    return broken(about, "has no endpoints", Finding(reasons.NO_ENDPOINTS, "No ready pod is behind the Service.", step))


def ready_endpoints(world: ClusterState, service: Service) -> int:
    """How many its EndpointSlices have."""
    slices = world.find(ENDPOINT_SLICES, EndpointSlice, service.namespace, labels=_slices_of(service))
    return sum(e.conditions.ready is not False for s in slices for e in s.endpoints)


def _slices_of(service: Service) -> str:
    return f"{wellknown.LABEL_SERVICE_NAME}={service.name}"


def _of_balancer(world: ClusterState, service: Service, about: Ref) -> Diagnosis | None:
    """The verdict on a Service whose load balancer does not do all that it asks for; None for any other."""
    if service.spec.type != "LoadBalancer":
        return None
    if not (addresses := service.status.load_balancer.ingress):
        return _no_address(world, service, about)
    step = Next("See what its controller reports", kubectl(service.namespace, "describe", str(about)))
    left_out = [
        f"{port.port}/{port.protocol} ({port.error})" for each in addresses for port in each.ports if port.error
    ]
    last = next((e for e in world.events(service) if e.reason in _BALANCER_FAILED | BALANCER_DONE), None)
    if refused := next((c for c in service.status.conditions if c.type == PORTS_ERROR and c.true), None):
        fault = f"does not serve all of its ports: {sentence(refused.message)}"
        step = Next("See which ports are in use", "kubectl get services -A")
    elif left_out:
        fault = f"leaves out port {sentence(several(left_out))}"
    elif last is not None and last.reason in _BALANCER_FAILED and world.now - world.time_of(last) < _FAILURE_STANDS:
        fault = f"may serve other ports or nodes than it should, because the cloud refuses: {sentence(last.message)}"
    else:
        return None
    finding = Finding(reasons.PORT_NOT_SERVED, f"The Service's load balancer {fault}.", step)
    return broken(about, "has a port that is not served outside", finding)


def _no_address(world: ClusterState, service: Service, about: Ref) -> Diagnosis:
    event = next((e for e in world.events(service) if e.type == "Warning"), None)
    if event is None:
        verdict = waiting(about, "answers inside the cluster, and waits for an external address")
        if world.now - (service.metadata.creation_timestamp or world.now) < _ADDRESS_TIMEOUT:
            return verdict
        cause = "The Service's load balancer has no address yet, and no controller has said why."
        step = Next("Read the log of the controller for load balancers, or install that", "kubectl get pods -A")
        return also(verdict, [Finding(reasons.NO_LOAD_BALANCER, cause, step, severity=Severity.WARNING)])
    cause = f"The Service's load balancer has no address: {sentence(event.message.removeprefix('no address: '))}."
    step = Next("See which addresses are in use", "kubectl get services -A")
    if event.reason == "SyncLoadBalancerFailed":
        line = kubectl(service.namespace, "describe", "service", argument(service.name))
        step = Next("Correct what the cloud refuses. Its controller tries again, and reports here", line)
    return broken(about, "has no external address", Finding(reasons.NO_LOAD_BALANCER, cause, step))


# --- Ingresses


def explain_ingress(world: ClusterState, ingress: Ingress) -> Diagnosis:
    """The verdict on an Ingress, with its certificates."""
    found = (*certificates.of_ingress(world, ingress), *certificate_hosts.of_ingress(world, ingress))
    return also(_explain_ingress(world, ingress), found)


def _explain_ingress(world: ClusterState, ingress: Ingress) -> Diagnosis:
    about = ref(ingress, "Ingress")
    if (unserved := no_proxy_finding(world, ingress)) is not None:
        return broken(about, "is not served", unserved)
    classes = {c.name: c for c in world.find(INGRESS_CLASSES, IngressClass)}
    if (classless := missing_ingress_class(world, ingress, classes)) is not None:
        return broken(about, "has no ingress controller", classless)
    if reason := why_closed(world, ingress):
        return fine(about, f"shows its error page, because {reason}")
    wrong = [finding for backend in backends_of(ingress) if (finding := _backend(world, ingress, backend)) is not None]
    reported = proxy_finding(world, ingress, "Ingress")
    if reported is not None and reported.reason not in WARNING_REASONS:
        return broken(about, "is not served as it is written", reported, *wrong)
    if wrong:
        return broken(about, "has a backend that is not working", *wrong)
    login = login_service(world, ingress)
    if login is not None and (below := explain_backend(world, login)).state is not State.FINE:
        return broken(about, "has a login server that is not working", below)
    addresses = [i.ip or i.hostname for i in ingress.status.load_balancer.ingress]
    if not addresses:
        return waiting(about, "its Services answer; no node reports serving it yet")
    ignored = [replace(reported, severity=Severity.WARNING)] if reported is not None else []
    verdict = also(fine(about, f"answers at {several(addresses)}"), ignored)
    if not is_ours(ingress, classes):
        return verdict
    return behind_firewalls(world, verdict, addresses, https=certificates.has_certificate(world, ingress))


def why_closed(world: ClusterState, ingress: Ingress) -> str:
    """Why a site is meant not to answer; empty if it should."""
    if in_maintenance(ingress.metadata.annotations):
        return "it is in maintenance"
    if project := ingress.metadata.labels.get(wellknown.LABEL_COMPOSE_PROJECT):
        own = f"{wellknown.LABEL_COMPOSE_PROJECT}={project}"
        kinds = (SERVICES, DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS)
        if all(_has_none(world, kind, ingress.namespace, own) for kind in kinds):
            return "its Compose project is down"
        names = [backend.service.name for backend in backends_of(ingress) if backend.service is not None]
        services = [world.get(SERVICES, Service, name, ingress.namespace) for name in names]
        if services and all(service is not None and is_taken_down(world, service) for service in services):
            return "its Compose service is down"
    return ""


def is_taken_down(world: ClusterState, service: Service) -> bool:
    """Whether only the name of a Compose service is there. Who deletes a workload by mistake leaves its address too."""
    address = service.metadata.annotations.get(STABLE_ADDRESSES, "")
    if not address or "," in address or world.get(SERVICES, Service, address, service.namespace) is not None:
        return False
    workloads = selected_workloads(world, service, DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS)
    return world.missing(SERVICES, address, service.namespace) and not workloads


def _has_none(world: ClusterState, kind: Resource, namespace: str, selector: str) -> bool:
    return not world.find(kind, AnyObject, namespace, labels=selector) and world.may_find(
        kind, namespace, labels=selector
    )


def login_service(world: ClusterState, ingress: Ingress) -> Service | None:
    """The Service that `auth-url` names. Only one of its own namespace: a verdict must not name another's pods."""
    name = auth_service(ingress.metadata.annotations, ingress.namespace)
    return world.get(SERVICES, Service, name, ingress.namespace) if name else None


def backends_of(ingress: Ingress) -> Iterator[IngressBackend]:
    """Every backend once."""
    backends = [p.backend for rule in ingress.spec.rules if rule.http for p in rule.http.paths]
    if ingress.spec.default_backend is not None:
        backends.append(ingress.spec.default_backend)
    return (backend for backend in dict.fromkeys(backends) if backend.service is not None)


def _backend(world: ClusterState, ingress: Ingress, backend: IngressBackend) -> Finding | Diagnosis | None:
    """The problem with a path's backend."""
    reference = backend.service
    if reference is None:
        return None
    service = world.get(SERVICES, Service, reference.name, ingress.namespace)
    edit = kubectl(ingress.namespace, "edit", f"ingress/{ingress.name}")
    if service is None:
        if not world.missing(SERVICES, reference.name, ingress.namespace):
            return None
        cause = f"There is no Service {reference.name} in namespace {ingress.namespace}, which the Ingress targets."
        return Finding(reasons.BACKEND_MISSING, cause, Next("Create the Service, or fix its name in the Ingress", edit))
    port = reference.port
    if not (used := [p for p in service.spec.ports if (port.name and p.name == port.name) or p.port == port.number]):
        available = several([str(p.port) for p in service.spec.ports]) or "no ports"
        requested_port = port.name or port.number
        cause = f"The Ingress targets port {requested_port} of Service {reference.name}, which has {available}."
        if _is_compose_name(service):
            cause += " A Compose service needs the port in its `expose:`."
        return Finding(reasons.BACKEND_PORT_MISSING, cause, Next("Fix the port in the Ingress", edit))
    below = explain_backend(world, service, used if _is_compose_name(service) else None)
    return below if below.state is not State.FINE else None
