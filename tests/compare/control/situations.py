"""What Kubernetes' result of a step must show, for the entries of differences.yaml that have a `when`."""

from __future__ import annotations

import re
from collections.abc import Callable

from kybern.document import Document


def _unavailable(objects: Document) -> dict[str, Document | None]:
    """The pods that the StatefulSet `web` wants and that do not serve; None for a missing one."""
    if "StatefulSet/web" not in objects:
        return {}
    spec, found = objects["StatefulSet/web"]["spec"], {}
    start = spec.get("ordinals", {}).get("start", 0)
    for name in (f"Pod/web-{number}" for number in range(start, start + spec["replicas"])):
        pod = objects.get(name)
        ready = (pod or {}).get("status", {}).get("conditions", {}).get("Ready", {})
        # Scripted pods have been ready since their start, or too briefly for any minReadySeconds.
        young = spec.get("minReadySeconds") and ready.get("lastTransitionTime") != (pod or {}).get("status", {}).get(
            "startTime"
        )
        if pod is None or ready.get("status") != "True" or young or "deletionTimestamp" in pod["metadata"]:
            found[name] = pod
    return found


def _set_waits(line: str, step: Document) -> bool:
    """An OrderedReady StatefulSet waits for a pod."""
    objects = step.get("objects", {})
    return bool(_unavailable(objects)) and objects["StatefulSet/web"]["spec"]["podManagementPolicy"] == "OrderedReady"


def _stuck_pod(line: str, step: Document) -> bool:
    """The line is about an unavailable pod of a StatefulSet that has another template than the newest."""
    objects = step.get("objects", {})
    name = re.search(r"Pod/web-\d+", line)
    pod = _unavailable(objects).get(name[0]) if name else None
    if pod is None or objects["StatefulSet/web"]["spec"]["updateStrategy"]["type"] != "RollingUpdate":
        return False
    return bool(
        pod["metadata"]["labels"]["controller-revision-hash"] != objects["StatefulSet/web"]["status"]["updateRevision"]
    )


def _rollout_waits(line: str, step: Document) -> bool:
    """Another pod than the line's has a StatefulSet's newest template, and is unavailable."""
    objects = step.get("objects", {})
    newest = objects.get("StatefulSet/web", {}).get("status", {}).get("updateRevision")
    others = (pod for name, pod in _unavailable(objects).items() if pod and name not in line)
    return any(pod["metadata"]["labels"]["controller-revision-hash"] == newest for pod in others)


def _parallel_rollout(line: str, step: Document) -> bool:
    """The line is about an outdated pod of a Parallel StatefulSet, and another pod is unavailable too."""
    objects = step.get("objects", {})
    parallel = objects.get("StatefulSet/web", {}).get("spec", {}).get("podManagementPolicy") == "Parallel"
    return parallel and _stuck_pod(line, step) and len(_unavailable(objects)) > 1


def _replaced_on_delete(line: str, step: Document) -> bool:
    """All pods of an OnDelete StatefulSet are ready with its newest revision, which the line has as Kybern's."""
    owner = step.get("objects", {}).get("StatefulSet/web")
    if owner is None or owner["spec"]["updateStrategy"]["type"] != "OnDelete":
        return False
    counts = {owner["status"].get(field, 0) for field in ("replicas", "updatedReplicas", "readyReplicas")}
    return counts == {owner["spec"]["replicas"]} and f'"{owner["status"].get("updateRevision")}" != ' in line


def _evicted_while_terminating(line: str, step: Document) -> bool:
    """A taint has evicted a pod whose deletion had already raised its generation."""
    conditions = (o.get("status", {}).get("conditions") or {} for o in step.get("objects", {}).values())
    return any(c.get("DisruptionTarget", {}).get("observedGeneration") == 2 for c in conditions if isinstance(c, dict))


def _ended_while_terminating(line: str, step: Document) -> bool:
    """A pod with the line's name has finished within its grace period.

    Pods with one generated name are numbered, so whichever of them is missing, the line is about the last.
    """
    name = re.match(r"objects\.(Pod/[^:*]+\*?)", line)
    pods = (pod for key, pod in step.get("objects", {}).items() if name and re.sub(r"\*\d+$", "*", key) == name[1])
    return any(
        pod["metadata"].get("deletionGracePeriodSeconds") and pod["status"]["phase"] in ("Succeeded", "Failed")
        for pod in pods
    )


def _set_is_deleted(line: str, step: Document) -> bool:
    """A StatefulSet is being deleted, or is gone."""
    objects = step.get("objects", {})
    return "StatefulSet/web" not in objects or "deletionTimestamp" in objects["StatefulSet/web"]["metadata"]


def _no_history(line: str, step: Document) -> bool:
    """A CronJob deletes a Job as soon as it has finished."""
    objects = step.get("objects", {})
    spec = objects.get("CronJob/web", {}).get("spec", {})
    return 0 in (spec.get("successfulJobsHistoryLimit"), spec.get("failedJobsHistoryLimit"))


def _uneven_schedule(line: str, step: Document) -> bool:
    """A CronJob's runs are not all the same time apart."""
    schedule = step.get("objects", {}).get("CronJob/web", {}).get("spec", {}).get("schedule", "@daily")
    return not re.fullmatch(r"@(hourly|daily|midnight|weekly)|\d+ (\*|\d+) [*?] \* [*?]", schedule)


def _finished_endpoint(line: str, step: Document) -> bool:
    """The line's Endpoints or EndpointSlice still lists a pod that has finished."""
    objects = step.get("objects", {})
    name = re.match(r"objects\.([^.]+)", line)
    listing = objects.get(name[1], {}) if name else {}
    members = [
        *(listing.get("endpoints") or ()),
        *(a for s in listing.get("subsets", ()) for key in ("addresses", "notReadyAddresses") for a in s.get(key, ())),
    ]
    pods = (objects.get(f"Pod/{member.get('targetRef', {}).get('name')}", {}) for member in members)
    return any(pod.get("status", {}).get("phase") in ("Succeeded", "Failed") for pod in pods)


def _gone_before_its_volume(line: str, step: Document) -> bool:
    """The line's pod is gone, and a claim still waits for a volume on the node that the scheduler has selected."""
    objects = step.get("objects", {})
    name = re.search(r"Pod/\S+", line)
    waits = any(
        "volume.kubernetes.io/selected-node" in o["metadata"].get("annotations", ()) and "volumeName" not in o["spec"]
        for o in objects.values()
    )
    return waits and name is not None and name[0] not in objects


def _claim_of_finished_pod(line: str, step: Document) -> bool:
    """The line's claim is being deleted, and all pods that name it have finished."""
    objects = step.get("objects", {})
    name = re.match(r"objects\.PersistentVolumeClaim/([^:.]+)", line)
    if name is None or "deletionTimestamp" not in objects.get(name[0].removeprefix("objects."), {}).get("metadata", ()):
        return False
    pods = (pod for key, pod in objects.items() if key.startswith("Pod/") and pod["spec"].get("nodeName"))
    phases = {pod["status"]["phase"] for pod in pods if f"'claimName': '{name[1]}'" in str(pod["spec"].get("volumes"))}
    return bool(phases) and phases <= {"Succeeded", "Failed"}


def _daemon_pod_leaves(line: str, step: Document) -> bool:
    """A DaemonSet still has a pod on a node that should have none, and its rollout has not reached all others."""
    status = step.get("objects", {}).get("DaemonSet/web", {}).get("status", {})
    outdated = status.get("currentNumberScheduled", 0) - status.get("updatedNumberScheduled", 0)
    return bool(status.get("numberMisscheduled") and outdated)


SITUATIONS: dict[str, Callable[[str, Document], bool]] = {
    check.__name__.removeprefix("_"): check
    for check in (
        _set_waits,
        _stuck_pod,
        _rollout_waits,
        _set_is_deleted,
        _no_history,
        _uneven_schedule,
        _parallel_rollout,
        _replaced_on_delete,
        _evicted_while_terminating,
        _ended_while_terminating,
        _finished_endpoint,
        _gone_before_its_volume,
        _claim_of_finished_pod,
        _daemon_pod_leaves,
    )
}
