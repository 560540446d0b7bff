"""Turns the diagnosis of a suspect (a possibly unhealthy object) into findings, and merges the findings. Pure.

A pod's findings are attributed to its workload, so they keep their identity when the pod is replaced.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import timedelta

from kybern import reasons
from kybern.api import resources
from kybern.api.kinds.apps import DAEMON_SETS, STATEFUL_SETS
from kybern.api.records.compose.docker_network import is_default_policy
from kybern.api.resources import PODS, Resource
from kybern.api.types import Pod, Service
from kybern.api.types.base import Object
from kybern.api.types.policies import NetworkPolicy
from kybern.explain.model import Diagnosis, State, fine
from kybern.findings import Finding, Identity, Next, Ref, Severity, merged
from kybern.formatting import argument, command_line, kubectl, printable, ref, sentence
from kybern.sites import API_VERSIONS
from kybern.struct import replace
from master.explain.cluster_state import AnyObject, ClusterState, Connections, Ports
from master.explain.dispatch import diagnose, with_events
from master.explain.kinds import backups
from master.explain.kinds.finalizers import explain_blocked
from master.explain.kinds.services import selected_workloads
from master.explain.kinds.unprovided import not_provided
from master.explain.kinds.volumes import claims_of
from master.explain.owners import home
from master.health.suspects import Suspect, is_settling, keeps_failing

# Findings about these kinds are only warnings, because no serving workload depends on such an object.
_MINOR_KINDS = frozenset({"Service", "HorizontalPodAutoscaler", "Namespace"})
# Objects of these kinds are examined separately, so the diagnosis of another object does not report their findings.
_EXAMINED_KINDS = frozenset({"Pod", "Service", "Node"})
# A pod without a readiness probe is ready before its program listens.
_LISTENS_AFTER = timedelta(seconds=45)


@dataclass(frozen=True, slots=True)
class Subject:
    """An object to examine. `only_events` means that an event is the only sign of a problem with the object."""

    resource: Resource
    namespace: str
    name: str
    suspect: Suspect
    only_events: bool = False
    # Whether it is examined only for what it asks of k3s' components.
    only_unprovided: bool = False

    @property
    def ref(self) -> Ref:
        """The object's kind, name and namespace."""
        return Ref(self.resource.kind, self.name, self.namespace)


@dataclass(frozen=True, slots=True)
class Doubt:
    """A query for the nodes' connections to a Service, and the circumstances for which their answer holds."""

    question: Connections
    # The revisions of the NetworkPolicies that may keep nodes out.
    policies: tuple[int, ...]
    # Whether the last answer leaves something out, such as a port that the site has begun to use since.
    is_lacking: bool


@dataclass(frozen=True, slots=True)
class Result:
    """The findings from examining one object, and the other objects that are involved."""

    findings: tuple[Finding, ...] = ()
    # The top-level owner, which is the object that users edit, such as a pod's Deployment.
    workload: Ref | None = None
    # The other objects whose faults affect the examined object.
    suffers_from: tuple[Ref, ...] = ()
    # The pod that was examined, and the query for listening ports to send to a node before the next examination.
    pod: Ref | None = None
    ports: Ports | None = None
    doubts: tuple[Doubt, ...] = ()
    # The faults of Services by which the examined site is down.
    downed_by: tuple[Identity, ...] = ()


def examine(world: ClusterState, subject: Subject) -> Result:
    """Diagnose one object and return its findings. The result is empty if the object no longer exists."""
    if subject.only_unprovided:
        return Result(tuple(not_provided(world, subject.resource, subject.namespace, subject.name)))
    is_pod = subject.resource == PODS
    found = world.get(subject.resource, Pod if is_pod else AnyObject, subject.name, subject.namespace)
    if found is None or (not found.deleting and _is_dissolving(world, subject.namespace)):
        return Result()
    where = workload_of(world, found)
    if subject.only_events:
        verdict: Diagnosis | None = explain_blocked(world, found) or with_events(world, found, fine(subject.ref, ""))
    else:
        verdict = diagnose(world, subject.resource, subject.namespace, subject.name)
    if verdict is None:
        return Result()
    findings = [
        finding for finding in _reportable_findings(subject, verdict, world) if _is_real_fault(world, subject, finding)
    ]
    # The pods of a Job that fails are deleted or finished, so the Job reports their findings.
    job = found if isinstance(found, AnyObject) and found.kind == "Job" else None
    has_failed = job is not None and bool(job.condition("Failed"))
    tries_again = job is not None and not has_failed and _keeps_failing(job)
    speaks_for_pods = is_pod or has_failed or tries_again
    own, foreign = [], []
    for finding in findings[:1] if speaks_for_pods and not is_pod else findings:
        about = finding.object or subject.ref
        if about.kind == "Pod" and speaks_for_pods:
            about = subject.ref
        if about != subject.ref and not speaks_for_pods and _comes_from_dependency(about, verdict):
            foreign.append(workload_of_pod(world, about) if about.kind == "Pod" else about)
        elif about.kind != "Node" or subject.resource == resources.NODES:
            minor = (
                about.kind in _MINOR_KINDS
                or finding.reason in reasons.MINOR
                or tries_again
                or (isinstance(found, Pod) and found.finished and not subject.suspect.rejected)
                or (finding.reason == reasons.READINESS_PROBE_FAILS and _has_all_ready(world, where))
            )
            # A stuck pod of a StatefulSet blocks its replacement, which needs the same name.
            blocks = is_pod and where.kind == "StatefulSet" and finding.reason == reasons.FINALIZER_HOLDS
            severity = Severity.WARNING if minor and not blocks else finding.severity
            about = where if about == subject.ref or about.kind == "ReplicaSet" else about
            own.append(replace(finding, object=about, severity=severity, affected=(where,) if about != where else ()))
    own += _standstill(world, subject, found, where, verdict)
    ports = _ports_question(world, subject) if subject.resource == resources.SERVICES else None
    # The way of the proxy is a matter of the site.
    asked = [question for question in world.asked if not (question.as_proxy and subject.resource == resources.SERVICES)]
    if lacking := next(filter(None, map(world.asked.get, asked)), ""):
        cause = f"It is not known {lacking}."
        step = Next("Check that node's version and agent", "kubectl get nodes")
        own.append(Finding(reasons.CONNECTIONS_UNCHECKED, cause, step, subject.ref, severity=Severity.WARNING))
    doubts = _doubts(world, subject.namespace, asked)
    of_services = (f for f in findings if f.object is not None and f.object.kind == "Service")
    downed_by = tuple(
        f.key for f in of_services if subject.resource.kind in API_VERSIONS and f.severity is Severity.CRITICAL
    )
    return Result(tuple(own), where, tuple(foreign), subject.ref if is_pod else None, ports, doubts, downed_by)


def _is_dissolving(world: ClusterState, namespace: str) -> bool:
    """Whether a namespace is being deleted. Its objects go in any order, and only a deletion that hangs is a fault."""
    above = world.get(resources.NAMESPACES, AnyObject, namespace) if namespace else None
    return above is not None and above.deleting


def _keeps_failing(job: AnyObject) -> bool:
    return keeps_failing(int(job.found.get("failed") or 0), int(job.found.get("succeeded") or 0))


def _doubts(world: ClusterState, namespace: str, asked: Sequence[Connections]) -> tuple[Doubt, ...]:
    """Return the queries for connections that a diagnosis needs."""
    listed = world.find(resources.NETWORK_POLICIES, NetworkPolicy, namespace) if asked else ()
    # A default policy keeps out no proxy.
    policies = tuple(policy.revision for policy in listed if not is_default_policy(policy.spec.pod_selector))
    return tuple(Doubt(question, policies, bool(world.asked[question])) for question in asked)


def _comes_from_dependency(about: Ref, verdict: Diagnosis) -> bool:
    """Whether a finding about `about` may come from a dependency that is examined separately, such as a pod."""
    reaches_pods = any(link.object.kind == "Pod" for link in verdict.chain)
    return about.kind in _EXAMINED_KINDS or (
        reaches_pods and about != verdict.chain[0].object and not _has_certificate_finding(about, verdict)
    )


def _has_certificate_finding(about: Ref, verdict: Diagnosis) -> bool:
    """Whether the diagnosis has a certificate finding about the object."""
    return any(finding.object == about and finding.reason in reasons.ABOUT_CERTIFICATE for finding in verdict.findings)


def _reportable_findings(subject: Subject, verdict: Diagnosis, world: ClusterState) -> list[Finding]:
    """Return the findings of a diagnosis that are worth reporting.

    Intended states are left out. An object that is still in progress yields only warnings until it is overdue.
    """
    findings = [finding for finding in verdict.findings if finding.reason not in reasons.INTENDED]
    if verdict.state is not State.WAITING or subject.suspect.is_overdue(world.now):
        return findings
    return [finding for finding in findings if finding.severity is Severity.WARNING]


def _standstill(
    world: ClusterState, subject: Subject, found: Object, where: Ref, verdict: Diagnosis
) -> Iterator[Finding]:
    """Yield a finding for an object that is overdue. `nodes.py` drops it if another finding tells the cause."""
    is_short = subject.suspect.shortage is not None
    # The advice to roll back names no cause, and excuses nothing.
    told = [finding for finding in verdict.findings if finding.reason != reasons.ROLLOUT_STUCK]
    # A gate is meant to be lifted, and a workload cannot tell one whose controller is gone.
    is_gated = (is_short or found.controller is not None) and any(f.reason == reasons.SCHEDULING_GATED for f in told)
    excuses = reasons.INTENDED - ({reasons.SCHEDULING_GATED} if is_gated else set())
    is_stuck = verdict.state is State.WAITING or ((is_short or is_gated) and verdict.state is State.BROKEN)
    if not is_stuck or not subject.suspect.is_overdue(world.now) or any(f.reason in excuses for f in told):
        return
    links = (link.object for link in verdict.chain if link.object.kind == "Pod")
    pods = [pod for about in links if (pod := world.get(PODS, Pod, about.name, about.namespace)) is not None]
    # Somebody has asked for a restore or a move, which takes as long as its data needs.
    if is_short and any(backups.in_progress(claim) for pod in pods for claim in claims_of(world, pod)):
        return
    stuck = f"{where.kind} {where.name} {'stays short of ready pods' if is_short else 'makes no progress'}"
    state = "; ".join([verdict.clause, *(f"{link.object} {link.says}" for link in verdict.chain[1:][-1:])])
    if known := next((finding for finding in told if finding.severity is Severity.CRITICAL), None):
        cause, step = f"{stuck}: {state}. {known.cause}", known.next
    else:
        cause = f"{stuck}, and no cause is known: {state}.{_last_error(world, [found, *pods])}"
        step = Next("See its events", kubectl(subject.namespace, "describe", argument(str(verdict.chain[-1].object))))
    severity = Severity.CRITICAL if is_short and not _has_ready_pod(world, subject, where) else Severity.WARNING
    yield Finding(reasons.OVERDUE, cause, step, where, severity=severity)


def _has_all_ready(world: ClusterState, where: Ref) -> bool:
    """Whether a workload is a Deployment whose old pods stand in for the new ones that are not ready yet."""
    above = (
        world.get(resources.DEPLOYMENTS, AnyObject, where.name, where.namespace) if where.kind == "Deployment" else None
    )
    return above is not None and int(above.found.get("readyReplicas") or 0) >= int(above.wanted.get("replicas", 1)) > 0


def _has_ready_pod(world: ClusterState, subject: Subject, where: Ref) -> bool:
    """Whether a workload that is short of pods still serves. A Deployment may do so with those of an older revision."""
    if where.kind == "Deployment":
        above = world.get(resources.DEPLOYMENTS, AnyObject, where.name, where.namespace)
        return above is not None and bool(above.found.get("readyReplicas"))
    return subject.suspect.shortage is not None and subject.suspect.shortage.ready > 0


def _last_error(world: ClusterState, objects: Sequence[Object]) -> str:
    """Return a sentence with the latest warning about any of the objects, or nothing."""
    events = (event for each in objects for event in world.events(each) if event.type == "Warning")
    if (last := max(events, key=world.time_of, default=None)) is None:
        return ""
    # The events of probes and hooks quote a container's output, which not every reader of findings may see.
    is_quote = last.reason == "Unhealthy" or "Hook" in last.reason
    return f" The last error is {printable(sentence(last.reason if is_quote else f'{last.reason}: {last.message}'))}."


def _is_real_fault(world: ClusterState, subject: Subject, finding: Finding) -> bool:
    """Whether a finding is a real fault, and not a normal or transient state of an installation or a rollout."""
    if finding.reason in reasons.ABOUT_WEBHOOK and not subject.namespace:
        pods = (world.get(PODS, Pod, p.name, p.namespace) for p in list(world.dependencies) if p.kind == "Pod")
        return not any(pod is not None and is_settling(pod, world.now) for pod in pods)
    # The site reports this, for which it is critical.
    if subject.resource == resources.SERVICES and finding.reason == reasons.BACKEND_UNREACHABLE:
        return False
    # If a Service selects a workload that lacks its pods, that workload reports the cause.
    if subject.resource != resources.SERVICES or finding.reason not in (
        reasons.SELECTOR_MATCHES_NONE,
        reasons.NO_ENDPOINTS,
    ):
        return True
    service = world.get(resources.SERVICES, Service, subject.name, subject.namespace)
    if service is None or not service.spec.selector:
        # The endpoints of a Service without a selector are managed elsewhere, as for the API and the cluster DNS.
        return False
    return not selected_workloads(world, service, resources.DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS)


def _ports_question(world: ClusterState, subject: Subject) -> Ports | None:
    """Return the query for the listening ports of the first ready pod that a Service's diagnosis has read.

    Returns None if there is no such pod, or if the pod has not yet had time to start listening.
    """
    for about in world.dependencies:
        pod = world.get(PODS, Pod, about.name, subject.namespace) if about.kind == "Pod" else None
        if pod is not None and pod.ready and not pod.deleting:
            ready = pod.condition("Ready")
            since = ready.last_transition_time if ready is not None else None
            settled = since is None or abs(world.now - since) > _LISTENS_AFTER
            return Ports(pod.namespace, pod.name, pod.spec.containers[0].name) if settled else None
    return None


def workload_of(world: ClusterState, about: Object) -> Ref:
    """Return the top-level owner of an object, which stays the same when the object is replaced.

    The owner is the object that users edit or, failing that, a pod's controller of any kind.
    """
    where, owner = home(world, about), about.controller
    if where == ref(about) and about.kind == "Pod" and owner is not None and owner.kind != "Node":
        return Ref(owner.kind, owner.name, about.namespace)
    return where


def workload_of_pod(world: ClusterState, pod: Ref) -> Ref:
    """Look up a pod and return its workload, or the pod's own reference if the pod no longer exists."""
    found = world.get(PODS, AnyObject, pod.name, pod.namespace)
    return workload_of(world, found) if found is not None else pod


def why(about: Ref) -> str:
    """Return the `kybern why` command line that explains an object."""
    return command_line("kybern", "why", str(about), *(("-n", about.namespace) if about.namespace else ()))


def joined(results: Sequence[Result]) -> Iterator[Finding]:
    """Merge the results into one finding for each cause, which lists the affected Services and Ingresses."""
    sufferers: dict[Ref | None, list[Ref]] = {}
    for result in results:
        for about in result.suffers_from if result.workload is not None else ():
            sufferers.setdefault(about, []).append(result.workload or about)
    needed = {key for result in results for key in result.downed_by}
    for finding in merged(finding for result in results for finding in result.findings):
        further = [ref for about in (finding.object, *finding.affected) for ref in sufferers.get(about, ())]
        # The fault of a Service is a warning only as long as nobody is known to need it.
        severity = Severity.CRITICAL if finding.key in needed else finding.severity
        yield replace(finding, affected=(*finding.affected, *further), severity=severity) if further else finding
