"""Reads and writes the objects of one project."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, TypeVar

import msgspec

from cli.compose import naming
from cli.compose.ownership import Document, field_manager, is_applied, role_of
from cli.shared.waiting import Watched, until
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.records.compose import deploys
from kybern.api.resources import Resource
from kybern.client.interface import PatchType, Propagation
from kybern.client.objects import ObjectsClient, path

T = TypeVar("T")

CLAIM = "PersistentVolumeClaim"
POLICY = "NetworkPolicy"
WORKLOADS = ("Deployment", "StatefulSet", "DaemonSet", "Job")
CRON_JOB = "CronJob"
KINDS = (CRON_JOB, *WORKLOADS, "Ingress", "Service", POLICY, "ConfigMap", "Secret", CLAIM)
RESOURCES: Mapping[str, Resource] = {r.kind: r for r in resources.BUILT_IN if r.group != "extensions"}
# The fields by which a pod names an object, each with the object's kind and the key of its name.
_REFERENCES = {
    "configMap": ("ConfigMap", "name"),
    "configMapKeyRef": ("ConfigMap", "name"),
    "secret": ("Secret", "secretName"),
    "secretKeyRef": ("Secret", "name"),
    "nodePublishSecretRef": ("Secret", "name"),
    "persistentVolumeClaim": (CLAIM, "claimName"),
}

# An object's kind and name. Its namespace is the project's.
ObjectName = tuple[str, str]


@dataclass(frozen=True)
class ProjectClient:
    """An API client for the objects of one project in one namespace. Methods raise StatusError."""

    api: ObjectsClient
    project: str
    namespace: str

    def watching(self, name: ObjectName) -> Watched:
        """Return the watch with which to wait for a change of one object."""
        return Watched(self.api, RESOURCES[name[0]], self.namespace, name[1])

    def watching_all(self, kind: str) -> Watched:
        """Return the watch with which to wait for a change of the project's objects of a kind."""
        return Watched(self.api, RESOURCES[kind], self.namespace, labels=f"{naming.PROJECT}={self.project}")

    async def find(self, name: ObjectName) -> Document | None:
        """Return an object of the namespace, whether or not it is the project's, or None if it does not exist."""
        return await self.api.find(RESOURCES[name[0]], name[1], self.namespace)

    async def until(
        self, name: ObjectName, look: Callable[[Document | None], T | None], timeout: float = math.inf
    ) -> T | None:
        """Show `look` an object, or None for an absent one, until its result is true. Return None on a timeout."""
        watched = self.watching(name)

        async def look_once() -> T | None:
            return look(await watched.find(name[1]))

        return await until(look_once, watched, timeout=timeout)

    async def all(self, kind: str, labels: str = "") -> list[Document]:
        """List the namespace's objects of a kind, also those that are not the project's."""
        return list(await self.api.documents(RESOURCES[kind], self.namespace, labels=labels))

    async def labelled(self, *kinds: str) -> list[Document]:
        """List the objects of these kinds with the project's label. A client without a project lists those of any."""
        lists = await asyncio.gather(*map(self._labelled, kinds))
        return [document for documents in lists for document in documents]

    async def _labelled(self, kind: str) -> list[Document]:
        labels = f"{naming.PROJECT}={self.project}" if self.project else naming.PROJECT
        # Leave out the Jobs of scheduled tasks. They have the project's label and a container that is named after the
        # service, so they would pass for the service's workload.
        labels += f",!{naming.ONE_OFF}" if kind == "Job" else ""
        try:
            return await self.all(kind, labels)
        except StatusError as error:
            # A role for projects without HTTPS or scheduled tasks need not cover their objects.
            if kind not in ("Ingress", CRON_JOB) or error.reason != Reason.FORBIDDEN:
                raise
            return []

    async def owned(self) -> dict[ObjectName, Document]:
        """Return the objects that were applied for the project, except for the journal, which only `Lock` writes."""
        return {
            name_of(document): document
            for document in await self.labelled(*KINDS)
            if is_applied(document, self.project)
            and not document["metadata"].get("ownerReferences")
            and role_of(document) != deploys.ROLE
        }

    async def apply(self, document: Document, *, force: bool, dry_run: bool = False, manager: str = "") -> Document:
        """Apply an object as the project's field manager or as another `manager`, and return the result."""
        kind, name = name_of(document)
        query = {"fieldManager": manager or field_manager(self.project), "force": str(force).lower()}
        query |= {"dryRun": "All"} if dry_run else {}
        where = path(RESOURCES[kind], self.namespace, name)
        stored = await self.api.ask("PATCH", where, query, msgspec.json.encode(document), PatchType.APPLY.value)
        return msgspec.json.decode(stored, type=dict[str, Any])

    async def delete(self, name: ObjectName, propagation: Propagation = Propagation.BACKGROUND) -> None:
        """Begin to delete an object, if it exists."""
        try:
            await self.api.delete(RESOURCES[name[0]], name[1], self.namespace, propagation=propagation)
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise


def name_of(document: Document) -> ObjectName:
    """Return an object's kind and name."""
    return document["kind"], document["metadata"]["name"]


def format_name(name: ObjectName) -> str:
    """Return a name as kubectl prints it, such as `deployment/web`."""
    return f"{name[0].lower()}/{name[1]}"


def containers_of(workload: Document) -> list[dict[str, Any]]:
    """Return the init containers and the containers of a workload's pod template."""
    pod = workload["spec"]["template"]["spec"]
    return [*pod.get("initContainers", ()), *pod["containers"]]


def references(value: object) -> Iterator[ObjectName]:
    """Yield the ConfigMaps, Secrets and claims that the pods or pod templates in a JSON value name."""
    if isinstance(value, list):
        for item in value:
            yield from references(item)
    elif isinstance(value, dict):
        for key, item in value.items():
            if key in _REFERENCES and isinstance(item, dict):
                kind, field = _REFERENCES[key]
                yield kind, item.get(field, "")
            elif key != "metadata":
                yield from references(item)


def with_references(value: Any, new_names: Mapping[ObjectName, str]) -> Any:
    """Return a copy of a JSON value whose pods or pod templates use these objects under other names. Pure."""
    if isinstance(value, list):
        return [with_references(item, new_names) for item in value]
    if not isinstance(value, dict):
        return value
    result = {key: item if key == "metadata" else with_references(item, new_names) for key, item in value.items()}
    for key, (kind, field) in _REFERENCES.items():
        if isinstance(source := result.get(key), dict) and (name := (kind, source.get(field, ""))) in new_names:
            source[field] = new_names[name]
    return result


def service_of(document: Document) -> str | None:
    """Return the Compose service to which a workload, Service, CronJob or NetworkPolicy belongs.

    Return None for other kinds, and for a headless Service.
    """
    spec, labels = document.get("spec") or {}, {}
    if document["kind"] in WORKLOADS:
        return str(document["metadata"]["name"])
    if document["kind"] == "Service" and spec.get("clusterIP") != "None":
        labels = spec.get("selector", {})
    elif document["kind"] == CRON_JOB:
        labels = document["metadata"].get("labels", {})
    elif document["kind"] == POLICY:
        labels = spec.get("podSelector", {}).get("matchLabels", {})
    return labels.get(naming.SERVICE) or labels.get(naming.ONE_OFF)


def services_of(workload: Document) -> set[str]:
    """Return the DNS labels of the services that a workload runs."""
    return {container["name"] for container in containers_of(workload)}


def images_of(workloads: Iterable[Document]) -> dict[str, str]:
    """Return by service the image that its workload names. Pure."""
    return {each["name"]: each["image"] for workload in workloads for each in containers_of(workload)}


def selected_by(document: Document) -> str | None:
    """Return the Compose service whose pods a Service selects, or None for other kinds."""
    return document["spec"].get("selector", {}).get(naming.SERVICE) if document["kind"] == "Service" else None


def replicas_of(workload: Document) -> int | None:
    """Return the number of pods that a workload asks for, or None if its kind has no such number."""
    replicas: int | None = workload["spec"].get("replicas")
    return replicas
