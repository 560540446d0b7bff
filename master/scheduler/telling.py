"""Writes pods' PodScheduled condition and nominated node.

Updates are coalesced: if a pod's state changes faster than it can be written, only the latest is written.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Any

import msgspec

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.types import Condition, Pod
from kybern.client.acting import ActingClient
from kybern.clock import Clock, rfc3339
from kybern.key import Key

log = logging.getLogger(__name__)

# Writes in flight.
WRITERS = 16

Find = Callable[[Key], Pod | None]


class Teller:
    """`say` returns at once; `run` writes until cancelled."""

    def __init__(self, client: ActingClient, clock: Clock, find: Find) -> None:
        self._client = client
        self._clock = clock
        self._find = find
        self._said: dict[str, tuple[Key, str, str, str | None]] = {}
        self._more = asyncio.Event()

    def say(self, pod: Pod, reason: str, message: str, nominated: str | None = None) -> None:
        """Report why a pod is pending. A `nominated` of None leaves its nominated node unchanged."""
        before = self._said.pop(pod.uid, None)
        if nominated is None and before is not None:
            nominated = before[3]
        self._said[pod.uid] = pod.key, reason, message, nominated
        self._more.set()

    def forget(self, uid: str) -> None:
        """Drop the pending report of a pod that was bound or deleted."""
        self._said.pop(uid, None)

    async def run(self) -> None:
        """Write reports until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for number in range(WRITERS):
                tasks.create_task(self._write_on(), name=f"scheduler-tells-{number}")

    async def _write_on(self) -> None:
        while True:
            while not self._said:
                self._more.clear()
                await self._more.wait()
            uid = next(iter(self._said))
            await self._write(uid, *self._said.pop(uid))

    async def _write(self, uid: str, key: Key, reason: str, message: str, nominated: str | None) -> None:
        pod = self._find(key)
        if pod is None or pod.uid != uid or pod.spec.node_name:
            return
        old = pod.condition("PodScheduled")
        same = old is not None and (old.status, old.reason, old.message) == ("False", reason, message)
        if same and nominated in (None, pod.status.nominated_node_name):
            return
        new = Condition("PodScheduled", "False", reason, message)
        status: dict[str, Any] = {"conditions": with_condition(pod, new, self._clock)}
        if nominated is not None:
            status["nominatedNodeName"] = nominated or None
        try:
            await write_status(self._client, pod, status)
        except StatusError as error:
            # The next attempt says it again.
            log.debug("%s: the reason could not be written: %s", pod.key, error)


async def write_status(client: ActingClient, pod: Pod, status: dict[str, Any]) -> None:
    """Change parts of a pod's status, if nobody else has changed the pod meanwhile.

    Raises:
        StatusError: the API refused or failed.
    """
    version = {"uid": pod.uid, "resourceVersion": pod.metadata.resource_version}
    patch = {"metadata": version, "status": status}
    await client.patch(resources.PODS, pod.name, patch, pod.namespace, subresource="status")


def with_condition(pod: Pod, new: Condition, clock: Clock) -> list[dict[str, Any]]:
    """The pod's conditions as documents, with `new` in the place of the one of its type."""
    old = pod.condition(new.type)
    since = old.last_transition_time if old is not None and old.status == new.status else None
    result = []
    for condition in (*(c for c in pod.status.conditions if c.type != new.type), new):
        moment = (since if condition is new else condition.last_transition_time) or clock.now()
        written: dict[str, Any] = msgspec.to_builtins(condition)
        result.append({**written, "status": condition.status, "lastTransitionTime": rfc3339(moment)})
    return result
