"""Finds the pods of a workload's newest release, and says whether that has started. Pure.

During an update, pods of the release before may still run. `up` waits for the new ones, and `exec`, `cp` and
`wait` ignore the others.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from cli.compose import naming
from cli.compose.cluster.objects import WORKLOADS
from cli.compose.ownership import Document
from cli.shared.writers import is_stopped
from kybern.api.wellknown import ANNOTATION_DEPLOYMENT_REVISION
from kybern.claims.users import has_ended

# By a workload's kind, the kind of the objects that number its releases.
REVISIONS = {"Deployment": "ReplicaSet", "DaemonSet": "ControllerRevision"}
_HASH = "controller-revision-hash"
# How Docker and the CRI runtimes end a container whose program they could not start.
_NOT_STARTED = ("ContainerCannotRun", "StartError")


def is_observed(workload: Document) -> bool:
    """Return whether a workload's status is about its present spec. A Job's pod template cannot change."""
    observed = workload.get("status", {}).get("observedGeneration", 0)
    return bool(workload["kind"] == "Job" or observed >= workload["metadata"].get("generation", 0))


def outdated_pods(documents: Sequence[Document]) -> set[str]:
    """Return the names of the pods of earlier releases, given a project's pods, workloads and `REVISIONS`."""
    workloads = [each for each in documents if each["kind"] in WORKLOADS and is_observed(each)]
    services = {each["metadata"]["name"] for each in workloads}
    pods = (each["metadata"] for each in documents if each["kind"] == "Pod")
    names = {pod["name"] for pod in pods if pod["labels"].get(naming.SERVICE) in services}
    return names - {pod["metadata"]["name"] for each in workloads for pod in _pods_of(each, documents)}


def has_started(workload: Document, documents: Sequence[Document]) -> bool:
    """Return whether all containers of a pod of the newest release have run, or no such pod is to come.

    One pod is enough, because a rolling update starts the next one only when that is healthy.
    """
    spec = workload["spec"]
    if has_ended(workload) or is_stopped(workload) or spec.get("paused") or spec.get("parallelism") == 0:
        return True
    if is_observed(workload) and workload.get("status", {}).get("desiredNumberScheduled") == 0:
        return True
    pods = (pod for pod in _pods_of(workload, documents) if "deletionTimestamp" not in pod["metadata"])
    statuses = (pod.get("status", {}).get("containerStatuses", ()) for pod in pods)
    return any(containers and all(map(_has_run, containers)) for containers in statuses)


def _pods_of(workload: Document, documents: Sequence[Document]) -> list[Document]:
    """Return the pods of a workload's newest release."""
    kind = workload["kind"]
    if kind == "Job":
        return list(_owned(workload, "Pod", documents))
    if not is_observed(workload):
        return []
    if kind == "StatefulSet":
        mark = workload["status"].get("updateRevision")
    elif (revision := max(_owned(workload, REVISIONS[kind], documents), key=_number, default=None)) is None:
        return []
    elif kind == "Deployment":
        # A Deployment that stops first gets its new ReplicaSet only when the old pods are gone.
        status = workload.get("status", {})
        is_settled = workload["spec"].get("paused") or status.get("updatedReplicas", 0) == status.get("replicas")
        is_newest = is_settled or _content(revision) == _content(workload)
        return list(_owned(revision, "Pod", documents)) if is_newest else []
    else:
        mark = revision["metadata"]["labels"].get(_HASH)
    return [pod for pod in _owned(workload, "Pod", documents) if pod["metadata"]["labels"].get(_HASH) == mark]


def _content(owner: Document) -> tuple[object, object]:
    """Return the parts of a pod template that a ReplicaSet has in common with its Deployment. It adds a label."""
    template = owner["spec"]["template"]
    return template["spec"], template["metadata"].get("annotations") or {}


def _has_run(container: Document) -> bool:
    state = container.get("state", {})
    ended = state.get("terminated") or container.get("lastState", {}).get("terminated")
    return "running" in state or (ended is not None and ended.get("reason") not in _NOT_STARTED)


def _owned(owner: Document, kind: str, documents: Sequence[Document]) -> Iterator[Document]:
    for each in documents:
        owners = (reference["uid"] for reference in each["metadata"].get("ownerReferences", ()))
        if each["kind"] == kind and owner["metadata"]["uid"] in owners:
            yield each


def _number(revision: Document) -> int:
    written = revision["metadata"].get("annotations", {}).get(ANNOTATION_DEPLOYMENT_REVISION, "")
    return int(revision.get("revision") or (written if written.isdecimal() else 0))
