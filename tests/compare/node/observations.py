"""What is compared of a pod: its status without ids and times, its events, and what its containers wrote. Pure."""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

_LISTS = ("initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses")
# Whether these are recorded depends on which of two things happens first.
_RACY_EVENTS = {"Unhealthy", "BackOff", "Pulled", "FailedMount", "FailedSync", "ExceededGracePeriod"}
_PASSING = {"ContainerCreating", "CrashLoopBackOff", "RunContainerError", "PostStartHookError"}


def status_of(pod: Mapping[str, Any]) -> dict[str, Any]:
    """The pod's status, with lists turned into maps by name."""
    status = dict(pod.get("status", {}))
    for key in ("startTime", "hostIP", "hostIPs", "podIP", "podIPs"):
        status[key] = key in status
    if status.get("phase") in ("Succeeded", "Failed"):
        # A kubelet loses the address if it sees the stopped sandbox before it reports the end.
        del status["podIP"], status["podIPs"]
    status["conditions"] = {
        c["type"]: {k: v for k, v in c.items() if k not in ("type", "lastProbeTime", "lastTransitionTime")}
        for c in status.get("conditions", ())
    }
    for key in _LISTS:
        status[key] = {entry["name"]: _container(entry) for entry in status.get(key, ())}
    if status.get("phase") in ("Succeeded", "Failed"):
        generations = [part.pop("observedGeneration", None) for part in (status, *status["conditions"].values())]
        status["finalGeneration"] = generations[0]
    if status.get("reason") == "Evicted":
        # A kubelet removes the containers before it has read how they ended.
        for key in _LISTS:
            status[key] = {
                name: {"state": {kind: {} for kind in entry["state"]}} for name, entry in status[key].items()
            }
    for part in (status, status["conditions"].get("DisruptionTarget", {})):
        part["message"] = _message(part.get("message", ""))
    status["terminating"] = pod["metadata"].get("deletionGracePeriodSeconds", 0) > 0
    return status


def _message(text: str) -> str:
    """Without measurements and what other scenarios' pods use. A kubelet names containers in any order."""
    plain = re.sub(r"(used:|available:|was using) \d+([KMG]i)?", r"\1 N", text)
    first, *containers = re.split(r"(?=Container \w+ was using)", plain)
    return "".join((first, *sorted(containers)))


def _container(entry: Mapping[str, Any]) -> dict[str, Any]:
    plain = {**entry, "containerID": "containerID" in entry, "imageID": re.sub(r"[0-9a-f]{64}", "", entry["imageID"])}
    for key in ("state", "lastState"):
        plain[key] = {name: _state(state) for name, state in entry.get(key, {}).items()}
    return plain


def _state(state: Mapping[str, Any]) -> dict[str, Any]:
    plain = {key: value for key, value in state.items() if key not in ("startedAt", "finishedAt", "containerID")}
    if "message" in plain:
        # The kubelet here reads objects without its cache, which names their kind in the singular.
        plain["message"] = re.sub(r'^(configmap|secret)s "', r'\1 "', plain["message"])
    # The two alternate.
    if plain.get("reason") in ("ErrImagePull", "ImagePullBackOff"):
        return {"reason": "ErrImagePull"}
    return plain


def is_changing(status: Mapping[str, Any]) -> bool:
    """Whether a status from `status_of` shows that the node has more to do."""
    entries = [entry for key in _LISTS for entry in status[key].values()]
    reasons = {entry["state"].get("waiting", {}).get("reason") for entry in entries}
    if status["terminating"]:
        return True
    if status.get("phase") in ("Succeeded", "Failed"):
        return any("running" in entry["state"] for entry in entries)
    idle = not any("running" in entry["state"] for entry in entries) and reasons <= {None, "PodInitializing"}
    return idle or bool(reasons & _PASSING) or "PodResizeInProgress" in status["conditions"]


def events_of(events: Iterable[Mapping[str, Any]]) -> dict[str, str]:
    """The type of each reason that occurs, by reason and container."""
    return {
        f"{event['reason']}/{event['involvedObject'].get('fieldPath', '').partition('{')[2][:-1]}": event["type"]
        for event in events
        if event["reason"] not in _RACY_EVENTS
    }


def classified(one: Mapping[str, Any], done: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """An observation after these steps, with a prefix and marks by which differences.yaml tells rare cases apart."""
    created: Mapping[str, Any] = next((step for step in done if step["op"] == "create"), {})
    spec, status = created.get("pod", {}), one["status"] or {}
    deletions = [step for step in done if step["op"] == "delete"]
    subject = "node"
    if any(step["op"] == "sandbox" for step in done):
        never = any(container.get("restartPolicy") == "Never" for container in spec.get("containers", ()))
        subject += "-new-sandbox-never" if never else "-new-sandbox"
    elif created.get("static") and any(step.get("restart") for step in deletions):
        subject += "-orphan"
    elif "Evicted/" in one["events"]:
        subject += "-evicted"
    stopped = [
        name
        for name, entry in sorted(status.get("containerStatuses", {}).items())
        if one["history"].get(name, "").endswith("term") and entry["state"].get("terminated", {}).get("exitCode") == 0
    ]
    if stopped and spec.get("restartPolicy") == "OnFailure" and not deletions and not status.get("reason"):
        one = {**one, "stoppedAndNotRestarted": stopped}
    return {subject: one}


def pressure_of(node: Mapping[str, Any], events: Iterable[Mapping[str, Any]], pod: str) -> dict[str, Any]:
    """The node's conditions of pressure, and how many pods were evicted before this one."""
    in_order = sorted(
        (e for e in events if e["reason"] == "Evicted"), key=lambda e: int(e["metadata"]["resourceVersion"])
    )
    evicted = list(dict.fromkeys(event["involvedObject"]["name"] for event in in_order))
    conditions = {c["type"]: c["status"] for c in node["status"]["conditions"] if c["type"].endswith("Pressure")}
    return {**conditions, "rank": evicted.index(pod) if pod in evicted else None}


def history_of(log: str, init_containers: Iterable[str]) -> dict[str, Any]:
    """What happened to each container, and the order of starts and signals as far as Kubernetes defines it."""
    lines = [line.partition(" ")[::2] for line in log.splitlines()]
    containers: dict[str, list[str]] = {}
    for name, what in lines:
        # A postStart hook runs beside the start.
        containers.setdefault(f"{name}-hook" if what == "postStart" else name, []).append(what)
    ordered = set(init_containers)
    # A container's first line may come after that of the next one, which is started once this one runs.
    stops = [name if name in ordered else "main" for name, what in lines if what == "term"]
    history = {name: " ".join(whats) for name, whats in containers.items()}
    return {**history, "stops": " ".join(name for name, _ in itertools.groupby(stops))}
