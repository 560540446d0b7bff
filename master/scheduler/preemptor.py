"""Deletes the victims of a preemption after recording the reason in their status."""

from __future__ import annotations

import asyncio
import logging

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.types import Condition
from kybern.client.events import EventRecorder
from kybern.client.fenced import FencedClient
from kybern.clock import Clock
from master.scheduler.plugins.base import Preemption
from master.scheduler.pods import PodInfo
from master.scheduler.status import Find, conditions_with, write_status

log = logging.getLogger(__name__)


class Preemptor:
    """Carries preemptions out."""

    def __init__(self, client: FencedClient, events: EventRecorder, clock: Clock, find: Find) -> None:
        self._client = client
        self._events = events
        self._clock = clock
        self._find = find

    async def clear(self, info: PodInfo, idea: Preemption) -> bool:
        """Delete the victims; returns whether all are terminating."""
        done = await asyncio.gather(*(self._end(victim, info, idea.node) for victim in idea.victims))
        return all(done)

    async def _end(self, victim: PodInfo, info: PodInfo, node: str) -> bool:
        pod = self._find(victim.key)
        if pod is None or pod.uid != victim.uid:
            return True
        message = f"{info.pod.spec.scheduler_name}: preempting to accommodate a higher priority pod"
        reason = Condition("DisruptionTarget", "True", "PreemptionByScheduler", message, pod.metadata.generation)
        try:
            await write_status(self._client, pod, {"conditions": conditions_with(pod, reason, self._clock)})
        except StatusError as error:
            # The condition is only informative, so the pod is deleted anyway.
            log.debug("%s: the reason of its end could not be written: %s", pod.key, error)
        try:
            await self._client.delete(resources.PODS, pod.name, pod.namespace, uid=pod.uid)
        except StatusError as error:
            if error.reason not in (Reason.NOT_FOUND, Reason.CONFLICT):
                log.info("%s does not make room for %s: %s", pod.key, info.key, error)
                return False
        else:
            self._events.record(pod, "Preempted", f"Preempted by pod {info.uid} on node {node}")
        return True
