"""Why a pod does not run or is not ready."""

from __future__ import annotations

from collections.abc import Iterator

from kybern import reasons
from kybern.api.helpers.pods.tolerations import FAILOVER_CONDITION, UNREACHABLE, WAITING_EVENT
from kybern.api.printers.pods import summarize
from kybern.api.records.compose import like_docker
from kybern.api.resources import NODES
from kybern.api.types import Container, ContainerStatus, Node, Pod
from kybern.explain.model import Diagnosis, State, broken, fine, waiting
from kybern.findings import SCHEDULER, Finding, Next, Ref
from kybern.formatting import ago, count, kubectl, ref, sentence, several
from kybern.reasons import FindingReason
from kybern.struct import replace
from master.explain import messages
from master.explain.cluster_state import ClusterState
from master.explain.kinds import backups
from master.explain.kinds.containers import configuration, container_problem
from master.explain.kinds.finalizers import explain_terminating
from master.explain.kinds.nodes import UNTOUCHED, explain_node
from master.explain.kinds.scheduling import explain_unschedulable
from master.explain.kinds.volumes import claims_of, explain_binding, volume_problem
from master.explain.owners import edit, home, read_log
from master.explain.starting import is_starting

# A pod's status names the resource only in this message, which is the same from a kubelet.
_SCARCE_RESOURCE = r"low on resource: ([\w-]+)"
_DEFAULT_SCHEDULER = "default-scheduler"
_PROBES = frozenset({reasons.READINESS_PROBE_FAILS, reasons.STARTUP_PROBE_FAILS})


def explain_pod(world: ClusterState, pod: Pod) -> Diagnosis:
    """The verdict on a pod and its dependencies."""
    world.depend_on([pod])
    verdict = _explain_pod(world, pod)
    if verdict.state is not State.BROKEN or pod.finished:
        return verdict
    # Where a backup is the way out, that comes first.
    claims = list(claims_of(world, pod))
    finding = backups.lost_with_node(world, claims, pod.spec.node_name)
    if finding is None or any(map(backups.in_progress, claims)):
        return verdict
    first = broken(ref(pod, "Pod"), verdict.says, finding)
    return Diagnosis(verdict.state, verdict.chain, first.findings + verdict.findings)


def _explain_pod(world: ClusterState, pod: Pod) -> Diagnosis:
    about, where = ref(pod, "Pod"), home(world, pod, "Pod")
    if pod.deleting:
        return _terminating(world, pod)
    if not pod.spec.node_name and not pod.finished:
        return _unscheduled(world, pod, about, where)
    node = world.get(NODES, Node, pod.spec.node_name) if not pod.finished else None
    if node is not None and not node.ready:
        says = f"runs on {node.name}, which is not ready"
        return broken(about, says, *_waits_for_node(world, pod, node), explain_node(world, node))
    if not pod.finished and world.missing(NODES, pod.spec.node_name):
        cause = f"There is no node {pod.spec.node_name}: it was removed, or nodeName is mistyped."
        step = Next("Set nodeName to one of these nodes, or leave it out", "kubectl get nodes")
        return broken(about, "is assigned to a node that does not exist", Finding(reasons.NODE_MISSING, cause, step))
    findings = tuple(
        f for spec, status in _containers(pod) if (f := container_problem(world, pod, spec, status, where))
    )
    pod_status = summarize(pod)
    if pod.status.phase == "Failed":
        return _failed(pod, about, where, findings)
    if pod.status.phase == "Succeeded":
        return fine(about, "has completed")
    if findings and all(f.reason in _PROBES for f in findings) and is_starting(pod, world.now):
        return _starting(world, pod, about, findings)
    if findings:
        restarts = f", restarted {_times(pod_status.restarts)}" if pod_status.restarts else ""
        return broken(
            about,
            f"{_state(pod, pod_status.reason)}{restarts} ({pod_status.ready} of {pod_status.total} ready)",
            *findings,
        )
    if pod.ready and node is not None and like_docker.is_ignored(pod, node):
        return fine(about, f"is ready, but its node {node.name} ignores the annotation {like_docker.ANNOTATION}")
    if pod.ready:
        return fine(about, f"runs on {pod.spec.node_name} and is ready{_unfinished_resize(pod)}")
    return _not_yet(world, pod, about, pod_status.reason)


def _starting(world: ClusterState, pod: Pod, about: Ref, failing: tuple[Finding, ...]) -> Diagnosis:
    """Most programs fail their first probes, so it is too early to advise a change."""
    line = kubectl(pod.namespace, "logs", pod.name, "--all-containers", "--tail=50")
    step = Next("It may still be starting; see what the program says", line)
    verdict = waiting(about, f"has been starting for {ago(pod.status.start_time, world.now)} and is not ready yet")
    return replace(verdict, findings=tuple(replace(finding, object=about, next=step) for finding in failing))


def _unfinished_resize(pod: Pod) -> str:
    """The API accepts a resize before the node has looked at it, so the spec may show what the pod does not have."""
    for kind, verb in (("PodResizePending", "waits"), ("PodResizeInProgress", "fails")):
        if (condition := pod.condition(kind)) is not None and condition.true and condition.message:
            return f", but its resize {verb}: {sentence(condition.message)}"
    return ""


def _times(number: int) -> str:
    return "once" if number == 1 else f"{number} times"


def _state(pod: Pod, pod_status: str) -> str:
    if pod_status != "Running":
        return f"is in {pod_status}"
    return "runs at the moment" if pod.ready else "is running but not ready"


def _containers(pod: Pod) -> Iterator[tuple[Container, ContainerStatus]]:
    """Specs with statuses: the current init container, or all others. Sidecars count with both."""
    init = {s.name: s for s in pod.status.init_container_statuses}
    for spec in pod.spec.init_containers:
        status = init.get(spec.name)
        if status is None:
            return
        ended = status.state.terminated
        if ended is not None and ended.exit_code == 0 and spec.restart_policy != "Always":
            continue
        if spec.restart_policy == "Always" and pod.finished and ended is not None:
            # The node stops sidecars when the pod is over.
            continue
        yield spec, status
        if not (spec.restart_policy == "Always" and status.started):
            return
    statuses = {s.name: s for s in pod.status.container_statuses}
    yield from ((spec, statuses[spec.name]) for spec in pod.spec.containers if spec.name in statuses)


def _terminating(world: ClusterState, pod: Pod) -> Diagnosis:
    about = ref(pod, "Pod")
    node = world.get(NODES, Node, pod.spec.node_name) if pod.spec.node_name else None
    if node is not None and not node.ready:
        cause = (
            f"The pod was deleted, but its node {node.name} does not answer, so it may still be running; "
            "its name stays taken until it is known to have stopped."
        )
        return broken(about, "is being deleted on a node that is gone", Finding(reasons.NODE_LOST, cause, _fence(node)))
    return explain_terminating(world, pod)


def _fence(node: Node) -> Next:
    line = f"kubectl taint node {node.name} node.kubernetes.io/out-of-service=nodeshutdown:NoExecute"
    return Next("Bring the node back; or, only if the machine is definitely off, taint it", line)


def _waits_for_node(world: ClusterState, pod: Pod, node: Node) -> Iterator[Finding]:
    """Why a pod on a lost node is not replaced, as the eviction controller has said."""
    if not any(t.key == UNREACHABLE and t.effect == "NoExecute" for t in node.spec.taints):
        return
    lost = f"The pod's node {node.name} does not answer, so the pod may still be running."
    mark = pod.condition(FAILOVER_CONDITION)
    if mark is not None and mark.true:
        step = Next("Check the node; a replacement that does not start says why", f"kybern why node/{node.name}")
        yield Finding(reasons.NODE_LOST, f"{lost} It stays at least until a replacement is ready.", step)
        return
    event = next((e for e in world.events(pod) if e.reason == WAITING_EVENT), None)
    waits = f"It {event.message[:1].lower()}{event.message[1:]}" if event else "It stays as long as its tolerations say"
    stateful = pod.controller is not None and pod.controller.kind == "StatefulSet"
    after = " Its successor starts only when the node is back or fenced." if stateful else ""
    if pod.controller is None or pod.controller.kind not in ("DaemonSet", "Node"):
        yield Finding(reasons.NODE_LOST, f"{lost} {waits}.{after}", _fence(node))


def _unscheduled(world: ClusterState, pod: Pod, about: Ref, where: Ref) -> Diagnosis:
    if gates := [g.name for g in pod.spec.scheduling_gates]:
        cause = f"The pod's scheduling gate {several(gates)} blocks scheduling until it is removed."
        patch = '{"spec":{"schedulingGates":null}}'
        line = kubectl(pod.namespace, "patch", "pod", pod.name, "-p", patch)
        step = Next("Let whoever set the gate remove it, or do it by hand", line)
        return broken(about, "waits at a scheduling gate", Finding(reasons.SCHEDULING_GATED, cause, step))
    claims = [v for c in claims_of(world, pod) if (v := explain_binding(world, c)).state is not State.FINE]
    if bad := [v for v in claims if v.state is State.BROKEN]:
        return broken(about, "has no node, because its volume is not available", *bad)
    if any(map(backups.in_progress, claims_of(world, pod))):
        return waiting(about, "waits for its volume", *claims)
    scheduled = pod.condition("PodScheduled")
    if scheduled is not None and scheduled.message:
        return broken(about, "has no node", explain_unschedulable(world, pod, scheduled.message, where))
    # The webhook that refuses its binding may refuse its status too.
    if (failure := next((e for e in world.events(pod) if e.reason == "FailedScheduling"), None)) is not None:
        return broken(about, "has no node", explain_unschedulable(world, pod, failure.message, where))
    if pod.spec.scheduler_name != _DEFAULT_SCHEDULER:
        cause = f"The pod waits for the scheduler {pod.spec.scheduler_name}, which has not looked at it."
        step = edit(where, "Start that scheduler, or take schedulerName out of the pod template")
        scheduler = Ref(SCHEDULER, pod.spec.scheduler_name, pod.namespace)
        return broken(about, "has no node", Finding(reasons.SCHEDULER_MISSING, cause, step, scheduler))
    return waiting(about, f"has been waiting for a node for {ago(pod.metadata.creation_timestamp, world.now)}")


def _failed(pod: Pod, about: Ref, where: Ref, findings: tuple[Finding, ...]) -> Diagnosis:
    reason, message = pod.status.reason, sentence(pod.status.message)
    if reason == "Evicted":
        step = edit(where, "Give the node more room, or set requests that match what the pod needs")
        # A pod that exceeds a limit of its own is no victim of a disruption.
        if not _holds(pod, "DisruptionTarget"):
            step = edit(where, "Raise the limit that the pod has exceeded, or let it write less")
        scarce = messages.search(_SCARCE_RESOURCE, message)
        cause, details = f"The node evicted the pod: {message}.", (scarce[1],) if scarce else ()
        return broken(about, "was evicted", Finding(reasons.EVICTED, cause, step, details=details))
    if pod.rejected:
        cause = f"Node {pod.spec.node_name} rejected the pod: {message.partition(': ')[2]}."
        step = edit(where, "Change what the pod asks for, or leave out nodeName so that the scheduler picks a node")
        if reason == "SysctlForbidden":
            step = edit(where, "Have an administrator allow the sysctl on the node, or remove it")
        return broken(about, "was rejected by its node", Finding(FindingReason(reason), cause, step))
    if reason == "DeadlineExceeded":
        cause = f"The pod ran longer than its activeDeadlineSeconds of {pod.spec.active_deadline_seconds} s allow."
        return broken(
            about, "was ended", Finding(reasons.DEADLINE_EXCEEDED, cause, edit(where, "Raise activeDeadlineSeconds"))
        )
    disruption = pod.condition("DisruptionTarget")
    if disruption is not None and disruption.true:
        # Its containers were stopped, whatever their exit codes.
        cause = f"The pod was stopped from outside: {message or sentence(disruption.message or disruption.reason)}."
        step = Next("See its events; only a controller replaces it", kubectl(pod.namespace, "describe", str(about)))
        return broken(about, "was stopped", Finding(reasons.POD_FAILED, cause, step))
    if findings:
        return broken(about, "has failed", *findings)
    text = f"The pod has failed: {reason or 'its status does not say why'} {message}".rstrip()
    step = read_log(where, "See its log", pod.name, "--all-containers")
    return broken(about, "has failed", Finding(reasons.POD_FAILED, f"{text}.", step))


def _not_yet(world: ClusterState, pod: Pod, about: Ref, pod_status: str) -> Diagnosis:
    """Explain a scheduled pod whose containers are still starting."""
    unmet = [g.condition_type for g in pod.spec.readiness_gates if not _holds(pod, g.condition_type)]
    ready = pod.condition("ContainersReady")
    if unmet and ready is not None and ready.true:
        cause = f"The pod's containers are ready, but the readiness gate {several(unmet)} is not: a controller sets it."
        step = Next(
            "Check the controller that sets the gate", kubectl(pod.namespace, "get", "pod", pod.name, "-o", "yaml")
        )
        return broken(about, "waits at a readiness gate", Finding(reasons.READINESS_GATE, cause, step))
    events = world.events(pod)
    started = pod.status.start_time or pod.metadata.creation_timestamp
    lasts = ago(started, world.now)
    latest = next(
        (e for e in events if e.type == "Warning" and e.reason in ("FailedMount", "FailedCreatePodSandBox")), None
    )
    if latest is not None and not pod.status.container_statuses:
        finding = volume_problem(world, pod, latest.message) or configuration(latest.message, home(world, pod, "Pod"))
        return broken(about, f"has been unable to start for {lasts}", finding)
    if not pod.status.container_statuses and started is not None and world.now - started > UNTOUCHED:
        cause = f"The agent of node {pod.spec.node_name} has not picked up the pod after {lasts}."
        step = Next("Check the agent", f"kybern why node/{pod.spec.node_name}")
        return broken(about, "is scheduled but not started", Finding(reasons.NODE_SILENT, cause, step))
    pulling = next((e for e in events if e.reason in ("Pulling", "Pulled")), None)
    if pulling is not None and pulling.reason == "Pulling":
        return waiting(about, f"has been pulling an image ({sentence(pulling.message, 120)}) for {lasts}")
    if pod_status == "Running":
        return waiting(about, f"has been running for {lasts} and is not ready yet")
    if init := next((s for s in pod.status.init_container_statuses if s.state.running and not s.ready), None):
        return waiting(about, f"has been starting for {lasts}, and waits for its init container {init.name}")
    attach = next((e for e in events if e.reason in ("FailedAttachVolume", "SuccessfulAttachVolume")), None)
    if attach is not None and attach.reason == "FailedAttachVolume":
        cause = f"A volume cannot be attached to node {pod.spec.node_name}: {sentence(attach.message)}."
        step = Next("See what holds the volume", "kubectl get volumeattachments")
        return broken(about, f"has been unable to start for {lasts}", Finding(reasons.VOLUME_NOT_ATTACHED, cause, step))
    return waiting(about, f"has been starting for {lasts}")


def _holds(pod: Pod, kind: str) -> bool:
    condition = pod.condition(kind)
    return condition is not None and condition.true


def explain_pods(world: ClusterState, pods: list[Pod]) -> tuple[Diagnosis, ...]:
    """One sample pod per kind of problem, most frequent first. Only a few distinct pods are examined."""
    world.depend_on(pods)
    poor = sorted((p for p in pods if not p.ready and p.status.phase != "Succeeded"), key=lambda p: p.name)
    shaky = [p for p in pods if p.ready and any(s.restart_count for s in p.status.container_statuses)]
    alike: dict[tuple[str, ...], list[Pod]] = {}
    for pod in (*poor, *shaky):
        alike.setdefault(_look(pod), []).append(pod)
    groups = sorted(alike.values(), key=len, reverse=True)[:4]
    verdicts = [_of_group(world, group) for group in groups]
    return tuple(sorted((v for v in verdicts if v.state is not State.FINE), key=lambda v: v.state is not State.BROKEN))


def _look(pod: Pod) -> tuple[str, ...]:
    """A grouping key: pods with the same key have the same problem."""
    scheduled = pod.condition("PodScheduled")
    reason = scheduled.message if scheduled is not None and not scheduled.true else ""
    return summarize(pod).reason, reason, pod.spec.node_name if pod.deleting else ""


def _of_group(world: ClusterState, group: list[Pod]) -> Diagnosis:
    verdict = explain_pod(world, group[0])
    if len(group) == 1 or not verdict.chain:
        return verdict
    first, *rest = verdict.chain
    says = f"{first.says}; the same goes for {count(len(group) - 1, 'more pod')}"
    return Diagnosis(verdict.state, (type(first)(first.object, first.state, says), *rest), verdict.findings)
