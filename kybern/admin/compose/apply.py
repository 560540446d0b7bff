"""Applies a converted Compose project in dependency order, changing only what differs."""

from __future__ import annotations

import asyncio
import re
import shlex
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

import msgspec

from kybern.admin.compose import naming
from kybern.admin.compose.building import push_images
from kybern.admin.compose.converting import COMPLETED, HEALTHY, ConvertedProject, Workload
from kybern.admin.compose.mounted import Mounted, claims_by_target
from kybern.admin.compose.ownership import Document, field_manager, foreign_content, is_applied, is_labelled
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.claims_at_stake import describe_claim
from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.resources import Resource
from kybern.api.types import decode
from kybern.api.wellknown import LABEL_HOSTNAME
from kybern.client.interface import PatchType, Propagation
from kybern.client.objects import ObjectsClient
from kybern.errors import UserError

_KINDS = ("Deployment", "StatefulSet", "DaemonSet", "Job", "Service", "NetworkPolicy", "ConfigMap", "Secret",
          "PersistentVolumeClaim")  # fmt: skip
_CLAIM = "PersistentVolumeClaim"
_POLICY = "NetworkPolicy"
_WORKLOADS = _KINDS[:4]
_IMMUTABLE_ERROR = re.compile("immutable|updates to statefulset spec")
_RESOURCE_BY_KIND: Mapping[str, Resource] = {
    r.kind: r for r in resources.BUILT_IN if r.kind in (*_KINDS, "Namespace") and r.group != "extensions"
}
_POLL_INTERVAL = 0.5
Reporter = Callable[[str], object]
# Kind and name; the namespace is the project's.
ObjectName = tuple[str, str]


@dataclass(frozen=True)
class ApplyOptions:
    """The user's options. `timeout` is the wait for one dependency, in seconds."""

    prune: bool = False
    force: bool = False
    timeout: float = 300.0


class Applier:
    """Applies a project when called with a client, and reports each step."""

    def __init__(self, converted: ConvertedProject, options: ApplyOptions, report: Reporter) -> None:
        self._converted = converted
        self._options = options
        self._report = report
        self._before: Mapping[ObjectName, Document] = {}

    async def __call__(self, client: ObjectsClient) -> None:
        """Apply it all.

        Raises:
            StatusError: the API refuses something, or cannot be reached.
            UserError: it is not safe to apply, or a service did not reach the state that others depend on.
        """
        converted = self._converted
        if converted.refused:
            services = ", ".join(converted.refused)
            raise UserError(f"nothing was changed: a restriction of {services} cannot be converted")
        self._before = await owned_objects(client, converted.project, converted.namespace)
        self._check_folders()
        require_mounts(converted)
        borrowed = await self._foreign_objects(client)
        # Only now: each new pod gets the last push, so a push is a change.
        digests = await push_images(client, converted.builds, self._report)
        # An earlier apply may have been interrupted while it replaced a workload.
        for name, document in self._before.items():
            if name[0] in _WORKLOADS and document["metadata"].get("deletionTimestamp"):
                await self._wait_deleted(client, name)
        desired = {_name(document) for document in converted.manifests()} | converted.external
        orphans = [name for name in self._before if name not in desired and name[0] != _CLAIM]
        outdated = [name for name in orphans if self._is_outdated(name)]
        orphans = [name for name in orphans if name not in outdated]
        # First, so that a service's old pods are gone before new ones use their volumes.
        first = [*outdated, *(name for name in orphans if self._options.prune and name[0] in _WORKLOADS)]
        await self._remove(client, [name for name in first if name[0] != _POLICY], self._report)
        for document in converted.shared:
            if _name(document) not in borrowed:
                await self._apply(client, document)
        # Only after the new policies: a pod that no policy selects is open.
        await self._remove(client, [name for name in first if name[0] == _POLICY], self._report)
        for workload in converted.workloads:
            for service, condition in workload.after.items():
                await self._wait_for_dependency(client, service, condition)
            await self._apply(client, with_image_digest(workload.document, digests))
        if self._options.prune:
            await _delete(client, [name for name in orphans if name not in first], converted.namespace, self._report)
        elif orphans:
            names = ", ".join(_format_name(name) for name in orphans)
            self._report(f"No longer in the file, and still there: {names}. --prune removes them.")

    def _is_outdated(self, name: ObjectName) -> bool:
        """Whether an object that is not wanted would run a present service twice, or keep its ports open."""
        services = {workload.document["metadata"]["name"] for workload in self._converted.workloads}
        spec = self._before[name].get("spec") or {}
        if name[0] == "Service":
            return spec.get("clusterIP") != "None" and (spec.get("selector") or {}).get(naming.SERVICE) in services
        if name[0] == _POLICY:
            return ((spec.get("podSelector") or {}).get("matchLabels") or {}).get(naming.SERVICE) in services
        return name[0] in _WORKLOADS and name[1] in services

    def _check_folders(self) -> None:
        """A service must not start without the data that it has in a node's folders, or in a claim in their place."""
        if self._options.force:
            return
        for workload in self._converted.workloads:
            service = workload.document["metadata"]["name"]
            for kind in _WORKLOADS:
                if workload.binds and (kind, service) in self._before:
                    _require_same_storage(service, self._before[kind, service], workload)

    async def _foreign_objects(self, client: ObjectsClient) -> set[ObjectName]:
        """The namespace and claims that exist and are not the project's. They are used, and stay their owner's.

        Raises:
            UserError: when any other object would be overwritten.
        """
        borrowed = set()
        for name in map(_name, self._converted.manifests()):
            existing = None if name in self._before else await _find(client, name, self._converted.namespace)
            if existing is None or is_applied(existing, self._converted.project):
                continue
            if name[0] in ("Namespace", _CLAIM):
                borrowed.add(name)
                self._report(f"{_format_name(name)} exists, and is used as it is")
            # Saved manifests that kubectl has applied are the project's.
            elif not is_labelled(existing, self._converted.project):
                raise UserError(
                    f"nothing was changed: {_format_name(name)} exists, "
                    f"and does not belong to {self._converted.project}",
                    "rename it in the file, declare it `external: true`, or delete it",
                )
        return borrowed

    async def _remove(self, client: ObjectsClient, names: Sequence[ObjectName], report: Reporter) -> None:
        """Delete objects, and wait until the pods of workloads are gone."""
        await _delete(client, names, self._converted.namespace, report, wait_for_pods=True)
        for name in (name for name in names if name[0] in _WORKLOADS):
            await self._wait_deleted(client, name)

    async def _apply(self, client: ObjectsClient, document: Mapping[str, Any]) -> None:
        name = _name(document)
        try:
            stored = await self._send(client, document)
        except StatusError as error:
            if name not in self._before or not _needs_replacing(name[0], error):
                raise
            # Immutable objects are recreated, as Compose recreates containers.
            await self._remove(client, [name], lambda _: None)
            stored = await self._send(client, document)
        if name[0] == "Namespace":
            return
        before = _content(self._before[name]) if name in self._before else None
        same = before == _content(msgspec.json.decode(stored))
        outcome = "created" if before is None else "unchanged" if same else "changed"
        self._report(f"{_format_name(name)} {outcome}")

    async def _send(self, client: ObjectsClient, document: Mapping[str, Any]) -> bytes:
        kind, name = _name(document)
        manager = field_manager(self._converted.project)
        namespace = document["metadata"].get("namespace", "")
        try:
            return await client.patch(
                _RESOURCE_BY_KIND[kind], name, document, namespace,
                type=PatchType.APPLY, manager=manager, force=self._options.force,
            )  # fmt: skip
        except StatusError as error:
            if error.reason == Reason.CONFLICT and not self._options.force:
                raise UserError(
                    f"{_format_name((kind, name))} was changed by others: {error.message}",
                    "--force-conflicts overwrites their changes",
                ) from error
            raise

    async def _wait_deleted(self, client: ObjectsClient, name: ObjectName) -> None:
        async def gone() -> str:
            return "" if await _find(client, name, self._converted.namespace) is None else "it is still being removed"

        await self._poll(gone, _format_name(name))

    async def _wait_for_dependency(self, client: ObjectsClient, service: str, condition: str) -> None:
        """Wait for a depends_on condition. Applying a service counts as starting it."""
        if condition not in (HEALTHY, COMPLETED):
            return
        workload = next(w for w in self._converted.workloads if w.document["metadata"]["name"] == service)

        async def unmet() -> str:
            return unmet_condition(await self._read(client, workload), condition)

        await self._poll(unmet, service)

    async def _read(self, client: ObjectsClient, workload: Workload) -> Mapping[str, Any]:
        kind, name = _name(workload.document)
        document: Mapping[str, Any] = msgspec.json.decode(
            await client.read(_RESOURCE_BY_KIND[kind], name, self._converted.namespace)
        )
        return document

    async def _poll(self, unmet: Callable[[], Any], subject: str) -> None:
        problem = ""
        try:
            async with asyncio.timeout(self._options.timeout):
                while problem := await unmet():  # noqa: ASYNC110 - the API is asked
                    await asyncio.sleep(_POLL_INTERVAL)
        except TimeoutError:
            raise UserError(
                f"{subject}: {problem} after {self._options.timeout:g} s; what waits for it was not started",
                f"see `kubectl describe pods --namespace={self._converted.namespace}`, then apply again",
            ) from None


def require_mounts(converted: ConvertedProject) -> None:
    """Go on only if every service gets the files and folders of the host that it mounts. Pure.

    Raises:
        UserError: naming the missing mounts, and the ways to provide them.
    """
    if not converted.missing:
        return
    lines = ["nothing was changed, because services would start without files that they mount:"]
    lines += [f"  {mount.service}: {mount.source}: {mount.reason}" for mount in converted.missing]
    if folders := {mount.claim: mount.source for mount in converted.missing if mount.claim}:
        lines.append("To copy a folder into a volume that takes its place, stop what writes to the folder, and run:")
        lines.append(f"  kubectl create namespace {converted.namespace}    # unless it exists")
        lines += [
            "  " + shlex.join(["kybern", "volume", "import", claim, source, "-n", converted.namespace])
            for claim, source in folders.items()
        ]
    lines.append("If a node has the files, add --host-folders-on NODE.")
    lines.append("If the service can do without them, add --skip-mount PATH. What it writes there is then not kept.")
    raise UserError("\n".join(lines))


def _require_same_storage(service: str, old: Document, new: Workload) -> None:
    if (node := _node_of_folders(old)) and node != _node_of_folders(new.document):
        raise UserError(
            f"nothing was changed: {service} has its host folders on {node}",
            f"add --host-folders-on {node}; --force-conflicts lets it leave them",
        )
    before, after = claims_by_target(old), claims_by_target(new.document)
    for target in new.binds:
        if target not in before or before[target] == after.get(target, ""):
            continue
        if before[target]:
            problem = f"{service} keeps {target} in the volume {before[target]}, and would start without that volume"
        else:
            problem = f"the files that {service} has at {target} would be replaced by the volume {after[target]}"
        hint = "apply with the same folders and options as before; --force-conflicts makes the change"
        raise UserError(f"nothing was changed: {problem}", hint)


def _content(document: Document) -> Document:
    """An object without what its controller writes while images are pushed and dependencies start."""
    metadata = {k: v for k, v in document["metadata"].items() if k not in ("resourceVersion", "managedFields")}
    return {**document, "metadata": metadata, "status": None}


def with_image_digest(workload: Document, digests: Mapping[str, str]) -> Document:
    """The workload with the digest of its image, if that was built, so that a changed image replaces its pods."""
    template = workload["spec"]["template"]
    digest = digests.get(template["spec"]["containers"][0]["image"])
    if digest is None:
        return workload
    annotations = {**template["metadata"].get("annotations", {}), naming.IMAGE: digest}
    template = {**template, "metadata": {**template["metadata"], "annotations": annotations}}
    return {**workload, "spec": {**workload["spec"], "template": template}}


def unmet_condition(document: Mapping[str, Any], condition: str) -> str:
    """Why a workload does not meet its condition yet; empty if it does.

    Raises:
        UserError: when it never will be.
    """
    status, spec, name = document.get("status") or {}, document.get("spec") or {}, document["metadata"]["name"]
    if document["kind"] == "Job":
        states = {c["type"]: c for c in status.get("conditions") or () if c["status"] == "True"}
        if "Failed" in states:
            raise UserError(f"{name} failed, and others need it to complete: {states['Failed'].get('message', '')}")
        if condition == COMPLETED:
            return "" if "Complete" in states else "it has not completed"
        return "" if status.get("ready") or "Complete" in states else "it is not healthy"
    if status.get("observedGeneration", 0) < document["metadata"].get("generation", 0):
        return "it is not known to the cluster's controllers yet"
    replicas = status.get("desiredNumberScheduled", 1) if document["kind"] == "DaemonSet" else spec.get("replicas", 1)
    ready = status.get("numberReady", status.get("readyReplicas", 0))
    return "" if ready >= min(replicas, 1) else "it is not healthy"


def _needs_replacing(kind: str, error: StatusError) -> bool:
    """Whether only the old version stands in the way. For an invalid new one, the old one must not be deleted."""
    if kind not in _WORKLOADS or error.reason != Reason.INVALID or not error.causes:
        return False
    # The defaults of a rolling update stay when the strategy becomes Recreate.
    return all(_IMMUTABLE_ERROR.search(c.message) or c.field == "spec.strategy.rollingUpdate" for c in error.causes)


def _node_of_folders(workload: Document) -> str:
    """The node whose folders a workload mounts; empty if it mounts none."""
    pod = workload["spec"]["template"]["spec"]
    mounts = any("hostPath" in volume for volume in pod.get("volumes") or ())
    return str((pod.get("nodeSelector") or {}).get(LABEL_HOSTNAME, "")) if mounts else ""


async def _find(client: ObjectsClient, name: ObjectName, namespace: str) -> Document | None:
    try:
        stored = await client.read(_RESOURCE_BY_KIND[name[0]], name[1], "" if name[0] == "Namespace" else namespace)
    except StatusError as error:
        if error.reason != Reason.NOT_FOUND:
            raise
        return None
    document: Document = msgspec.json.decode(stored)
    return document


async def owned_objects(client: ObjectsClient, project: str, namespace: str) -> dict[ObjectName, Document]:
    """The objects that were applied for a project in a namespace.

    Raises:
        StatusError: the API refuses, or cannot be reached.
    """
    objects: dict[ObjectName, Document] = {}
    for kind in _KINDS:
        page = await client.list(_RESOURCE_BY_KIND[kind], namespace, labels=f"{naming.PROJECT}={project}")
        for document in map(msgspec.json.decode, page.items):
            if is_applied(document, project) and not document["metadata"].get("ownerReferences"):
                objects[kind, document["metadata"]["name"]] = document
    return objects


async def read_mounted(client: ObjectsClient, project: str, namespace: str) -> Mounted:
    """The storage that a project has in the cluster.

    Raises:
        StatusError: the API refuses, or cannot be reached.
    """
    listed = await client.list(_RESOURCE_BY_KIND[_CLAIM], namespace)
    claims = (decode(item, StorageObject) for item in listed.items)
    owned = await owned_objects(client, project, namespace)
    return Mounted(
        frozenset(claim.name for claim in claims if claim.metadata.labels.get(naming.PROJECT, project) == project),
        {name: claims_by_target(document) for (kind, name), document in owned.items() if kind in _WORKLOADS},
    )


async def delete_project(
    client: ObjectsClient,
    project: str,
    namespace: str,
    *,
    volumes: bool,
    report: Reporter,
    external: Collection[ObjectName] = (),
) -> None:
    """Remove a project but for what is `external`; its claims only with `volumes`, its namespace only if that is all.

    Raises:
        StatusError: the API refuses, or cannot be reached.
    """
    everything = await owned_objects(client, project, namespace)
    deletable = [name for name in everything if name not in external]
    kept_claims = [] if volumes else [name for name in deletable if name[0] == _CLAIM]
    for name in deletable:
        if volumes and name[0] == _CLAIM:
            claim = msgspec.convert(everything[name], StorageObject)
            report(f"Deleting the volume {describe_claim(claim, datetime.now(UTC))}.")
    await _delete(client, [name for name in deletable if name not in kept_claims], namespace, report)
    if kept_claims:
        report(
            f"Kept, with their data: {', '.join(_format_name(name) for name in kept_claims)}. --volumes removes them."
        )
        return
    namespace_object = await _find(client, ("Namespace", namespace), "")
    if namespace_object is None or not is_applied(namespace_object, project):
        if not deletable:
            report(f"There is nothing of {project} in the namespace {namespace}.")
        return
    declared = next((f"it holds {_format_name(name)}" for name in everything if name in external), "")
    if reason := declared or await foreign_content(client, project, namespace):
        report(f"Kept: namespace/{namespace}, because {reason}.")
    else:
        await _delete(client, [("Namespace", namespace)], "", report)


async def _delete(
    client: ObjectsClient, names: Sequence[ObjectName], namespace: str, report: Reporter, *, wait_for_pods: bool = False
) -> None:
    for kind, name in names:
        propagation = Propagation.FOREGROUND if wait_for_pods and kind in _WORKLOADS else Propagation.BACKGROUND
        try:
            await client.delete(_RESOURCE_BY_KIND[kind], name, namespace, propagation=propagation)
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
        report(f"{_format_name((kind, name))} removed")


def _name(document: Mapping[str, Any]) -> ObjectName:
    return document["kind"], document["metadata"]["name"]


def _format_name(name: ObjectName) -> str:
    return f"{name[0].lower()}/{name[1]}"
