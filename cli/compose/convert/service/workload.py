"""Builds a service's workload: a Deployment, a StatefulSet, a DaemonSet, or a Job for a service that runs once.

`conversion.py` calls `build_workload` once a service's `PodBuilder` is complete. The first rule that fits gives the
kind:

1. A Job, if another service waits for this one to complete, if its `mode` is a job's, or if `restart` lets it end and
   it does not look like a server (`server_or_task.py`).
2. A DaemonSet, for `mode: global`.
3. A StatefulSet, if it writes to a volume, so that the old pod stops before the new one starts. `order: start-first`
   can lift this rule (`overlap.py`).
4. A Deployment.

The pod's *guests* are the services with `network_mode: service:NAME`, which run in it as further containers.
"""

from __future__ import annotations

from collections.abc import Mapping

from cli.compose import inspected, naming
from cli.compose.convert.service import anonymous, clean_exit, hooks, overlap, placement, server_or_task
from cli.compose.convert.service.pod_builder import PodBuilder
from cli.compose.errors import ComposeError
from cli.compose.load.fields import Fields
from cli.compose.notes import DataNote
from kybern.api.helpers.sysctls import DOCKER_SYSCTLS
from kybern.api.records.compose import docker_extras, like_docker
from kybern.document import Document

_CONDITIONS = {
    "none": "no",
    "no": "no",
    "on-failure": "on-failure",
    **dict.fromkeys(("any", "always", "unless-stopped"), "always"),
}
# A Job's retry limit if none is given.
_UNLIMITED_RETRIES = 1_000_000


def build_workload(pod: PodBuilder, *, awaited_end: bool, is_own_site: bool) -> Document:
    """Build the workload of a pod. `awaited_end` means that another service waits for this one to complete.

    `is_own_site` means that the service has a route, and that the user builds its image. The template copies the pod's
    labels, so call this after the networks have added theirs.
    """
    fields = pod.fields
    deploy = fields.section("deploy")
    mode = deploy.text("mode") or "replicated"
    replicas = deploy.whole("replicas")
    scale = fields.whole("scale")
    count = next((n for n in (replicas, scale) if n is not None), 1)
    restart, attempts = _restart(pod, deploy)
    restart = restart or _restart_of_setup_task(pod)
    selector = {naming.PROJECT: pod.building.project.name, naming.SERVICE: pod.label}
    placement.place(pod, deploy, selector)
    strategy = placement.strategy(pod, deploy, count)
    _outer_labels(pod, deploy)
    pod.building.notes.leftovers(pod.service, deploy, placement.FIELD_NOTES, "deploy.")
    once = awaited_end or mode.endswith("-job") or (restart in ("no", "on-failure") and not server_or_task.serves(pod))
    has_stable_names = count <= 1 if once else mode != "global"
    claim_templates = _anonymous_volumes(pod, count, has_names=has_stable_names)
    is_replicated = not once and mode != "global"
    if strategy and not is_replicated:
        pod.note("deploy.update_config", "only replicated services that keep running have these settings")
    overlaps = is_replicated and overlap.is_allowed(pod, strategy, count)
    if count == 1:
        # Suggest `start-first` only for the user's own image. Only a program's author knows whether two containers can
        # share its files, and many published images keep a database there.
        if is_replicated and is_own_site:
            overlap.suggest(pod)
        overlap.place(pod, selector, overlaps=overlaps)
    if once:
        if mode.startswith("global"):
            pod.note("deploy.mode", f"{mode}: it runs once, not on every node")
        return _job(pod, restart or "no", attempts, count)
    if (mode == "global" or not clean_exit.allow(pod, restart, attempts)) and restart in ("no", "on-failure"):
        why = "it runs on every node" if mode == "global" else "others share its network"
        pod.note("restart", f"{restart}: {why}, so it is restarted whenever it exits")
    if mode == "global":
        return _object("apps/v1", "DaemonSet", pod, {"selector": {"matchLabels": selector}, "template": _template(pod)})
    if mode != "replicated":
        raise ComposeError(f"{deploy.path}.mode must be replicated, global, replicated-job or global-job, not {mode!r}")
    spec: Document = {"replicas": count, "selector": {"matchLabels": selector}, "template": _template(pod)}
    if overlaps:
        return _object("apps/v1", "Deployment", pod, {**spec, **strategy})
    return _replicated(pod, spec, strategy, claim_templates)


def _replicated(pod: PodBuilder, spec: Document, strategy: Document, claim_templates: list[Document]) -> Document:
    """Return a StatefulSet or a Deployment, chosen so that an update never runs two writers on the same data."""
    count = spec["replicas"]
    if pod.writes_to_volume:
        # Replace pods without overlap, so that the volume has a single writer.
        if hostname := pod.spec.get("hostname") or _hostname_from_docker(pod, count):
            # A StatefulSet sets each pod's `hostname` to the pod's name, so the host name needs `hostnameOverride`.
            spec["template"]["spec"].setdefault("hostnameOverride", hostname)
        other_fields = {k: v for k, v in strategy.items() if k != "strategy"}
        if claim_templates:
            spec["volumeClaimTemplates"] = claim_templates
        return _object("apps/v1", "StatefulSet", pod, {**spec, **other_fields, "serviceName": pod.label})
    if pod.writes_to_host or (count == 1 and "strategy" not in strategy and not _takes_connections(pod)):
        # Stop the old pod first. An overlap helps only a service that takes connections, and would run a job scheduler
        # twice, or give a node's folder two writers.
        strategy = {**strategy, "strategy": {"type": "Recreate"}}
    elif placement.is_one_per_node(pod):
        strategy = {**strategy, "strategy": _stopping_first(strategy.get("strategy"), count)}
    return _object("apps/v1", "Deployment", pod, {**spec, **strategy})


def _hostname_from_docker(pod: PodBuilder, replicas: int) -> str:
    """Return the host name that the service had under Docker before it moved in, or "" if it cannot keep that."""
    hostname = pod.building.settings.mounted.record.hostnames.get(pod.label, "")
    if not hostname or "hostNetwork" in pod.spec:
        return ""
    if replicas > 1:
        text = f"replicas are named after their pods, so they do not find data that is kept under the name {hostname}"
        pod.note("hostname", DataNote(text))
        return ""
    pod.remark("hostname", f"it stays {hostname}, as it was in Docker")
    return hostname


def is_single(pod: PodBuilder) -> bool:
    """Return whether the file asks for exactly one replica, in the default mode. It marks no field as read."""
    fields = Fields(pod.definition, pod.fields.path)
    deploy = fields.section("deploy")
    if deploy.text("mode") not in (None, "replicated"):
        return False
    counts = {deploy.whole("replicas"), fields.whole("scale")}
    return counts <= {None, 1}


def read_guest(pod: PodBuilder, host: str) -> None:
    """Read `restart` and `deploy` for a service that runs in another's pod, and note what has no effect there."""
    deploy = pod.fields.section("deploy")
    restart, _ = _restart(pod, deploy)
    if restart in ("no", "on-failure"):
        pod.note("restart", f"{restart}: it is in the pod of {host}, so it is restarted whenever it exits")
    for key in sorted(deploy.left().keys() - {"mode", "replicas"}):
        pod.note(f"deploy.{key}", f"it is in the pod of {host}, whose settings apply")


def _anonymous_volumes(pod: PodBuilder, replicas: int, *, has_names: bool) -> list[Document]:
    """Add the claims of anonymous volumes, and return the claim templates for a StatefulSet.

    Without `has_names`, the pods have no stable names that claims could be tied to, and get emptyDirs instead.
    """
    if has_names:
        return anonymous.add_claims(pod, replicas)
    anonymous.keep_with_pod(pod)
    return []


def _takes_connections(pod: PodBuilder) -> bool:
    """Return whether the file or the image declares a port for the service."""
    return any(_with_exposed_ports(service).get("ports") for service in (pod, *pod.guests))


def _stopping_first(written: Document | None, replicas: int) -> Document:
    """Return a strategy that stops an old pod before it starts a new one, unless the file asks for `start-first`."""
    rolling: Document = written or {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}}
    # Only Recreate waits until the old pod has ended. It is used only for one replica, as it stops all at once.
    return rolling if replicas > 1 or rolling["rollingUpdate"]["maxSurge"] else {"type": "Recreate"}


def _restart(pod: PodBuilder, deploy: Fields) -> tuple[str, int | None]:
    """Return the restart policy (`no`, `on-failure`, `always`, `unless-stopped` or "") and the retry limit."""
    fields = pod.fields
    text = fields.text("restart") or ""
    text = {"false": "no", "true": "always"}.get(text, text)
    kind, _, max_attempts = text.partition(":")
    if kind not in ("", "no", "always", "on-failure", "unless-stopped") or (
        max_attempts and not max_attempts.isdecimal()
    ):
        raise ComposeError(f"{fields.path}.restart must be no, always, on-failure or unless-stopped, not {text!r}")
    attempts = int(max_attempts) if max_attempts else None
    policy = deploy.section("restart_policy")
    condition = policy.text("condition")
    policy_attempts = policy.whole("max_attempts")
    for key in ("delay", "window"):
        if policy.duration(key) is not None:
            pod.remark(f"deploy.restart_policy.{key}", "the wait before a restart doubles from 10 s to 5 min")
    pod.building.notes.leftovers(pod.service, policy, {}, "deploy.restart_policy.")
    if condition is not None:
        if condition not in _CONDITIONS:
            raise ComposeError(f"{policy.path}.condition must be none, on-failure or any, not {condition!r}")
        kind, attempts = _CONDITIONS[condition], None
    attempts = attempts if policy_attempts is None else policy_attempts
    if policy_attempts and kind != "on-failure":
        pod.note("deploy.restart_policy.max_attempts", "only `condition: on-failure` has a limit")
    if condition is not None and text:
        pod.remark("restart", "`deploy.restart_policy` takes its place")
    return kind, attempts


def _restart_of_setup_task(pod: PodBuilder) -> str:
    """Stored (0.6.0): it made Jobs of some tasks without `restart`. As another kind, a finished one would run again."""
    job = pod.building.settings.applied.get(("Job", pod.label), {})
    is_retried = job.get("spec", {}).get("template", {}).get("spec", {}).get("restartPolicy") == "OnFailure"
    return "on-failure" if is_retried and not pod.awaited else ""


def _outer_labels(pod: PodBuilder, deploy: Fields) -> None:
    """Turn Swarm's `deploy.labels` into annotations of the workload, and not of its pods."""
    pod.workload_annotations |= pod.annotations_of("deploy.labels", deploy.pairs("labels"))


def _job(pod: PodBuilder, restart: str, attempts: int | None, count: int) -> Document:
    pod.annotations[naming.RUNS_AT_UP] = "true"
    limit = 0 if restart == "no" else attempts if attempts is not None else _UNLIMITED_RETRIES
    # A Job with limited retries uses Never. With OnFailure it would delete its pod, and so the log, as soon as the last
    # attempt has started.
    pod.spec["restartPolicy"] = "OnFailure" if limit == _UNLIMITED_RETRIES else "Never"
    spec: Document = {"backoffLimit": limit, "template": _template(pod)}
    if pod.writes_to_volume or pod.writes_to_host:
        spec["podReplacementPolicy"] = "Failed"
    if count != 1:
        spec |= {"completions": count, "parallelism": count}
    return _object("batch/v1", "Job", pod, spec)


def _template(pod: PodBuilder) -> Document:
    labels = {naming.PROJECT: pod.building.project.name, naming.SERVICE: pod.label, **pod.labels}
    digest = pod.digest()
    annotations = {**pod.annotations, **({naming.CONTENTS: digest} if digest else {})}
    annotations |= docker_extras.annotations_of(_extras(pod))
    metadata: Document = {"labels": labels, "annotations": {**annotations, like_docker.ANNOTATION: _request(pod)}}
    # As under Docker, a container gets neither variables about other Services nor a service account token.
    quiet = {"enableServiceLinks": False, "automountServiceAccountToken": False}
    containers = [_with_exposed_ports(service) for service in (pod, *pod.guests)]
    spec = {"containers": containers, **pod.spec, "securityContext": _security_context(pod), **quiet}
    return {"metadata": metadata, "spec": spec}


def _extras(pod: PodBuilder) -> docker_extras.Extras:
    services = (pod, *pod.guests)
    owners = {each.label: each.checkout_owner for each in services if each.checkout_owner is not None}
    containers = {each.label: each.extras for each in services if each.extras != docker_extras.ContainerExtras()}
    init = tuple(each.label for each in services if each.has_init)
    post_start, pre_stop = (
        {each.label: each.hooks[field] for each in services if field in each.hooks}
        for field in ("postStart", "preStop")
    )
    return docker_extras.Extras(
        pod.files, init, owners, containers, pod.domainname, post_start=post_start, pre_stop=pre_stop
    )


def _request(pod: PodBuilder) -> str:
    containers = {service.label: service.request for service in (pod, *pod.guests)}
    text = like_docker.encode(like_docker.PodRequest(containers, pod.tmpfs, pod.devices))
    try:
        like_docker.parse(text)
    except like_docker.InvalidRequestError as error:
        raise ComposeError(f"{pod.fields.path} asks for more than a node accepts: {error}") from None
    return text


def _with_exposed_ports(pod: PodBuilder) -> Document:
    """Return the container, with the image's exposed ports if the file names none."""
    container = hooks.with_placeholders(pod)
    # Not with `network_mode`: on the host's network, each would count as a host port and keep other pods off the node.
    if pod.image is None or not pod.image.ports or pod.definition.get("network_mode"):
        return container
    ports = [{"containerPort": number, "protocol": protocol} for number, protocol in pod.image.ports]
    return {**container, "ports": container.get("ports") or ports}


def _security_context(pod: PodBuilder) -> Document:
    """Return the pod's securityContext with Docker's default seccomp filter and sysctls.

    containerd applies no seccomp filter unless a pod asks for one.
    """
    context: Document = {**pod.spec.get("securityContext", {}), "seccompProfile": {"type": "RuntimeDefault"}}
    values = {entry["name"]: entry["value"] for entry in context.get("sysctls", ())}
    # Another runtime, such as gVisor, may lack these sysctls.
    if not pod.spec.get("hostNetwork") and "runtimeClassName" not in pod.spec:
        values |= {name: value for name, value in DOCKER_SYSCTLS.items() if name not in values}
    if values:
        context["sysctls"] = [{"name": name, "value": value} for name, value in values.items()]
    return context


def _object(version: str, kind: str, pod: PodBuilder, spec: Mapping[str, object]) -> Document:
    services = (service.label for service in (pod, *pod.guests))
    annotations = {**pod.workload_annotations, **inspected.annotations_of(pod.building.settings.images, services)}
    metadata: Document = {"name": pod.label, **({"annotations": annotations} if annotations else {})}
    return {"apiVersion": version, "kind": kind, "metadata": metadata, "spec": dict(spec)}
