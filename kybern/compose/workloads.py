"""What runs a service's pods: a Deployment, a StatefulSet, a DaemonSet, or a Job for what runs once."""

from __future__ import annotations

from collections.abc import Mapping

from kybern.compose import naming, placement
from kybern.compose.errors import ComposeError
from kybern.compose.fields import Fields
from kybern.compose.pods import Pod
from kybern.compose.text import Document

_CONDITIONS = {"none": "no", "on-failure": "on-failure", "any": "always"}
# A Job's retry limit if none is given.
_FOR_EVER = 1_000_000


def made(pod: Pod, *, awaited_end: bool) -> Document:
    """Build the pod's workload; `awaited_end` means that another service waits for it to complete.

    The template copies the pod's current labels, so read the networks first.
    """
    fields = pod.fields
    deploy = fields.section("deploy")
    mode = deploy.text("mode") or "replicated"
    replicas = deploy.whole("replicas")
    scale = fields.whole("scale")
    count = next((n for n in (replicas, scale) if n is not None), 1)
    restart, attempts = _restart(fields, deploy)
    selector = {naming.PROJECT: pod.building.project.name, naming.SERVICE: pod.label}
    placement.place(pod, deploy, selector)
    strategy = placement.strategy(pod, deploy, count)
    _outer_labels(pod, deploy)
    pod.building.notes.leftovers(pod.service, deploy, placement.KNOWN, "deploy.")
    once = awaited_end or mode.endswith("-job") or (restart in ("no", "on-failure") and not _serves(pod))
    if once:
        return _job(pod, restart or "no", attempts, count)
    if restart in ("no", "on-failure"):
        pod.note("restart", f"{restart}: it serves others, so it is restarted whenever it exits")
    if mode == "global":
        return _object("apps/v1", "DaemonSet", pod, {"selector": {"matchLabels": selector}, "template": _template(pod)})
    if mode != "replicated":
        raise ComposeError(f"{deploy.path}.mode must be replicated, global, replicated-job or global-job, not {mode!r}")
    spec: Document = {"replicas": count, "selector": {"matchLabels": selector}, "template": _template(pod)}
    if pod.keeps:
        # Replace pods without overlap, so that the volume has a single writer.
        rest = {k: v for k, v in strategy.items() if k != "strategy"}
        return _object("apps/v1", "StatefulSet", pod, {**spec, **rest, "serviceName": pod.label})
    return _object("apps/v1", "Deployment", pod, {**spec, **strategy})


def _restart(fields: Fields, deploy: Fields) -> tuple[str, int | None]:
    """The restart policy (`no`, `on-failure`, `always` or unset) and retry limit."""
    text = fields.text("restart") or ""
    text = {"false": "no", "true": "always"}.get(text, text)
    kind, _, most = text.partition(":")
    if kind not in ("", "no", "always", "on-failure", "unless-stopped") or (most and not most.isdecimal()):
        raise ComposeError(f"{fields.path}.restart must be no, always, on-failure or unless-stopped, not {text!r}")
    attempts = int(most) if most else None
    policy = deploy.section("restart_policy")
    condition = policy.text("condition")
    most_attempts = policy.whole("max_attempts")
    for key in ("delay", "window"):
        policy.duration(key)
    if condition is not None:
        if condition not in _CONDITIONS:
            raise ComposeError(f"{policy.path}.condition must be none, on-failure or any, not {condition!r}")
        kind, attempts = _CONDITIONS[condition], most_attempts
    return kind, attempts


def _serves(pod: Pod) -> bool:
    """Whether other services connect to it, so that it is not a one-off job."""
    return bool(pod.container.get("ports") or pod.container.get("readinessProbe")) or pod.awaited


def _outer_labels(pod: Pod, deploy: Fields) -> None:
    """Swarm's labels of the service, which its containers do not have."""
    pod.outer |= {name: value or "" for name, value in deploy.pairs("labels").items()}


def _job(pod: Pod, restart: str, attempts: int | None, count: int) -> Document:
    limit = 0 if restart == "no" else attempts if attempts is not None else _FOR_EVER
    pod.spec["restartPolicy"] = "Never" if restart == "no" else "OnFailure"
    spec: Document = {"backoffLimit": limit, "template": _template(pod)}
    if count > 1:
        spec |= {"completions": count, "parallelism": count}
    return _object("batch/v1", "Job", pod, spec)


def _template(pod: Pod) -> Document:
    labels = {naming.PROJECT: pod.building.project.name, naming.SERVICE: pod.label, **pod.labels}
    digest = pod.digest()
    annotations = {**pod.annotations, **({naming.CONTENTS: digest} if digest else {})}
    metadata: Document = {"labels": labels, **({"annotations": annotations} if annotations else {})}
    # Docker's containers get no variables of other services, and no token.
    quiet = {"enableServiceLinks": False, "automountServiceAccountToken": False}
    return {"metadata": metadata, "spec": {"containers": [pod.container], **pod.spec, **quiet}}


def _object(version: str, kind: str, pod: Pod, spec: Mapping[str, object]) -> Document:
    metadata: Document = {"name": pod.label, **({"annotations": dict(pod.outer)} if pod.outer else {})}
    return {"apiVersion": version, "kind": kind, "metadata": metadata, "spec": dict(spec)}
