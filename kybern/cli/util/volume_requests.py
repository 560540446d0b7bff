"""The client's side of backups, restores and moves: writes a request on a claim and follows it to its end."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from kybern.api import resources, wellknown
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers import volume_backups
from kybern.api.helpers.volume_backups import REQUEST, Backup, Request, Result
from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.types import Node, decode
from kybern.client.objects import ObjectsClient, path
from kybern.errors import UserError

_POLL_INTERVAL = 0.5
# Several nodes may be asked in turn.
_LIST_TIMEOUT = 200.0
# Seconds for which the API may be away, or a request unanswered, before the user is told.
_API_TIMEOUT, _QUEUED_NOTICE = 120.0, 5.0
_NODE_OF = PERSISTENT_VOLUMES.definition.fields["spec.nodeName"]


class VolumeRequests:
    """The claims of one namespace. Methods raise UserError, and StatusError when the API refuses."""

    def __init__(self, api: ObjectsClient, namespace: str, tell: Callable[[str], None]) -> None:
        self._api = api
        self.namespace = namespace
        self._tell = tell

    async def backups(self) -> list[Backup]:
        """The namespace's backups, oldest first."""
        try:
            listed = await self._api.get(volume_backups.LIST_PATH, {"namespace": self.namespace}, _LIST_TIMEOUT)
        except StatusError as error:
            if error.code == 404:
                raise UserError("this master does not back volumes up", "upgrade the cluster") from error
            raise
        return msgspec.convert(listed, list[Backup])

    async def claims(self) -> list[StorageObject]:
        """All claims."""
        listing = await self._api.list(PERSISTENT_VOLUME_CLAIMS, self.namespace)
        return [decode(item, StorageObject) for item in listing.items]

    async def find(self, name: str) -> StorageObject | None:
        """A claim, if it exists."""
        try:
            return decode(await self._api.read(PERSISTENT_VOLUME_CLAIMS, name, self.namespace), StorageObject)
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
            return None

    async def claim(self, name: str) -> StorageObject:
        """A claim that must exist."""
        if (claim := await self.find(name)) is None:
            hint = f"`kubectl get pvc -n {self.namespace}` lists the claims"
            raise UserError(f"there is no claim {name} in namespace {self.namespace}", hint)
        return claim

    async def create(self, name: str, backup: Backup) -> None:
        """Create a claim like the one that a backup was made of."""
        spec: dict[str, Any] = {
            "accessModes": backup.access_modes or ["ReadWriteOnce"],
            "resources": {"requests": {"storage": backup.storage or str(max(backup.size, 1))}},
        } | ({"storageClassName": backup.storage_class} if backup.storage_class else {})
        document = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec}
        await self._api.ask("POST", path(PERSISTENT_VOLUME_CLAIMS, self.namespace), {}, msgspec.json.encode(document))
        self._tell(f"{name}: created the claim")

    async def check_node(self, name: str) -> None:
        """Refuse a node that cannot take a volume. The cluster checks again, also for users who may not read nodes."""
        try:
            if not decode(await self._api.read(resources.NODES, name), Node).ready:
                raise UserError(f"--to: node {name} is not ready")
        except StatusError as error:
            if error.reason == Reason.NOT_FOUND:
                raise UserError(f"--to: there is no node {name}") from error
            if error.reason != Reason.FORBIDDEN:
                raise

    async def fence(self, name: str, claims: Sequence[str]) -> None:
        """Mark the lost node of these claims out of service, with the user's own rights."""
        for claim in claims:
            volume = (await self.claim(claim)).spec.get("volumeName")
            document = msgspec.json.decode(await self._api.read(PERSISTENT_VOLUMES, volume)) if volume else None
            if document is None or _NODE_OF(document) != name:
                raise UserError(f"--fence: the volume of claim {claim} is not on node {name}")
        while True:
            try:
                await self._mark_out_of_service(name)
            except StatusError as error:
                # The node controller writes to a node that it has just found lost.
                if error.reason != Reason.CONFLICT:
                    raise
                await asyncio.sleep(_POLL_INTERVAL)
            else:
                return

    async def _mark_out_of_service(self, name: str) -> None:
        try:
            document = msgspec.json.decode(await self._api.read(resources.NODES, name))
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
            return
        if msgspec.convert(document, Node).ready:
            raise UserError(f"--fence: node {name} is ready", "`kybern volume move` takes a volume off a working node")
        taints = document["spec"].get("taints") or []
        if all(taint.get("key") != wellknown.TAINT_OUT_OF_SERVICE for taint in taints):
            taint = {"key": wellknown.TAINT_OUT_OF_SERVICE, "value": "nodeshutdown", "effect": "NoExecute"}
            meta = {"resourceVersion": document["metadata"]["resourceVersion"]}
            await self._api.patch(resources.NODES, name, {"metadata": meta, "spec": {"taints": [*taints, taint]}})
            self._tell(
                f"node {name} is out of service. If it comes back: "
                f"kubectl taint node {name} {wellknown.TAINT_OUT_OF_SERVICE}-"
            )

    async def run(self, name: str, **fields: Any) -> Result:
        """Make a request and wait for its result. Cancelling this cancels the request."""
        request = await self._submit(name, fields)
        try:
            return await self._follow(name, request)
        except asyncio.CancelledError:
            with contextlib.suppress(StatusError):
                claim = await self.find(name)
                if claim is not None and volume_backups.request_of(claim.metadata.annotations) == request:
                    await self._annotate(claim, None)
                    self._tell(f"{name}: cancelled")
            raise

    async def _submit(self, name: str, fields: dict[str, Any]) -> Request:
        while True:
            claim = await self.claim(name)
            if (other := volume_backups.request_of(claim.metadata.annotations)) is not None:
                hint = f"wait for it, or cancel it: kubectl annotate pvc {name} -n {self.namespace} {REQUEST}-"
                raise UserError(f"a {other.action} of claim {name} is in progress", hint)
            request = Request(id=secrets.token_hex(8), claim_uid=claim.uid, **fields)
            try:
                await self._annotate(claim, volume_backups.encode(request))
            except StatusError as error:
                if error.reason != Reason.CONFLICT:
                    raise
                await asyncio.sleep(_POLL_INTERVAL)
            else:
                return request

    async def _annotate(self, claim: StorageObject, value: str | None) -> None:
        meta = {"uid": claim.uid, "resourceVersion": claim.metadata.resource_version, "annotations": {REQUEST: value}}
        await self._api.patch(PERSISTENT_VOLUME_CLAIMS, claim.name, {"metadata": meta}, self.namespace)

    async def _follow(self, name: str, request: Request) -> Result:
        now = asyncio.get_running_loop().time
        began = answered = now()
        told = ""
        while True:
            await asyncio.sleep(_POLL_INTERVAL)
            try:
                annotations = (await self.claim(name)).metadata.annotations
            except StatusError as error:
                if error.code < 500 and error.code != 429:
                    raise
                if now() - answered > _API_TIMEOUT:
                    hint = f"the {request.action} goes on; `kubectl describe pvc {name}` shows how it ends"
                    raise UserError(error.message, hint) from error
                continue
            answered, result = now(), volume_backups.result_of(annotations)
            if result is not None and result.id != request.id:
                result = None
            if result is not None and result.phase != "Running":
                return result
            if volume_backups.request_of(annotations) != request:
                return Result(request.id, "Failed", "it was cancelled")
            queued = "waiting for its turn in the namespace" if now() - began > _QUEUED_NOTICE else ""
            if (message := result.message if result is not None else queued) != told:
                self._tell(f"{name}: {(told := message)}")
