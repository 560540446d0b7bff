"""Reads and fills the claims of any Kubernetes, through a pod that runs GNU tar.

The export and import of a namespace use such a temporary pod for the claims that Kybern's nodes cannot read or fill
themselves. The pod mounts the claims and sleeps, and the archive is streamed through an exec of tar. The parameter
`like` is the spec of a workload's pod that mounts the claims. The tar pod copies its placement, and if necessary its
user.

Everything raises UserError and StatusError.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Literal

import msgspec

from cli.data.moving.objects import POD_PREFIX
from cli.data.volumes.exports import Receiver
from cli.shared import reporting, writers
from cli.shared.pod_streams import PodStream
from cli.shared.reporting import Output
from cli.shared.waiting import HOPELESS, Watched, until
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.pods.pod_security import LABEL_PREFIX
from kybern.api.records.routes.volume_exports import Note
from kybern.api.resources import PODS, SERVICE_ACCOUNTS
from kybern.client.objects import ObjectsClient, path
from kybern.document import Document
from kybern.errors import UserError
from kybern.formats.tar import ATTRIBUTES, PACK, UNPACK
from kybern.formatting import kubectl

IMAGE = "docker.io/library/debian:13-slim"
_ROOT = "/claims"
_START_TIMEOUT = 300.0
# The pod sleeps for this long, so that it ends by itself if the command is killed.
_MAX_SECONDS = 7 * 86_400
# The exit codes with which runtimes report a program that is missing or cannot be run.
_CANNOT_RUN = (126, 127, 128)


@dataclass(frozen=True)
class TarPod:
    """A running pod that mounts `claims`, and in which tar reads or fills them."""

    stream: PodStream
    claims: Sequence[str]

    async def read(self, claim: str, receiver: Receiver, check: Callable[[], Awaitable[None]]) -> None:
        """Send a claim's files to a receiver as a tar archive.

        The archive is marked complete only if tar has seen no file change, and `check` passes afterwards.
        """
        receiver.take(Note(begins=0))
        await self.stream.read([*PACK, *ATTRIBUTES, f"--directory={self._directory(claim)}", "."], receiver.take)
        await check()
        receiver.take(Note(complete=receiver.size))

    async def fill(self, claim: str, archive: Path, progress: Callable[[int], object]) -> None:
        """Unpack an archive in a claim, and wait until the files are on the disk."""
        with archive.open("rb") as file:
            await self.stream.write([*UNPACK, "--same-owner", f"--directory={self._directory(claim)}"], file, progress)
            if file.read(1):
                raise UserError(f"tar in pod {self.stream.pod} has ended before {archive} has")
        await self.stream.read(["sync", "--file-system", self._directory(claim)], len)

    def _directory(self, claim: str) -> str:
        return f"{_ROOT}/{self.claims.index(claim)}"


def _advice(namespace: str, pod: Document, code: int, text: str) -> str:
    """Return the hint for a command that has failed in a tar pod, given its exit code and error output."""
    if code in _CANNOT_RUN or "option" in text:
        return "--image must have GNU tar and sh"
    is_root = "securityContext" not in pod["spec"]
    return _allow_root(namespace) if "Permission denied" in text and not is_root else ""


def manifest(name: str, image: str, claims: Sequence[str], like: Document, *, writable: bool) -> Document:
    """Return the manifest of a tar pod for these claims. Pure.

    The pod copies the node selector, affinity and tolerations of the pod spec `like`, so that new volumes are placed
    where the workload may run.
    """
    container = {
        "name": "tar", "image": image, "command": ["sleep", str(_MAX_SECONDS)],
        # Only root can read every file, and restore each file's owner.
        "securityContext": {"runAsUser": 0, "allowPrivilegeEscalation": False},
        # A ResourceQuota may refuse a pod without requests and limits.
        "resources": {"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"cpu": "1", "memory": "256Mi"}},
        "volumeMounts": [
            {"name": f"claim-{n}", "mountPath": f"{_ROOT}/{n}", "readOnly": not writable} for n in range(len(claims))
        ],
    }  # fmt: skip
    spec: Document = {
        "containers": [container], "restartPolicy": "Never", "terminationGracePeriodSeconds": 1,
        "automountServiceAccountToken": False,
        "volumes": [{"name": f"claim-{n}", "persistentVolumeClaim": {"claimName": c}} for n, c in enumerate(claims)],
        **{field: like[field] for field in ("nodeSelector", "tolerations") if field in like},
    }  # fmt: skip
    if affinity := (like.get("affinity") or {}).get("nodeAffinity"):
        spec["affinity"] = {"nodeAffinity": affinity}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}


def _as_workload(pod: Document, like: Document) -> Document | None:
    """Return a tar pod that runs as the user and groups of the pod spec `like`, or None if that has no non-root user.

    Such a pod passes the Pod Security level `restricted`.
    """
    mounting: Document = next((each for each in like.get("containers") or () if each.get("volumeMounts")), {})
    own = (like.get("securityContext") or {}) | (mounting.get("securityContext") or {})
    if not own.get("runAsUser"):
        return None
    context = {field: own[field] for field in ("runAsUser", "runAsGroup") if field in own} | {
        "runAsNonRoot": True, "allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]},
        "seccompProfile": {"type": "RuntimeDefault"},
    }  # fmt: skip
    # The fsGroup becomes a supplemental group. As an fsGroup it would change the groups and modes of the source's
    # files.
    groups = [*(own.get("supplementalGroups") or ()), *([own["fsGroup"]] if "fsGroup" in own else [])]
    containers = [container | {"securityContext": context} for container in pod["spec"]["containers"]]
    return pod | {"spec": pod["spec"] | {"containers": containers, "securityContext": {"supplementalGroups": groups}}}


def _allow_root(namespace: str, then: str = "") -> str:
    """Return the hint with the command that lowers a namespace's Pod Security level to allow root."""
    label = kubectl("", "label", "namespace", namespace, "--overwrite", f"{LABEL_PREFIX}enforce=baseline")
    return f"an administrator of that cluster can allow root until the files are copied{then}: {label}"


async def choose_admitted_pod(
    api: ObjectsClient, namespace: str, claims: Sequence[str], like: Document, image: str, *, writable: bool
) -> Document:
    """Return a tar pod for these claims that the namespace admits in a dry run, or raise the refusal.

    If Pod Security refuses root, a pod that only reads runs as the workload's own user. Only root can fill a claim.
    """
    pod = manifest(_name(claims), image, claims, like, writable=writable)
    for candidate in filter(None, (pod, None if writable else _as_workload(pod, like))):
        try:
            await api.ask("POST", path(PODS, namespace), {"dryRun": "All"}, msgspec.json.encode(candidate))
        except StatusError as error:
            if "violates PodSecurity" in error.message:
                continue
            # The real run will not meet these two errors: stopping the workloads frees quota, and a pod that a killed
            # command has left is deleted first.
            if "exceeded quota" not in error.message and error.reason != Reason.ALREADY_EXISTS:
                raise
        return candidate
    problem = f"the Pod Security level of namespace {namespace} refuses the pod that copies claim {claims[0]} as root"
    if writable:
        raise UserError(problem, _allow_root(namespace))
    hint = _allow_root(namespace, ", and then set the level back, also in the export's manifest of the namespace")
    raise UserError(f"{problem}, and no workload of that claim has a runAsUser", hint)


def _name(claims: Sequence[str]) -> str:
    return POD_PREFIX + hashlib.sha256(claims[0].encode()).hexdigest()[:10]


@contextlib.asynccontextmanager
async def running(
    api: ObjectsClient,
    namespace: str,
    claims: Sequence[str],
    like: Document,
    image: str,
    output: Output,
    *,
    writable: bool,
) -> AsyncIterator[TarPod]:
    """Start a tar pod that mounts these claims, yield it, and delete it afterwards."""
    name = _name(claims)
    # A command that was killed may have left a pod of this name.
    await _remove(api, namespace, name)
    output.progress(f"starting a pod for {claims[0]}")
    # An import needs no dry run here, because it has checked the pod's admission before it changed anything.
    pod = (
        manifest(name, image, claims, like, writable=True)
        if writable
        else await choose_admitted_pod(api, namespace, claims, like, image, writable=False)
    )
    try:
        await start_pod(api, namespace, pod)
        yield TarPod(PodStream(api, namespace, name, "tar", partial(_advice, namespace, pod)), claims)
    finally:
        try:
            await _remove(api, namespace, name)
        except (StatusError, UserError) as error:
            output.line(reporting.warning(f"pod {name} is left in namespace {namespace}: {error}"))


async def start_pod(api: ObjectsClient, namespace: str, pod: Document) -> None:
    """Create a pod, and wait until it runs. Raise UserError with the reason if it does not."""
    name, why = pod["metadata"]["name"], "the namespace has no service account `default`"

    async def outcome() -> Literal["running", "failed"] | None:
        nonlocal why
        if (live := await api.find(PODS, name, namespace)) is None:
            return "failed"
        if (status := live.get("status") or {}).get("phase") == "Running":
            return "running"
        waiting = [state for c in status.get("containerStatuses") or () if (state := c["state"].get("waiting"))]
        said = (each.get("message") or each.get("reason") for each in (*waiting, *status.get("conditions", ())))
        why = next(filter(None, said), "it is pending")
        has_ended = status.get("phase") in ("Failed", "Succeeded")
        return "failed" if has_ended or any(state.get("reason") in HOPELESS for state in waiting) else None

    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(_START_TIMEOUT):
            account = Watched(api, SERVICE_ACCOUNTS, namespace, "default")
            await until(lambda: api.find(SERVICE_ACCOUNTS, "default", namespace), account)
            await api.create(PODS, pod, namespace)
            if await until(outcome, Watched(api, PODS, namespace, name)) == "running":
                return
    raise UserError(f"the pod that copies the files does not start: {why}", "--image names another image with GNU tar")


async def _remove(api: ObjectsClient, namespace: str, name: str) -> None:
    """Delete a pod, and wait until it is gone, so that another pod can mount its claims."""

    async def is_gone() -> bool:
        return await api.find(PODS, name, namespace) is None

    await writers.delete_pod(api, namespace, name)
    if not await until(is_gone, Watched(api, PODS, namespace, name), timeout=_START_TIMEOUT):
        raise UserError(f"pod {name} does not end")
