"""Checks that the node follows its master: its watches keep up with the heartbeats' answers, and the clocks agree."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

from kybern.client.informer import Informer
from kybern.findings import Finding, Next
from kybern.formatting import sentence, several
from kybern.reasons import CLOCK_SKEW, NODE_NOT_FOLLOWING, OBJECT_UNREADABLE
from node.connection.failover import Failover
from node.connection.stream import MasterStream, State
from node.findings import on_node, restart_agent, warning

# Seconds. Hosts with NTP agree within a fraction of one.
MAX_CLOCK_SKEW = 10.0


class MasterCheck:
    """The health check for a node's view of its master: stale watches, undecodable objects and clock skew.

    A node without a master reports nothing, because the masters report it as lost.
    """

    def __init__(self, failover: Failover, informers: Callable[[], Sequence[Informer[Any]]]) -> None:
        self._failover = failover
        self._informers = informers
        # At the last look: the master's revision, and that of each informer.
        self._before: tuple[int, dict[Informer[Any], int]] = 0, {}

    @property
    def connected(self) -> bool:
        """Whether a master answers, so that what the node knows of the cluster is current."""
        return self._stream() is not None

    async def look(self) -> list[Finding]:
        """Return the findings about stale watches, undecodable objects and clock skew; none while disconnected."""
        stream = self._stream()
        if stream is None:
            self._before = 0, {}
            return []
        informers = self._informers()
        return [*self._stale_watches(stream, informers), *_unreadable(informers), *_clock_skew(stream)]

    def _stream(self) -> MasterStream | None:
        """Return the heartbeat stream to the node's master, or None if no master answers."""
        stream = self._failover.stream
        return stream if stream is not None and stream.state in (State.ON_TIME, State.LATE) else None

    def _stale_watches(self, stream: MasterStream, informers: Sequence[Informer[Any]]) -> Iterator[Finding]:
        """Yield a finding if informers fail, or do not keep up with the master's revision.

        Each side is compared with the other side's revision at the previous check, because changes are always in
        flight.
        """
        (master, own), self._before = self._before, (stream.revision, {i: i.revision for i in informers})
        reasons = {}
        for informer in (i for i in informers if i in own):
            if informer.error is not None:
                reasons[informer] = sentence(str(informer.error))
            elif informer.revision < min(master, stream.revision):
                reasons[informer] = "its watch gets nothing"
            elif min(own[informer], informer.revision) > stream.revision > 0:
                reasons[informer] = "it waits for a revision that the store has not reached"
        if reasons:
            kinds = tuple(informer.kind.resource.plural for informer in reasons)
            cause = (
                f"The node is connected to the master at {stream.master.address}, but does not learn of changes to "
                f"{several(kinds, limit=6)}: {next(iter(reasons.values()))}."
            )
            yield Finding(NODE_NOT_FOLLOWING, cause, restart_agent(), details=kinds)


def _unreadable(informers: Iterable[Informer[Any]]) -> Iterator[Finding]:
    """Yield a warning if the informers have received objects that this version cannot decode."""
    names = sorted(f"{i.kind.resource.plural} {key}" for i in informers for key in i.undecodable)
    if names:
        cause = f"The node ignores the changes to {several(names)}, which its version cannot read."
        step = on_node("find the field in the agent's log", "sudo journalctl -u kybern-node --grep 'cannot decode'")
        yield warning(OBJECT_UNREADABLE, cause, step)


def _clock_skew(stream: MasterStream) -> Iterator[Finding]:
    """Yield a warning if the node's clock differs too much from its master's."""
    seconds = abs(stream.clock_lead)
    if seconds > MAX_CLOCK_SKEW:
        amount = f"{seconds:.0f} s" if seconds < 120 else f"{seconds / 60:.0f} min"
        direction = "ahead of" if stream.clock_lead > 0 else "behind"
        cause = (
            f"The node's clock is {amount} {direction} that of the master at {stream.master.address}, so its pods "
            "may misjudge tokens and certificates, and their times are wrong."
        )
        step = Next(
            "Turn NTP on where the clock is wrong: on the node or on that master", "sudo timedatectl set-ntp true"
        )
        yield warning(CLOCK_SKEW, cause, step)
