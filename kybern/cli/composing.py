"""Applies a converted Compose project in dependency order, changing only what differs."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import msgspec

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.resources import Resource
from kybern.cli.errors import CliError
from kybern.client.interface import PatchType, revision_of
from kybern.client.objects import ObjectsClient
from kybern.compose import naming
from kybern.compose.converting import COMPLETED, HEALTHY, Converted, Workload

_KINDS = ("Deployment", "StatefulSet", "DaemonSet", "Job", "Service", "NetworkPolicy", "ConfigMap", "Secret",
          "PersistentVolumeClaim")  # fmt: skip
_CLAIM = "PersistentVolumeClaim"
_OF_KIND: Mapping[str, Resource] = {
    r.kind: r for r in resources.BUILT_IN if r.kind in (*_KINDS, "Namespace") and r.group != "extensions"
}
_INTERVAL = 0.5
Say = Callable[[str], object]
# Kind and name; the namespace is the project's.
Name = tuple[str, str]


@dataclass(frozen=True)
class Choices:
    """The user's options. `patience` is the wait for one dependency, in seconds."""

    prune: bool = False
    force: bool = False
    patience: float = 300.0


class Applying:
    """Applies a project when called with a client, and reports each step."""

    def __init__(self, converted: Converted, choices: Choices, say: Say) -> None:
        self._converted = converted
        self._choices = choices
        self._say = say
        self._before: Mapping[Name, int] = {}

    async def __call__(self, client: ObjectsClient) -> None:
        """Apply it all.

        Raises:
            StatusError: the API refuses something, or cannot be reached.
            CliError: a service did not reach the state that others depend on.
        """
        converted = self._converted
        self._before = await owned(client, converted.project, converted.namespace)
        for document in converted.shared:
            await self._apply(client, document)
        for workload in converted.workloads:
            for service, condition in workload.after.items():
                await self._await(client, service, condition)
            await self._apply(client, workload.document)
        left = [name for name in self._before if name not in self._wanted() and name[0] != _CLAIM]
        if left and self._choices.prune:
            await _delete(client, left, converted.namespace, self._say)
        elif left:
            names = ", ".join(_said(name) for name in left)
            self._say(f"No longer in the file, and still there: {names}. --prune removes them.")

    def _wanted(self) -> set[Name]:
        return {_name(document) for document in self._converted.manifests()}

    async def _apply(self, client: ObjectsClient, document: Mapping[str, Any]) -> None:
        name = _name(document)
        try:
            stored = await self._send(client, document)
        except StatusError as error:
            if name[0] not in ("Job", "StatefulSet") or error.reason != Reason.INVALID or name not in self._before:
                raise
            # Immutable objects are recreated, as Compose recreates containers.
            await _delete(client, [name], self._converted.namespace, lambda _: None)
            await self._gone(client, name)
            stored = await self._send(client, document)
        before = self._before.get(name)
        if name[0] == "Namespace":
            return
        done = "created" if before is None else "unchanged" if before == revision_of(stored) else "changed"
        self._say(f"{_said(name)} {done}")

    async def _send(self, client: ObjectsClient, document: Mapping[str, Any]) -> bytes:
        kind, name = _name(document)
        # A manager for each project: one cannot take another's objects by accident.
        manager = f"kybern-compose-{self._converted.project}"
        namespace = document["metadata"].get("namespace", "")
        try:
            return await client.patch(
                _OF_KIND[kind], name, document, namespace,
                type=PatchType.APPLY, manager=manager, force=self._choices.force,
            )  # fmt: skip
        except StatusError as error:
            if error.reason == Reason.CONFLICT and not self._choices.force:
                raise CliError(
                    f"{_said((kind, name))} was changed by others: {error.message}",
                    "--force-conflicts overwrites their changes",
                ) from error
            raise

    async def _gone(self, client: ObjectsClient, name: Name) -> None:
        async def gone() -> str:
            try:
                await client.read(_OF_KIND[name[0]], name[1], self._converted.namespace)
            except StatusError as error:
                if error.reason == Reason.NOT_FOUND:
                    return ""
                raise
            return "it is still being removed"

        await self._until(gone, _said(name))

    async def _await(self, client: ObjectsClient, service: str, condition: str) -> None:
        """Wait for a depends_on condition. Applying a service counts as starting it."""
        if condition not in (HEALTHY, COMPLETED):
            return
        workload = next(w for w in self._converted.workloads if w.document["metadata"]["name"] == service)

        async def lacks() -> str:
            return lacking(await self._read(client, workload), condition)

        await self._until(lacks, service)

    async def _read(self, client: ObjectsClient, workload: Workload) -> Mapping[str, Any]:
        kind, name = _name(workload.document)
        found: Mapping[str, Any] = msgspec.json.decode(
            await client.read(_OF_KIND[kind], name, self._converted.namespace)
        )
        return found

    async def _until(self, lacks: Callable[[], Any], what: str) -> None:
        problem = ""
        try:
            async with asyncio.timeout(self._choices.patience):
                while problem := await lacks():  # noqa: ASYNC110 - the API is asked
                    await asyncio.sleep(_INTERVAL)
        except TimeoutError:
            raise CliError(
                f"{what}: {problem} after {self._choices.patience:g} s; what waits for it was not started",
                f"see `kubectl describe pods --namespace={self._converted.namespace}`, then apply again",
            ) from None


def lacking(document: Mapping[str, Any], condition: str) -> str:
    """Why a workload does not meet its condition yet; empty if it does.

    Raises:
        CliError: when it never will be.
    """
    status, spec, name = document.get("status") or {}, document.get("spec") or {}, document["metadata"]["name"]
    if document["kind"] == "Job":
        states = {c["type"]: c for c in status.get("conditions") or () if c["status"] == "True"}
        if "Failed" in states:
            raise CliError(f"{name} failed, and others need it to complete: {states['Failed'].get('message', '')}")
        if condition == COMPLETED:
            return "" if "Complete" in states else "it has not completed"
        return "" if status.get("ready") or "Complete" in states else "it is not healthy"
    if status.get("observedGeneration", 0) < document["metadata"].get("generation", 0):
        return "it is not known to the cluster's controllers yet"
    wanted = status.get("desiredNumberScheduled", 1) if document["kind"] == "DaemonSet" else spec.get("replicas", 1)
    ready = status.get("numberReady", status.get("readyReplicas", 0))
    return "" if ready >= min(wanted, 1) else "it is not healthy"


async def owned(client: ObjectsClient, project: str, namespace: str) -> dict[Name, int]:
    """A project's objects in a namespace, with their revisions.

    Raises:
        StatusError: the API refuses, or cannot be reached.
    """
    found: dict[Name, int] = {}
    for kind in _KINDS:
        listed = await client.list(_OF_KIND[kind], namespace, labels=f"{naming.PROJECT}={project}")
        for item in listed.items:
            metadata = msgspec.json.decode(item)["metadata"]
            # Endpoints and pods inherit the labels, but they have owners; applied objects do not.
            if not metadata.get("ownerReferences"):
                found[kind, metadata["name"]] = int(metadata["resourceVersion"])
    return found


async def removed(client: ObjectsClient, project: str, namespace: str, *, volumes: bool, say: Say) -> None:
    """Remove a project; its claims only with `volumes`.

    Raises:
        StatusError: the API refuses, or cannot be reached.
    """
    there = list(await owned(client, project, namespace))
    kept = [] if volumes else [name for name in there if name[0] == _CLAIM]
    await _delete(client, [name for name in there if name not in kept], namespace, say)
    if kept:
        say(f"Kept, with their data: {', '.join(_said(name) for name in kept)}. --volumes removes them.")
        return
    try:
        found = msgspec.json.decode(await client.read(_OF_KIND["Namespace"], namespace))
    except StatusError as error:
        if error.reason != Reason.NOT_FOUND:
            raise
        found = None
    if found is not None and (found["metadata"].get("labels") or {}).get(naming.PROJECT) == project:
        await _delete(client, [("Namespace", namespace)], "", say)
    elif not there:
        say(f"There is nothing of {project} in the namespace {namespace}.")


async def _delete(client: ObjectsClient, names: Sequence[Name], namespace: str, say: Say) -> None:
    for kind, name in names:
        try:
            await client.delete(_OF_KIND[kind], name, namespace)
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
        say(f"{_said((kind, name))} removed")


def _name(document: Mapping[str, Any]) -> Name:
    return document["kind"], document["metadata"]["name"]


def _said(name: Name) -> str:
    return f"{name[0].lower()}/{name[1]}"
