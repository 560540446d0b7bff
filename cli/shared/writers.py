"""Stops and starts workloads of every kind in any Kubernetes, such as those that write to some claims.

A writer is a workload whose pods may write to a claim (a PersistentVolumeClaim). The export of a namespace stops the
writers so that the files do not change while they are copied, and `kybern compose` stops and starts a project's
services with the same functions. Workloads and pods are passed as decoded JSON.

The patch that stops a workload also notes its replicas in an annotation, so an interrupted command cannot lose that
number. Functions raise StatusError.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import Any

import msgspec

from cli.shared.field_owners import without_manager
from cli.shared.reporting import Output
from cli.shared.waiting import Watched, until
from kybern.api.errors import Reason, StatusError
from kybern.api.records.compose.finished_pods import ENDING, STOPPED, STOPPER
from kybern.api.resources import BUILT_IN, PODS
from kybern.api.types import Pod
from kybern.claims import users
from kybern.client.objects import ObjectsClient, path
from kybern.errors import UserError
from kybern.formatting import kubectl, several

_Document = Mapping[str, Any]

SCALED = ("Deployment", "StatefulSet")
_SUSPENDED = ("Job", "CronJob")
_RESOURCES = {resource.kind: resource for resource in BUILT_IN if resource.group in ("apps", "batch")}
# Seconds to wait beyond the pods' grace period. It is long, because a StatefulSet ends its pods one after the other.
END_TIMEOUT = 600.0


def is_stopped(workload: _Document) -> bool:
    """Return whether a workload's spec asks for no pods, whether through `stop` or through `kubectl scale`. Pure."""
    spec = workload["spec"]
    if workload["kind"] in _SUSPENDED:
        return bool(spec.get("suspend"))
    if workload["kind"] == "DaemonSet":
        return STOPPED in spec["template"]["spec"].get("nodeSelector", ())
    return bool(spec.get("replicas") == 0)


def replicas_before(workload: _Document) -> int | None:
    """Return the number of replicas that `stop` has noted on a workload, or None. Pure."""
    text = workload["metadata"].get("annotations", {}).get(STOPPED, "")
    return int(text) if text.isdecimal() else None


def start_command(workload: _Document) -> str:
    """Return the kubectl command that undoes `stop`. Pure."""
    kind, metadata = workload["kind"], workload["metadata"]
    name = f"{kind.lower()}/{metadata['name']}"
    if kind in SCALED:
        replicas = workload["spec"].get("replicas", 1) or replicas_before(workload) or 1
        return kubectl(metadata["namespace"], "scale", name, f"--replicas={replicas}")
    patch = json.dumps({"spec": _spec(kind, stopped=False, replicas=None)}, separators=(",", ":"))
    return f"{kubectl(metadata['namespace'], 'patch', name)} -p '{patch}'"


def check(workloads: Sequence[_Document], claims: Sequence[_Document]) -> None:
    """Raise UserError if stopping these workloads would delete data. Pure.

    That happens to a claim that is being deleted, and that only its running pods keep alive. It also happens to the
    claims of a StatefulSet whose retention policy deletes them when it is scaled down.
    """
    for metadata in (claim["metadata"] for claim in claims if "deletionTimestamp" in claim["metadata"]):
        # The claim of an ephemeral volume is exempt, because it is meant to be deleted with its pod.
        if not any(owner["kind"] == "Pod" for owner in metadata.get("ownerReferences") or ()):
            problem = f"claim {metadata['name']} is being deleted, and its files would go with its last pod"
            raise UserError(f"nothing was stopped, because {problem}", "copy them out first, and end that pod")
    for workload in workloads:
        if (workload["spec"].get("persistentVolumeClaimRetentionPolicy") or {}).get("whenScaled") == "Delete":
            problem = f"scaling statefulset/{workload['metadata']['name']} to 0 would delete its claims"
            hint = "set its persistentVolumeClaimRetentionPolicy.whenScaled to Retain first"
            raise UserError(f"nothing was stopped, because {problem}", hint)


async def stop(api: ObjectsClient, workload: _Document) -> None:
    """Patch a workload so that its pods end, without waiting for that. `workload` must be as the API has stored it."""
    if not is_stopped(workload) and not users.has_ended(workload):
        before = str(workload["spec"].get("replicas", 1)) if workload["kind"] in SCALED else None
        await _patch(api, workload, _spec(workload["kind"], stopped=True, replicas=0), {STOPPED: before})


async def start(api: ObjectsClient, workload: _Document, replicas: int | None = None) -> None:
    """Undo `stop`. A Deployment or StatefulSet gets `replicas`, or keeps its number if that is None."""
    # Unless `replicas` is given, a scalable workload without a note from `stop` is left alone. It was never stopped: a
    # Compose file may ask for 0 replicas.
    if replicas is not None or "replicas" not in workload["spec"] or replicas_before(workload) is not None:
        spec = _spec(workload["kind"], stopped=False, replicas=replicas)
        await _patch(api, workload, spec, {STOPPED: None, ENDING: None})


def _spec(kind: str, *, stopped: bool, replicas: int | None) -> _Document:
    """Return the patch for a workload's spec that stops or starts its pods.

    A DaemonSet is stopped with a node selector that no node matches, and a Job or CronJob by suspending it.
    """
    if kind in _SUSPENDED:
        return {"suspend": stopped}
    if kind == "DaemonSet":
        return {"template": {"spec": {"nodeSelector": {STOPPED: "true" if stopped else None}}}}
    return {} if replicas is None else {"replicas": replicas}


async def _patch(api: ObjectsClient, workload: _Document, spec: _Document, annotations: _Document) -> None:
    """Patch a workload's spec and annotations, without changing which field managers own its fields.

    The API gives each field to whoever has last changed it. If `replicas` stayed with `STOPPER`, the user's next edit
    of that number would count as a conflict. So a second request gives the fields back to their owners in `workload`.

    That request has to end before the command goes on. It replaces the whole list of owners, so a late one would erase
    what a later apply owns, and a field that the user then removes from the manifest would stay in the workload.
    """
    resource, name, namespace = (
        _RESOURCES[workload["kind"]],
        workload["metadata"]["name"],
        workload["metadata"]["namespace"],
    )
    patch = {"metadata": {"annotations": annotations}, "spec": spec}
    stored = msgspec.json.decode(await api.patch(resource, name, patch, namespace, manager=STOPPER))
    entries = stored["metadata"].get("managedFields", [])
    owners = without_manager(STOPPER, entries, workload["metadata"].get("managedFields", ()))
    if owners and owners != entries:
        await api.patch(resource, name, {"metadata": {"managedFields": owners}}, namespace, manager=STOPPER)


async def stop_all(api: ObjectsClient, namespace: str, workloads: Sequence[_Document], output: Output) -> None:
    """Stop workloads and the Jobs of their CronJobs, and wait until their pods with claims have ended.

    Raises:
        UserError: when a pod stays.
    """
    for workload in workloads:
        # A workload that an operator controls is skipped, because the operator would undo the change.
        if not users.is_operated(workload):
            await stop(api, workload)
    names = {(each["kind"], each["metadata"]["name"]) for each in workloads}
    # A CronJob may have started a Job since the caller listed the workloads.
    if any(kind == "CronJob" for kind, _ in names):
        for job in await api.documents(_RESOURCES["Job"], namespace):
            if users.workload_of(job) in names and any(user.writes for user in users.users_in([job], ())):
                await stop(api, job)
                names.add(("Job", job["metadata"]["name"]))

    async def pods() -> list[_Document]:
        all_pods = await api.documents(PODS, namespace)
        return [pod for pod in all_pods if users.workload_of(pod) in names and users.claims_of(pod["spec"])]

    output.progress("waiting for the pods to end")
    if still_running := await await_end(pods, Watched(api, PODS, namespace), END_TIMEOUT):
        problem = f"{several([pod.name for pod in still_running])} did not end within {END_TIMEOUT:g} s"
        raise UserError(problem, "if an operator runs them, stop it first")


async def writing_pods(api: ObjectsClient, namespace: str, claims: Collection[str]) -> list[str]:
    """Return the names of the pods that are on a node, and may write to any of these claims."""
    placed = [pod for pod in await api.documents(PODS, namespace) if pod["spec"].get("nodeName")]
    return sorted({user.name for user in users.users_in(placed, ()) if user.is_writing and user.claim in claims})


async def await_end(
    look: Callable[[], Awaitable[Sequence[_Document]]], watched: Watched, margin: float, grace: int | None = None
) -> list[Pod]:
    """Wait until the pods that `look` returns have ended. Return those left `margin` seconds after their grace period.

    With `grace`, each pod is deleted with that grace period, in seconds.
    """
    now, deleted_names = asyncio.get_running_loop().time, set[str]()
    began = now()
    pods: list[Pod] = []

    async def is_over() -> bool:
        pods[:] = [msgspec.convert(pod, Pod) for pod in await look() if users.pods_of(pod)]
        for pod in pods:
            if grace is not None and pod.name not in deleted_names:
                deleted_names.add(pod.name)
                await delete_pod(watched.api, watched.namespace, pod.name, grace, uid=pod.uid)
        # The wait is over when no pod remains, or when each remaining pod has overrun its grace period and the margin.
        return all(now() - began > (pod.spec.termination_grace_period_seconds or 0) + margin for pod in pods)

    await until(is_over, watched)
    return pods


async def delete_pod(api: ObjectsClient, namespace: str, name: str, grace: int | None = None, *, uid: str = "") -> None:
    """Begin to delete a pod, if it exists. With a `uid`, a repeated request spares a successor of the same name."""
    # The grace period is at least 1 s. With 0 the API would delete the pod at once, while it may still write to a
    # volume.
    options: dict[str, object] = {} if grace is None else {"gracePeriodSeconds": max(grace, 1)}
    options |= {"preconditions": {"uid": uid}} if uid else {}
    try:
        await api.ask("DELETE", path(PODS, namespace, name), {}, msgspec.json.encode(options))
    except StatusError as error:
        if error.reason != Reason.NOT_FOUND and not (uid and error.reason == Reason.CONFLICT):
            raise
