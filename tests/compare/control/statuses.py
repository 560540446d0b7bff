"""The statuses that a node agent would report. Their times lie in the past, so that no back-off or delay is pending."""

from __future__ import annotations

from kybern.document import Document

STATES = ("ready", "fresh", "unready", "crashing", "waiting", "succeeded", "failed", "disrupted")
LONG_AGO, JUST_NOW = "$T-7200", "$T-1"


def pod_status(pod: Document, state: str, address: str, exit_code: int = 1) -> Document:
    """A strategic merge patch for a pod's status. `fresh` is ready, but not for long enough to be available."""
    ready, finished = state in ("ready", "fresh"), state in ("succeeded", "failed", "disrupted")
    code = {"succeeded": 0, "disrupted": 137}.get(state, exit_code)
    ended = {
        "exitCode": code,
        "reason": "Error" if code else "Completed",
        "startedAt": LONG_AGO,
        "finishedAt": LONG_AGO,
    }
    container: Document = {"state": {"running": {"startedAt": LONG_AGO}}, "restartCount": 0}
    if finished:
        container["state"] = {"terminated": ended}
    elif state == "crashing":
        container = {"state": {"waiting": {"reason": "CrashLoopBackOff"}}, "lastState": {"terminated": ended}}
        container["restartCount"] = 3
    elif state == "waiting":
        container["state"] = {"waiting": {"reason": "ImagePullBackOff"}}
    since = JUST_NOW if state == "fresh" else LONG_AGO
    conditions = [{"type": "Ready", "status": str(ready), "lastTransitionTime": since}]
    if state == "disrupted":
        conditions.append({"type": "DisruptionTarget", "status": "True", "reason": "TerminationByKubelet"})
    phases = {"succeeded": "Succeeded", "failed": "Failed", "disrupted": "Failed", "waiting": "Pending"}
    return {
        "phase": phases.get(state, "Running"),
        "startTime": LONG_AGO,
        "podIP": address,
        "podIPs": [{"ip": address}],
        "conditions": conditions,
        "containerStatuses": [
            {"name": c["name"], "image": c["image"], "imageID": "", "ready": ready, **container}
            for c in pod["spec"]["containers"]
        ],
    }


def node(name: str, labels: dict[str, str], taints: list[Document], cpu: str = "10000") -> Document:
    """A node that is ready."""
    room = {"cpu": cpu, "memory": "100Ti", "ephemeral-storage": "100Ti", "pods": "100000"}
    ready = {"type": "Ready", "status": "True", "lastHeartbeatTime": JUST_NOW, "lastTransitionTime": LONG_AGO}
    return {
        "kind": "Node",
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name, **labels}},
        "spec": {"taints": taints},
        "status": {"capacity": room, "allocatable": room, "conditions": [ready]},
    }
