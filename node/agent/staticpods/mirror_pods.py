"""Shows the pods of this node's files in the API: one mirror pod each, which follows them and moves nothing.

A deleted mirror is recreated. A mirror whose file has changed or is gone is deleted.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from typing import Any

from typing_extensions import override

from kybern import reasons
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.types import Pod
from kybern.api.types.pods import MIRROR
from kybern.backoff import Backoff
from kybern.client.informer import Informer
from kybern.client.interface import Client, WriteOptions
from kybern.formatting import sentence
from kybern.key import Key
from kybern.problems import problems
from node.agent.status.manager import StatusManager
from node.findings import see_log, warning

log = logging.getLogger(__name__)

_OPTIONS = WriteOptions(field_manager="kybern-node")
_INTERVAL = 60.0
_STARTUP_INTERVAL = 1.0


def is_mirror(pod: Pod | None) -> bool:
    """Whether the object is the mirror of a static pod."""
    return pod is not None and MIRROR in pod.metadata.annotations


def mirror_of(document: Mapping[str, Any], node: str, node_uid: str) -> dict[str, Any]:
    """The mirror of a static pod. Pure."""
    metadata = {key: value for key, value in document["metadata"].items() if key != "uid"}
    metadata["annotations"] = {**metadata["annotations"], MIRROR: document["metadata"]["uid"]}
    owner = {"apiVersion": "v1", "kind": "Node", "name": node, "uid": node_uid, "controller": True}
    # It runs whatever is wrong with the node.
    tolerations = [*(document["spec"].get("tolerations") or ()), {"operator": "Exists", "effect": "NoExecute"}]
    spec = {**document["spec"], "tolerations": tolerations}
    return {**document, "metadata": {**metadata, "ownerReferences": [owner]}, "spec": spec}


class MirrorPodManager(StatusManager):
    """In place of a `StatusManager` for pods from files. `documents` gives them by uid, None while they are unread."""

    def __init__(
        self,
        client: Client,
        statuses: StatusManager,
        pods: Informer[Pod],
        documents: Callable[[], Mapping[str, dict[str, Any]] | None],
        node: Callable[[], tuple[str, str]],
    ) -> None:
        """`node`: name and uid of the Node, which owns the mirrors; the uid is empty while it is not known."""
        super().__init__(client)
        self._api = client
        self._statuses = statuses
        self._pods = pods
        self._documents = documents
        self._node = node
        self._last_status: dict[str, dict[str, Any]] = {}
        self._changed = asyncio.Event()
        pods.on_change(lambda old, new: self._changed.set() if is_mirror(new or old) else None)

    @override
    def set(self, pod: Pod, status: dict[str, Any], *, passing: bool = False) -> None:
        self._last_status[pod.uid] = status
        self._changed.set()

    @override
    def finish(self, pod: Pod) -> None:
        self._last_status.pop(pod.uid, None)
        self._changed.set()

    async def run(self) -> None:
        """Keep the mirrors until cancelled."""
        backoff = Backoff(base=1.0, cap=_INTERVAL)
        while True:
            self._changed.clear()
            wait = _INTERVAL
            try:
                if not await self._sync():
                    wait = _STARTUP_INTERVAL
                backoff.reset()
                problems().resolve(reasons.MIRROR_POD_REFUSED)
            except StatusError as error:
                wait = backoff.next()
                log.info("the API does not show the pods of this node's files: %s; trying again in %.0f s", error, wait)
                if not error.transient:
                    cause = f"A static pod runs on the node, but the API refuses to show it: {sentence(str(error))}."
                    problems().report(
                        warning(
                            reasons.MIRROR_POD_REFUSED, cause, see_log("create what is missing, or change its file")
                        ),
                        after=20,
                    )
                await asyncio.sleep(wait)
                continue
            try:
                async with asyncio.timeout(wait):
                    await self._changed.wait()
            except TimeoutError:
                pass

    async def _sync(self) -> bool:
        """False while the files, the pods or the Node are not known yet."""
        documents, (name, uid) = self._documents(), self._node()
        if documents is None or not self._pods.has_synced or not uid:
            return False
        present = {pod.key: pod for pod in self._pods.all() if is_mirror(pod)}
        refusals: list[StatusError] = []
        for static_uid, document in documents.items():
            metadata = document["metadata"]
            mirror = present.pop(Key(metadata["namespace"], metadata["name"]), None)
            if mirror is None:
                try:
                    await self._create(mirror_of(document, name, uid))
                except StatusError as error:
                    # One pod whose mirror is refused, for a missing namespace say, must not hide the others.
                    refusals.append(error)
            elif mirror.metadata.annotations[MIRROR] != static_uid or mirror.deleting:
                # The informer tells when it is gone, and then a new one is made.
                await self._remove(mirror)
            elif static_uid in self._last_status:
                self._statuses.set(mirror, self._last_status[static_uid])
        for stale in present.values():
            if stale.metadata.annotations[MIRROR] not in self._last_status:
                await self._remove(stale)
        if refusals:
            raise refusals[0]
        return True

    async def _create(self, document: dict[str, Any]) -> None:
        try:
            await self._api.create(resources.PODS, document, document["metadata"]["namespace"], options=_OPTIONS)
        except StatusError as error:
            if error.reason != Reason.ALREADY_EXISTS:
                raise

    async def _remove(self, pod: Pod) -> None:
        self._statuses.forget(pod.uid)
        if pod.deleting and pod.metadata.finalizers and not pod.metadata.deletion_grace_period_seconds:
            # Only a finalizer holds the pod. Any user can create such pods, and each would cost a request per sync.
            return
        try:
            await self._api.delete(
                resources.PODS, pod.name, pod.namespace, uid=pod.uid, grace_seconds=0, options=_OPTIONS
            )
        except StatusError as error:
            if error.reason not in (Reason.NOT_FOUND, Reason.CONFLICT):
                raise
