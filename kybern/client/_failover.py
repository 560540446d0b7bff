"""Decides which master of a cluster gets a REST request, and when a master counts as lost.

A machine without power says nothing, and neither does a master with a slow request. So a request never gives up on
time alone: after a short silence, its master is probed. The client turns to another master only if that one answers a
probe while the first does not. A laptop whose own network is away for a while therefore loses no connection.

The other master must also belong to the same cluster. Its CA does not prove that, because a restored copy has the
original's CA and users, and may have got the address of a master that was removed. So it must name the same restore.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import math
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Coroutine, Hashable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol, TypeVar

from kybern.api.errors import Reason, StatusError
from kybern.api.wellknown import HEADER_MASTERS, HEADER_RESTORE, NOT_RESTORED

T = TypeVar("T")

# This kubeconfig extension ties an entry to its cluster. The name cannot, because two clusters may share a name.
EXTENSION = "kybern.io/masters"
# Every master's certificate is valid for this name, so any address that leads to it works. No node's is.
SERVER_NAME = "kubernetes"

# Seconds of silence after which a request's master is probed. They double while it answers, up to those of a stream.
_REQUEST_SILENCE = 0.6
_STREAM_SILENCE = 5.0
# Seconds by which a master's probe precedes those of the others, and for which a master that is ready is preferred.
_HEAD_START = 1.0
# Further seconds that a master gets to answer a probe, before something is given up that cannot simply be repeated.
_LAST_CHANCE_TIMEOUT = 5.0


class Effect(enum.Enum):
    """What a request does, which decides whether another master may get it too."""

    READ = enum.auto()
    WRITE = enum.auto()
    # A write whose body can be read only once.
    UPLOAD = enum.auto()


class NoAnswerError(StatusError):
    """A master cannot be reached, or its answer has broken off."""

    def __init__(self, message: str) -> None:
        super().__init__(503, Reason.SERVICE_UNAVAILABLE, message, retry_after=1)


class NoMasterError(Exception):
    """No master has carried a request out. `failures` has each one's reason."""

    def __init__(self, failures: list[StatusError]) -> None:
        super().__init__()
        self.failures = failures


@dataclass
class Attempt:
    """A request to one master. It counts as sent as soon as it has a connection."""

    server: str
    is_sent: bool = False


@dataclass
class KnownCluster:
    """What is known about the cluster behind a context's server. All clients of one `Access` share it."""

    # The URL that is asked first.
    current: str
    # The name of the cluster's entry in the kubeconfig, its note about the restore, and its contexts by their URLs.
    name: str = ""
    noted_restore_id: str = ""
    contexts: Mapping[str, str] = field(default_factory=dict)
    # What the cluster has said about itself, to this process or to an earlier one. The id is empty without a restore.
    restore_id: str | None = None
    learned: tuple[str, ...] = ()
    is_fresh: bool = False
    # Whether the version of its masters has been checked.
    is_checked: bool = False
    # Whether the last command has turned away from the context's server, and this one has not checked that server yet.
    is_in_doubt: bool = False
    on_learn: Callable[[], None] = lambda: None
    # Is called with the URLs of the master that is left and of a ready one that takes its place.
    on_turn: Callable[[str, str], None] = lambda _left, _chosen: None


class Access(Protocol):
    """What this module needs of `kybern.client.kubeconfig.Access`."""

    @property
    def server(self) -> str:
        """The URL of the context."""

    @property
    def server_name(self) -> str:
        """The name in that server's certificate, if it is not the host's."""

    @property
    def masters(self) -> tuple[tuple[str, str], ...]:
        """The names and URLs of the masters in the kubeconfig."""

    @property
    def certificate(self) -> bytes:
        """The user's certificate."""

    @property
    def insecure(self) -> bool:
        """Whether servers are not verified."""

    @property
    def _clusters(self) -> dict[str, KnownCluster]: ...


def known_cluster(access: Access) -> KnownCluster:
    """What is known about the cluster of `access`. A copy of it with another server starts afresh."""
    return access._clusters.setdefault(access.server, KnownCluster(access.server))


def noted_restore_id(cluster: Mapping[str, Any]) -> str:
    """The restore id in a kubeconfig's cluster entry. Unlike a certificate, a token has no such id."""
    for extension in cluster.get("extensions") or ():
        match extension:
            case {"name": name, "extension": {"restore": str(restore_id)}} if name == EXTENSION:
                return restore_id
    return ""


def restore_id_of(access: Access) -> str:
    """The id of the restore that has made the cluster of `access`; empty for an original."""
    known = known_cluster(access)
    if known.restore_id is not None:
        return known.restore_id
    if access.certificate:
        from kybern import pki  # noqa: PLC0415 - slow, and only a failover needs it

        with contextlib.suppress(ValueError):
            return pki.restore_id_of(pki.identity_of_pem(access.certificate)) or known.noted_restore_id
    return known.noted_restore_id


class _Choice(NamedTuple):
    """The best of some masters; `server` is empty if none of them has answered."""

    server: str
    is_ready: bool
    failures: list[StatusError]


class Failover:
    """Chooses among a cluster's masters.

    `probe` returns whether the master at a URL is ready, and its answer's headers. It raises StatusError.
    """

    def __init__(self, access: Access, probe: Callable[[str], Awaitable[tuple[bool, Mapping[str, str]]]]) -> None:
        self._access = access
        self._probe = probe
        self.known = known_cluster(access)
        self._named = list(dict.fromkeys([access.server, *(url for _, url in access.masters)]))
        self._heard_at: dict[str, float] = {}
        self._flights: dict[Hashable, asyncio.Task[Any]] = {}
        self._waiters = Counter[Hashable]()

    @property
    def _servers(self) -> list[str]:
        # Without a verified certificate, anybody could name the address that gets the user's token.
        return list(dict.fromkeys([*self._named, *(() if self._access.insecure else self.known.learned)]))

    def server_name(self, server: str) -> str:
        """The name for which a server's certificate must be valid; empty for the URL's host."""
        # A node has a certificate of the same CA for its own address, so an address from the API does not suffice.
        return self._access.server_name if server in self._named else SERVER_NAME

    def heard_from(self, server: str) -> None:
        """Note a sign of life."""
        self._heard_at[server] = asyncio.get_running_loop().time()

    def learn(self, headers: Mapping[str, str]) -> None:
        """Take in what the answer to a request says about the cluster."""
        if not self.known.is_fresh and HEADER_MASTERS in headers and HEADER_RESTORE in headers:
            self.known.restore_id, self.known.is_fresh = _restore_id_in(headers), True
            self.known.learned = tuple(f"https://{address}" for address in headers[HEADER_MASTERS].split())
            self.known.on_learn()

    async def run(self, send: Callable[[Attempt], Coroutine[Any, Any, T]], effect: Effect) -> T:
        """Send a request to one master after another, for as long as it cannot have had an effect.

        Raises:
            StatusError: a master refuses, or the answer to a write is lost.
            NoMasterError: no master is left to ask.
        """
        failures: dict[str, StatusError] = {}
        if self.known.is_in_doubt:
            await self._shared(None, self._settle_doubt)
        while True:
            attempt = Attempt(self.known.current)

            def is_cheap(attempt: Attempt = attempt) -> bool:
                # On masters that are all slow, a read would otherwise be given up on each of them.
                return not attempt.is_sent or (effect is Effect.READ and not failures)

            try:
                return await self._unless_lost(attempt.server, send(attempt), _REQUEST_SILENCE, is_cheap)
            except StatusError as error:
                is_lost = isinstance(error, NoAnswerError)
                if is_lost and attempt.is_sent and effect is not Effect.READ:
                    raise NoAnswerError(f"{error.message}; the request may have taken effect") from error
                if not (is_lost or (error.not_synced and effect is not Effect.UPLOAD)):
                    raise
                failures[attempt.server] = error
            if self.known.current in failures:
                choice = await self._best_except(failures)
                if not choice.server:
                    raise NoMasterError([*failures.values(), *choice.failures])
                self._turn(choice, away_from=failures)

    async def _settle_doubt(self) -> None:
        """Check the context's server before it gets a request.

        A kubeconfig goes on working long after its server was removed, and a drill may have that address by now. If no
        other master is ready, the server is used after all, since a restored copy may have replaced the cluster.
        """
        if len(self._servers) > 1:
            await self._is_replaced(self._access.server, only_by_ready=True)
        self.known.is_in_doubt = False

    async def read(self, server: str, piece: Coroutine[Any, Any, T]) -> T:
        """Wait for the next piece of a stream. Raises NoAnswerError when its master is lost."""
        return await self._unless_lost(server, piece, _STREAM_SILENCE, lambda: False)

    async def _unless_lost(
        self, server: str, work: Coroutine[Any, Any, T], silence: float, is_cheap: Callable[[], bool]
    ) -> T:
        if len(self._servers) == 1:
            return await work
        working, lost = asyncio.create_task(work), asyncio.create_task(self.until_lost(server, silence, is_cheap))
        try:
            await asyncio.wait((working, lost), return_when=asyncio.FIRST_COMPLETED)
            if not working.done():
                lost.result()
                raise NoAnswerError(f"the API at {server} has stopped answering")
            result = working.result()
            self.heard_from(server)
            return result
        finally:
            await _end([working, lost])

    async def until_lost(
        self, server: str, silence: float = _STREAM_SILENCE, is_cheap: Callable[[], bool] = lambda: False
    ) -> None:
        """Return when a master does not answer and another does. What `is_cheap` to give up gets no last chance."""
        now = asyncio.get_running_loop().time
        while True:
            since = now()
            while (rest := max(since, self._heard_at.get(server, -math.inf)) + silence - now()) > 0:  # noqa: ASYNC110
                await asyncio.sleep(rest)
            is_replaced = len(self._servers) > 1 and await self._shared(server, lambda: self._is_replaced(server))
            if is_replaced and (is_cheap() or not await self._answers_at_last(server)):
                return
            silence = min(2 * silence, _STREAM_SILENCE)

    async def _is_replaced(self, server: str, *, only_by_ready: bool = False) -> bool:
        """Probe a silent master, and turn to a better one if there is one."""
        own = asyncio.create_task(self._is_ready(server))
        try:
            await asyncio.wait([own], timeout=_HEAD_START)
            if _rank(own) == _READY:
                return False
            choice = await self._best_except([server])
            is_candidate = choice.is_ready if only_by_ready else bool(choice.server)
            if not is_candidate or _rank(own) >= (_READY if choice.is_ready else _ANSWERS):
                return False
            self._turn(choice, away_from=[server])
            return True
        finally:
            await _end([own])

    async def _answers_at_last(self, server: str) -> bool:
        # A master that shuts down takes no new connection, and still finishes its requests. So a refusal waits too.
        probe = asyncio.create_task(self._is_ready(server))
        try:
            await asyncio.sleep(_LAST_CHANCE_TIMEOUT)
            return _rank(probe) >= _ANSWERS
        finally:
            await _end([probe])

    def _turn(self, choice: _Choice, *, away_from: Collection[str]) -> None:
        # Another request may have turned meanwhile.
        if (left := self.known.current) in away_from:
            self.known.current = choice.server
            if choice.is_ready:
                self.known.on_turn(left, choice.server)

    async def _best_except(self, failed: Collection[str]) -> _Choice:
        others = tuple(server for server in self._servers if server not in failed)
        return await self._shared(others, lambda: self._best_of(others))

    async def _best_of(self, servers: Collection[str]) -> _Choice:
        """The first master that is ready. Or else one that answers at all, since its findings say what is wrong."""
        probes = {server: asyncio.create_task(self._is_ready(server)) for server in servers}
        try:
            best, timeout = "", None
            while pending := [probe for probe in probes.values() if not probe.done()]:
                done, _ = await asyncio.wait(pending, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
                best = max(probes, key=lambda server: _rank(probes[server]))
                if not done or _rank(probes[best]) == _READY:
                    break
                timeout = _HEAD_START if _rank(probes[best]) == _ANSWERS else None
            if best and (rank := _rank(probes[best])):
                return _Choice(best, rank == _READY, [])
            failures = (probe.exception() for probe in probes.values())
            return _Choice("", is_ready=False, failures=[each for each in failures if isinstance(each, StatusError)])
        finally:
            await _end(probes.values())

    async def _is_ready(self, server: str) -> bool:
        """Probe a master. Raises StatusError if it does not answer, or belongs to another cluster."""
        is_ready, headers = await self._probe(server)
        if server == self._access.server and not (self.known.is_fresh or self.known.is_in_doubt):
            # The user has chosen this server, so its cluster is the right one.
            return is_ready
        if _restore_id_in(headers) != restore_id_of(self._access):
            remedy = "if you mean to use that one, get a new kubeconfig"
            raise NoAnswerError(f"the API at {server} belongs to another cluster with the same CA ({remedy})")
        return is_ready

    async def _shared(self, key: Hashable, begin: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Do something once for all requests that need it at the same time. It ends with the last of them."""
        if key not in self._flights:
            self._flights[key] = asyncio.create_task(begin())
        self._waiters[key] += 1
        try:
            result: T = await asyncio.shield(self._flights[key])
            return result
        finally:
            self._waiters[key] -= 1
            if not self._waiters[key]:
                await _end([self._flights.pop(key)])


_SILENT, _ANSWERS, _READY = range(3)


def _rank(probe: asyncio.Task[bool]) -> int:
    """How well a master has answered a probe so far."""
    if not probe.done() or isinstance(probe.exception(), StatusError):
        return _SILENT
    return _READY if probe.result() else _ANSWERS


def _restore_id_in(headers: Mapping[str, str]) -> str | None:
    named = headers.get(HEADER_RESTORE)
    return "" if named == NOT_RESTORED else named


async def _end(tasks: Collection[asyncio.Task[Any]]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
