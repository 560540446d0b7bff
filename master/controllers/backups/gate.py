"""The check that a master must pass before it removes expired backups or unused layers of pushed images.

A restored store knows neither what was created after its snapshot, nor about later changes of the retention settings. A
master that trusted it could delete the only copy of newer data. A restore makes the store's revision jump, which begins
a new epoch, and the gate closes when it sees such a jump.

The gate opens once each node has answered the step COMPARE, or after `MAX_WAIT`. In that step a node compares its trash
(the files of deleted volumes) with the API's records, and reports the latest retention settings that it remembers.
Fenced nodes, which are known to be off, are not asked.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial

from kybern import reasons
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.types import Node, decode
from kybern.client.interface import Client
from kybern.clock import Clock
from kybern.config import retention
from kybern.config.live import LiveSettings
from kybern.findings import Finding, Next, Severity
from kybern.formatting import several
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.problems import problems
from master import request_gate
from master.controllers.backups import volume_location
from master.controllers.backups.agents import AskNode

# The gate opens after this many seconds in any case, so that a node that never returns cannot make the destination fill
# up.
MAX_WAIT = 24 * 3600.0
_ASK_TIMEOUT = 45.0
# Every backup waits for the gate. So a node that has failed to answer is not asked again for this multiple of the time
# that its failure took.
_RETRY_FACTOR = 20
_MAX_PARALLEL_NODES = 32
# The finding about a closed gate is delayed, because nodes take a moment to reach a master that has just started.
_FINDING_DELAY = 60.0
_FINDING_TTL = 3600.0
# A retention setting that is dated further ahead than this is not trusted. Nodes and destinations may hold anything,
# and no later decision of a user could overrule a time in the far future.
_MAX_CLOCK_SKEW = 24 * 3600.0


class PurgeGate:
    """Decides whether data may be purged now, and knows the retention in force. Methods raise StatusError."""

    def __init__(
        self,
        settings: LiveSettings,
        clock: Clock,
        ask: AskNode,
        revision: Callable[[], Awaitable[int]],
        nodes: Callable[[], Awaitable[Sequence[Node]]],
    ) -> None:
        """Set up the gate. `revision` reads the store's revision, and `nodes` lists the nodes."""
        self.retention = settings.retention
        self._clock = clock
        self._ask = ask
        self._read_revision = revision
        self._nodes = nodes
        # The store's revision at the last check. It starts at 0, so the first check closes the gate unless the store is
        # young and has never begun another epoch.
        self._revision = 0
        # When the gate was closed, or None while it is open; and the nodes that have compared their trash since then.
        self._closed_at: float | None = None
        self._compared: set[str] = set()
        # For each node that has failed to answer, the monotonic time before which it is not asked again.
        self._retry_at: dict[str, float] = {}
        self._turn = asyncio.Lock()
        self._limit = asyncio.Semaphore(_MAX_PARALLEL_NODES)

    @classmethod
    def through(cls, client: Client, settings: LiveSettings, clock: Clock, ask: AskNode) -> PurgeGate:
        """Return a gate that reads the revision and the nodes through an API client."""

        async def nodes() -> list[Node]:
            return [decode(item, Node) for item in (await client.list(resources.NODES)).items]

        return cls(settings, clock, ask, partial(request_gate.revision_of, client), nodes)

    async def is_open(self) -> bool:
        """Return whether expired backups and unused image layers may be deleted now.

        Call this after reading the records that say what to delete, or a restore in between would go unnoticed. Read
        `retention` afterwards, because the nodes may report a longer one.
        """
        async with self._turn:
            before, self._revision = self._revision, await self._read_revision()
            if request_gate.are_apart(before, self._revision):
                # A gate that is closed already keeps its time. The revisions of a busy store also drift apart, which
                # must not prolong the wait for ever.
                self._closed_at = self._clock.monotonic() if self._closed_at is None else self._closed_at
                self._compared = set()
            if self._closed_at is None:
                return True
            nodes = [node for node in await self._nodes() if not volume_location.is_fenced(node)]
            await asyncio.gather(*(self._compare(node) for node in nodes if node.name not in self._compared))
            silent = sorted({node.name for node in nodes} - self._compared)
            if silent and self._clock.monotonic() - self._closed_at < MAX_WAIT:
                problems().report(_waiting_for(silent), after=_FINDING_DELAY, ttl=_FINDING_TTL, again=True)
                return False
            self._closed_at, self._retry_at = None, {}
            problems().resolve(reasons.PURGES_WAITING)
            return True

    def learn(self, noted: Iterable[str]) -> None:
        """Take in the encoded retention settings that nodes and backups' marks have kept outside the store."""
        latest_stamp = (self._clock.now().timestamp() + _MAX_CLOCK_SKEW) * 1e6
        for text in dict.fromkeys(noted):
            self.retention.remember(retention.decode(text, latest_stamp))

    async def _compare(self, node: Node) -> None:
        """Have a ready node compare its trash, unless it has failed recently. Note its success, or when to retry."""
        now = self._clock.monotonic
        if not node.ready or now() < self._retry_at.get(node.name, -math.inf):
            return
        async with self._limit:
            began = now()
            if await self._answers(node):
                self._compared.add(node.name)
            else:
                self._retry_at[node.name] = now() + _RETRY_FACTOR * (now() - began)

    async def _answers(self, node: Node) -> bool:
        """Ask a node to compare its trash with the API's records, and return whether it has done so."""
        try:
            async with asyncio.timeout(_ASK_TIMEOUT):
                self.learn([(await self._ask(node, pb.VolumeRequest(step=pb.VolumeRequest.COMPARE))).retention])
        except (TimeoutError, StatusError):
            return False
        return True


def _waiting_for(nodes: Sequence[str]) -> Finding:
    cause = (
        "No backup expires and no unused layer of a pushed image is removed, because the store may have been "
        f"restored, and these nodes have not been compared with its records: {several(nodes)}."
    )
    step = Next("Bring them back, or delete those that are gone. Otherwise this ends after a day", "kubectl get nodes")
    return Finding(reasons.PURGES_WAITING, cause, step, severity=Severity.WARNING)
