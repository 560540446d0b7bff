"""Writes pods' PodScheduled condition and nominated node.

Updates are coalesced: if a pod's state changes faster than it can be written, only the latest is written.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Any

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.helpers import conditions
from kybern.api.types import Condition, Pod
from kybern.client.fenced import FencedClient
from kybern.clock import Clock
from kybern.document import Document
from kybern.key import Key

log = logging.getLogger(__name__)

# Writes in flight.
MAX_WRITERS = 16

Find = Callable[[Key], Pod | None]


class PodStatusUpdater:
    """`update` returns at once; `run` writes until cancelled."""

    def __init__(self, client: FencedClient, clock: Clock, find: Find) -> None:
        self._client = client
        self._clock = clock
        self._find = find
        self._pending: dict[str, tuple[Key, str, str, str | None]] = {}
        self._more = asyncio.Event()

    def update(self, pod: Pod, reason: str, message: str, nominated: str | None = None) -> None:
        """Report why a pod is pending. A `nominated` of None leaves its nominated node unchanged."""
        before = self._pending.pop(pod.uid, None)
        if nominated is None and before is not None:
            nominated = before[3]
        self._pending[pod.uid] = pod.key, reason, message, nominated
        self._more.set()

    def forget(self, uid: str) -> None:
        """Drop the pending report of a pod that was bound or deleted."""
        self._pending.pop(uid, None)

    async def run(self) -> None:
        """Write reports until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for number in range(MAX_WRITERS):
                tasks.create_task(self._write_on(), name=f"scheduler-tells-{number}")

    async def _write_on(self) -> None:
        while True:
            while not self._pending:
                self._more.clear()
                await self._more.wait()
            uid = next(iter(self._pending))
            await self._write(uid, *self._pending.pop(uid))

    async def _write(self, uid: str, key: Key, reason: str, message: str, nominated: str | None) -> None:
        pod = self._find(key)
        if pod is None or pod.uid != uid or pod.spec.node_name:
            return
        old = pod.condition("PodScheduled")
        same = old is not None and (old.status, old.reason, old.message) == ("False", reason, message)
        if same and nominated in (None, pod.status.nominated_node_name):
            return
        new = Condition("PodScheduled", "False", reason, message, pod.metadata.generation)
        status: dict[str, Any] = {"conditions": conditions_with(pod, new, self._clock)}
        if nominated is not None:
            status["nominatedNodeName"] = nominated or None
        try:
            await write_status(self._client, pod, status)
        except StatusError as error:
            # The next attempt says it again.
            log.debug("%s: the reason could not be written: %s", pod.key, error)


async def write_status(client: FencedClient, pod: Pod, status: dict[str, Any]) -> None:
    """Change parts of a pod's status, if nobody else has changed the pod meanwhile.

    Raises:
        StatusError: the API refused or failed.
    """
    version = {"uid": pod.uid, "resourceVersion": pod.metadata.resource_version}
    patch = {"metadata": version, "status": status}
    await client.patch(resources.PODS, pod.name, patch, pod.namespace, subresource="status")


def conditions_with(pod: Pod, new: Condition, clock: Clock) -> list[Document]:
    """The pod's conditions as documents, with `new` in the place of the one of its type."""
    return [conditions.to_document(c) for c in conditions.with_condition(pod.status.conditions, new, clock.now())]
