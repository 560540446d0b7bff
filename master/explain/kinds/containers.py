"""Why a container does not run, or is not ready: images, configuration, crashes, probes."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta

from kybern import reasons
from kybern.api import quantity
from kybern.api.records.backups import drills
from kybern.api.records.compose import finished_pods, like_docker
from kybern.api.records.compose.restart_requests import RESTARTED
from kybern.api.resources import NODES
from kybern.api.types import Container, ContainerStatus, Event, Node, Pod
from kybern.api.types.pods import Probe, StateTerminated
from kybern.api.wellknown import LABEL_ARCH
from kybern.findings import Finding, Next, Ref
from kybern.formatting import ago, argument, command_line, kubectl, limit_of, sentence
from master.explain import compose, messages
from master.explain.cluster_state import ClusterState, when
from master.explain.kinds.images import image_problem
from master.explain.kinds.volumes import driver_missing, volume_problem
from master.explain.owners import edit, read_log, set_in

_PULLING = frozenset(
    {"ErrImagePull", "ImagePullBackOff", "RegistryUnavailable", "ErrImageNeverPull", "InvalidImageName"}
)
_NOT_STARTED = frozenset({"RunContainerError", "StartError", "CreateContainerError", "ContainerCannotRun"})
_ON_ITS_WAY = frozenset({"", "ContainerCreating", "PodInitializing"})
_KEY = r"couldn't find key (?P<key>\S+) in (?P<kind>Secret|ConfigMap) (?:[^/\s]+/)?(?P<name>\S+)"
_OBJECT = r'(?i)(?P<kind>secret|configmap)s? "(?P<name>[^"]+)" (?:was )?not found'
_IN_DRILL = {
    drills.NO_SHARED_VOLUMES: "The pod names a volume outside the cluster, which is not mounted during a drill.",
    drills.NO_CLOUD_CONTROLLER: "The pod is a cloud's controller, which would change the original's load balancers.",
}
_DRIVER = r"driver name (?P<name>\S+) not found in the list of registered CSI drivers"
# A container restarted this recently counts as unhealthy, whatever its current state.
_RECENT = timedelta(minutes=10)
# What a node's Killing event says of a container that has done nothing wrong.
_ON_PURPOSE = r"definition changed|resize requires restart|all containers will be restarted|volume is stopped"
# The query of the URL that the error of an HTTP probe quotes.
_QUERY = r'\?[^"]*'
_SANDBOX_LOST = "SandboxChanged"
# The reasons of a container that has gone down with its node or its runtime.
_LOST = frozenset({"ContainerStatusUnknown", "Unknown"})
# The exit codes of a program that was told to stop, that was killed, or that its runtime has found dead.
_STOPPED_CODES = frozenset({0, 137, 143, 255})
_SHELL_CODES = {126: "cannot be executed", 127: "does not exist"}


def container_problem(
    world: ClusterState, pod: Pod, spec: Container, status: ContainerStatus, where: Ref
) -> Finding | None:
    """A container's problem; None if it is healthy or still starting."""
    state, waiting = status.state, status.state.waiting
    if waiting is not None and waiting.reason in _PULLING:
        node = world.peek(NODES, Node, pod.spec.node_name, "") if pod.spec.node_name else None
        runtime = node.status.node_info.container_runtime_version.partition(":")[0] if node else ""
        events = _about(world.events(pod), spec.name)
        return image_problem(spec, waiting.reason, waiting.message, where, events, runtime)
    if waiting is not None and waiting.reason in _NOT_STARTED:
        return _wrong_format(world, pod, spec, waiting.message) or _not_started(spec, waiting.message, where)
    if waiting is not None and waiting.reason == "CreateContainerConfigError":
        return volume_problem(world, pod, waiting.message) or configuration(waiting.message, where)
    if waiting is not None and waiting.reason in _ON_ITS_WAY and waiting.message:
        return volume_problem(world, pod, waiting.message) or configuration(waiting.message, where)
    ended = state.terminated or status.last_state.terminated
    if ended is not None and _counts(world, pod, status, ended) and not _blameless(world, pod, status, ended):
        # One restart, such as that of its node, does not explain why it has not become ready since.
        restarted_once = state.running is not None and not status.ready and status.restart_count < 2
        if restarted_once and _ran_long(ended) and (unready := _unready(world, pod, spec, status, where)):
            return unready
        return _crash(world, pod, spec, status, ended, where)
    if state.running is not None and not status.ready:
        return _unready(world, pod, spec, status, where)
    if waiting is not None and waiting.reason not in _ON_ITS_WAY:
        # A hook's error has its output.
        message = waiting.message if world.quotes or "Hook" not in waiting.reason else ""
        text = f"Container {spec.name} waits: {waiting.reason} {sentence(message)}".rstrip()
        return Finding(reasons.CONTAINER_WAITS, f"{text}.", Next("See the pod's events", _describe(pod)))
    return None


def _ran_long(ended: StateTerminated) -> bool:
    return bool(ended.started_at and ended.finished_at and ended.finished_at - ended.started_at > _RECENT)


def _counts(world: ClusterState, pod: Pod, status: ContainerStatus, ended: StateTerminated) -> bool:
    """Whether a termination is a problem, as opposed to expected or long past."""
    if ended.reason == RESTARTED:
        return False
    if status.state.terminated is not None:
        is_final = finished_pods.is_final(pod.metadata.annotations, ended.exit_code, status.restart_count)
        may_finish = pod.finished or is_final
        return ended.exit_code != 0 or (pod.spec.restart_policy == "Always" and not may_finish)
    if status.state.waiting is not None:
        return True
    if ended.exit_code == 0 and status.ready and status.restart_count < 2:
        # A program may end by itself once, as to load a new configuration.
        events = _about(world.events(pod), status.name)
        if not any(event.reason in ("Killing", "Unhealthy") for event in events):
            return False
    return ended.finished_at is not None and world.now - ended.finished_at < _RECENT


def is_stop_by_node(reason: str, message: str) -> bool:
    """Whether an event says that containers have ended for no fault of their own."""
    return reason == _SANDBOX_LOST or (reason == "Killing" and messages.search(_ON_PURPOSE, message) is not None)


def _blameless(world: ClusterState, pod: Pod, status: ContainerStatus, ended: StateTerminated) -> bool:
    """Whether a run was ended from outside. Its exit code looks like that of a crash, as with a kubelet."""
    waiting = status.state.waiting
    if pod.finished or ended.reason == "OOMKilled" or (waiting is not None and waiting.reason not in _ON_ITS_WAY):
        return False
    stops = [event for event in world.events(pod) if is_stop_by_node(event.reason, event.message)]
    if any(_between(event, ended.started_at, ended.finished_at) for event in _about(stops, status.name)):
        return True
    # To go down with its node or sandbox time and again is a fault, whoever's it is.
    if status.state.terminated is not None or (status.restart_count >= 2 and not _ran_long(ended)):
        return False
    return ended.reason in _LOST or _lost_sandbox(world, pod, status, since=ended.started_at)


def _lost_sandbox(world: ClusterState, pod: Pod, status: ContainerStatus, since: datetime | None) -> bool:
    """Whether the pod has got a new sandbox between then and the container's restart, as it does after a reboot."""
    restarted = status.state.running.started_at if status.state.running is not None else world.now
    return any(event.reason == _SANDBOX_LOST and _between(event, since, restarted) for event in world.events(pod))


def _between(event: Event, start: datetime | None, end: datetime | None) -> bool:
    """Repeats update the same event, so it stands for the time from the first to the last."""
    last = when(event)
    return bool(last and start and end and start <= last and (event.first_timestamp or last) <= end)


# --- before it runs


def configuration(message: str, where: Ref) -> Finding:
    """Find missing keys, Secrets, ConfigMaps or volumes that a container needs."""
    namespace = where.namespace
    if matched := messages.search(_KEY, message):
        kind, name, key = matched["kind"], matched["name"], matched["key"]
        cause = f"{kind} {name} has no key {key}."
        line = kubectl(namespace, "edit", f"{kind.lower()}/{argument(name)}")
        step = Next(f"Add the key, or name one that {name} has", line)
        return Finding(reasons.KEY_MISSING, cause, step, Ref(kind, name, namespace))
    if matched := messages.search(_OBJECT, message):
        kind = "Secret" if matched["kind"].lower() == "secret" else "ConfigMap"
        words = ("secret", "generic") if kind == "Secret" else ("configmap",)
        line = kubectl(namespace, "create", *words, argument(matched["name"]), "--from-literal=KEY=VALUE")
        cause = f"There is no {kind} {matched['name']} in namespace {namespace}."
        step, about = (
            Next("Create it, or fix its name in the pod template", line),
            Ref(kind, matched["name"], namespace),
        )
        return Finding(reasons.SECRET_MISSING if kind == "Secret" else reasons.CONFIG_MAP_MISSING, cause, step, about)
    if matched := messages.search(_DRIVER, message):
        return driver_missing(matched["name"], "the pod's node", namespace)
    if cause := next((cause for what, cause in _IN_DRILL.items() if drills.withheld(what) in message), ""):
        return Finding(drills.REASON, cause, Next("The pod starts by itself once the drill has ended", "kybern status"))
    if "runAsNonRoot" in message:
        cause = f"The pod may not run as root, and its image does: {sentence(message)}."
        return Finding(reasons.RUNS_AS_ROOT, cause, edit(where, "Set securityContext.runAsUser to a non-root user ID"))
    if "volume" in message.lower() and "environment variable" not in message:
        return Finding(
            reasons.VOLUME_NOT_MOUNTED,
            f"A volume cannot be mounted: {sentence(message)}.",
            edit(where, "Fix the volume"),
        )
    return Finding(
        reasons.NOT_CONFIGURED,
        f"The container cannot be created: {sentence(message)}.",
        edit(where, "Fix the reported problem"),
    )


def _wrong_format(world: ClusterState, pod: Pod, spec: Container, said: str) -> Finding | None:
    """The kernel's answer to a program for another processor. runc and crun write it into the container's log."""
    if "exec format error" not in said.lower():
        return None
    node = world.peek(NODES, Node, pod.spec.node_name, "") if pod.spec.node_name else None
    platform = f"linux/{(node and node.metadata.labels.get(LABEL_ARCH)) or 'ARCHITECTURE'}"
    name = spec.image.partition("@")[0]
    cause = (
        f"Container {spec.name} ends with `exec format error`: image {name} is built for another processor than its "
        f"node's, {platform}. A script without a first line such as #!/bin/sh has the same effect."
    )
    build = command_line("docker", "build", "--platform", argument(platform), "-t", argument(name), "FOLDER")
    push = f"{build} && {command_line('kybern', 'image', 'push', argument(name))}"
    # Only a new pod gets the last push of its tag.
    step = Next("Build the image for the node, push it, and create the pod again", push)
    if pod.controller is not None:
        replace = kubectl(pod.namespace, "delete", "pod", pod.name)
        step = Next("Build the image for the node, push it, and have the pod replaced", f"{push} && {replace}")
    return Finding(reasons.IMAGE_PLATFORM_MISSING, cause, compose.for_other_platform(pod, name, platform, push) or step)


def _not_started(spec: Container, message: str, where: Ref) -> Finding:
    # As runc says it, or crun.
    program = messages.search(r'exec: "?(?P<name>[^":]+)"?:', message) or messages.search(
        r"(?:executable file|the path) `(?P<name>[^`]+)`", message
    )
    name = program["name"] if program else (spec.command or ("its program",))[0]
    step = edit(where, f"Fix the command of container {spec.name}, or use an image that has the program")
    if "no such file" in message or "not found" in message:
        return Finding(reasons.COMMAND_MISSING, f"Image {spec.image} has no program {name}.", step)
    if any(words in message for words in ("permission denied", "is not executable")):
        return Finding(reasons.COMMAND_DENIED, f"{name} in image {spec.image} is not executable.", step)
    step = edit(where, f"Fix what the error names: a mount, a device, the user or the command of container {spec.name}")
    return Finding(reasons.NOT_STARTED, f"Container {spec.name} cannot be started: {sentence(message)}.", step)


# --- when it ends


def _crash(
    world: ClusterState, pod: Pod, spec: Container, status: ContainerStatus, ended: StateTerminated, where: Ref
) -> Finding:
    if ended.reason in _NOT_STARTED:
        return _wrong_format(world, pod, spec, ended.message) or _not_started(spec, ended.message, where)
    if ended.reason == "OOMKilled":
        return _out_of_memory(spec, where)
    events = _about(world.events(pod), spec.name)
    if killed := _killed_by_probe(world, spec, ended, events, where):
        return killed
    was_stopped = ended.exit_code in _STOPPED_CODES and _lost_sandbox(world, pod, status, since=ended.finished_at)
    if ended.reason in _LOST or was_stopped:
        cause = f"Container {spec.name} went down with its node or its runtime{_after(ended)}."
        step = Next("If it does not come back, see the pod's events", _describe(pod))
        return Finding(reasons.WENT_DOWN_WITH_NODE, cause, step)
    lines = world.log(pod.namespace, pod.name, spec.name, previous=status.state.running is not None)
    again = _after(ended)
    if ended.exit_code == 0:
        cause = f"Container {spec.name} exits{again} without an error and keeps being restarted."
        step = edit(where, "Keep its program in the foreground, or use a Job for work that finishes")
        return Finding(reasons.ENDS_AT_ONCE, cause, step, lines=lines)
    code = f"exit code {ended.exit_code}"
    if ended.exit_code in _SHELL_CODES:
        code += f": a program that it calls {_SHELL_CODES[ended.exit_code]}"
    last = next((line for line in reversed(lines) if line.strip()), "")
    if wrong_format := _wrong_format(world, pod, spec, last):
        return wrong_format
    detail = f' Its last output: "{sentence(last, 160)}"' if last else ""
    cause = f"Container {spec.name} crashes{again} with {code}.{detail}"
    before = ("--previous",) if status.restart_count else ()
    step = read_log(where, "Read its log and fix the error", pod.name, "-c", spec.name, *before)
    step = compose.for_read_only_copy(pod, spec, lines) or step
    return Finding(reasons.CRASHES, cause, step, lines=(*_message(ended, lines), *lines))


def _after(ended: StateTerminated) -> str:
    if ended.started_at is None or ended.finished_at is None:
        return ""
    lasted = (ended.finished_at - ended.started_at).total_seconds()
    return f" after {ago(ended.started_at, ended.finished_at)}" if lasted >= 2 else " at once"


def _message(ended: StateTerminated, log: Sequence[str]) -> Sequence[str]:
    """The end of the termination message. With FallbackToLogsOnError that is the end of the log."""
    return [line for line in ended.message.splitlines()[-5:] if line not in log]


def _out_of_memory(spec: Container, where: Ref) -> Finding:
    limit = limit_of(spec, "memory")
    if not limit:
        cause = f"Container {spec.name} was killed because its node ran out of memory."
        return Finding(reasons.OUT_OF_MEMORY, cause, edit(where, "Set a realistic memory request and a limit"))
    cause = f"Container {spec.name} uses more memory than its limit of {limit} and was killed."
    amounts = f"--limits=memory={_doubled(limit)}"
    return Finding(
        reasons.OUT_OF_MEMORY, cause, set_in(where, "Raise the limit", "resources", "-c", spec.name, amounts)
    )


def _doubled(amount: str) -> str:
    matched = messages.search(r"^(\d+)(\D*)$", amount)
    return f"{int(matched[1]) * 2}{matched[2]}" if matched else str(int(quantity.of(amount) * 2))


def _killed_by_probe(
    world: ClusterState, spec: Container, ended: StateTerminated, events: Sequence[Event], where: Ref
) -> Finding | None:
    """The liveness or startup probe that killed a container: a probe failure followed by a signal."""
    if ended.exit_code not in (0, 137, 143) and not ended.signal:
        return None
    for event in events:
        at = when(event)
        kind = event.message.partition(" probe failed")[0].lower()
        if event.reason != "Unhealthy" or kind not in ("liveness", "startup") or at is None:
            continue
        # Event times have one-second resolution, and repeats update the same event.
        if ended.started_at is not None and at < ended.started_at - timedelta(seconds=1):
            continue
        probe = spec.liveness_probe if kind == "liveness" else spec.startup_probe
        why = _probe_result(world, probe, event)
        cause = f"The {kind} probe ({_asked(world, probe)}) fails, so container {spec.name} is restarted: {why}."
        probe_window = f"{probe.failure_threshold} × {probe.period_seconds} s" if probe is not None else "its time"
        step = f"Fix the probe, or give the program more time than {probe_window}"
        return Finding(
            reasons.LIVENESS_PROBE_FAILS if kind == "liveness" else reasons.STARTUP_PROBE_FAILS,
            cause,
            edit(where, step),
        )
    return None


def _probe_result(world: ClusterState, probe: Probe | None, event: Event) -> str:
    if not world.quotes and (probe is None or probe.exec is not None):
        return "the pod's events have its output"
    _, has_colon, output = event.message.partition(":")
    result = output.strip() or "it prints nothing" if has_colon else event.message
    return sentence(result if world.quotes else messages.substitute(_QUERY, "", result))


def _about(events: Sequence[Event], container: str) -> list[Event]:
    return [e for e in events if f"{{{container}}}" in e.involved_object.field_path]


# --- while it runs


def _unready(world: ClusterState, pod: Pod, spec: Container, status: ContainerStatus, where: Ref) -> Finding | None:
    probe = spec.startup_probe if spec.startup_probe is not None and not status.started else spec.readiness_probe
    kind = "startup" if probe is not None and probe is spec.startup_probe else "readiness"
    detail = next((e for e in _about(world.events(pod), spec.name) if e.reason == "Unhealthy"), None)
    if probe is None and detail is not None and like_docker.is_requested(pod):
        cause = f"The HEALTHCHECK of the image of container {spec.name} fails."
        hint = "See its output; `healthcheck:` in the Compose file replaces or disables it"
        return Finding(reasons.READINESS_PROBE_FAILS, cause, Next(hint, _describe(pod)))
    if probe is None or detail is None:
        return None
    why = _probe_result(world, probe, detail)
    cause = f"The {kind} probe of container {spec.name} ({_asked(world, probe)}) fails: {why}."
    ready, running = pod.condition("Ready"), status.state.running
    since, started = ready and ready.last_transition_time, running and running.started_at
    if kind == "readiness" and since and started and since > started:
        # The pod has been ready in this run, so the probe is right.
        line = kubectl(pod.namespace, "logs", pod.name, "-c", spec.name, "--tail=50")
        return Finding(
            reasons.READINESS_PROBE_FAILS, cause, Next("The probe passed earlier; see what the program says", line)
        )
    hint = "Probe something that the program serves"
    if "connection refused" in why.lower():
        hint = "Probe the port that the program listens on"
    return Finding(
        reasons.STARTUP_PROBE_FAILS if kind == "startup" else reasons.READINESS_PROBE_FAILS, cause, edit(where, hint)
    )


def _asked(world: ClusterState, probe: Probe | None) -> str:
    """Describe a probe, such as `GET /healthy on port 8080`. Its arguments and its query may hold a password."""
    if probe is None:
        return "that it had"
    if probe.http_get is not None:
        path = probe.http_get.path if world.quotes else probe.http_get.path.partition("?")[0]
        return f"GET {path} on port {probe.http_get.port}"
    if probe.tcp_socket is not None:
        return f"a connection to port {probe.tcp_socket.port}"
    if probe.grpc is not None:
        return f"a gRPC health check on port {probe.grpc.port}"
    if probe.exec is None:
        return "nothing"
    command = sentence(" ".join(probe.exec.command), 80)
    return f"the command {command if world.quotes else command.partition(' ')[0]}"


def _describe(pod: Pod) -> str:
    return kubectl(pod.namespace, "describe", "pod", pod.name)
