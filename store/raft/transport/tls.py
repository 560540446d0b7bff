"""Connections to the other members: mTLS over TCP, one per pair.

The member whose name sorts first dials. The other dials only after a long wait, or while it is still joining. All
members dial an expected member that is overdue. The certificate identifies a peer: CN is its name, O must include
`kybern:store`, and the group must know that name or expect a member at its address. A silent connection is closed and
redialled.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from kybern.backoff import Backoff
from kybern.clock import Clock, until_tick
from kybern.config.models import StoreConfig
from kybern.daemon import StartupError
from kybern.pki import Identity, check_files
from kybern.process.logs import RateLimitedLevel
from kybern.tasks import spawn_supervised
from kybern.tls import client_context, server_context
from store.raft.configuration import Configuration
from store.raft.messages import PROTOCOL, Hello, Message, Ping, Rejection
from store.raft.storage.durable_state import DurableState, PeerStates, vote_only
from store.raft.transport.connection import GROUP_MEMBERS, Connection
from store.raft.transport.peer_admission import PeerAdmission

log = logging.getLogger(__name__)

_DIAL_TIMEOUT = 3.0


class Listener(Protocol):
    """Receives transport events. Called on the loop."""

    def on_connected(self, peer: str) -> None:
        """The peer connected."""
        ...

    def on_disconnected(self, peer: str) -> None:
        """The peer disconnected."""
        ...

    def on_message(self, peer: str, message: Message) -> None:
        """A message of the peer; InvalidMessageError closes the connection."""
        ...

    def on_drained(self, peer: str) -> None:
        """The peer's send buffer has room again."""
        ...


class Transport(Protocol):
    """What the node needs of a transport: messages may be lost, but none arrives twice."""

    async def start(self, listener: Listener, directory_id: int, peer_states: PeerStates, level: int = 1) -> None:
        """Listen and dial with this data directory id. Peers whose state has regressed are rejected.

        `level` is the highest that this member supports.

        Raises:
            StartupError: when the address or the certificates cannot be used.
        """
        ...

    async def stop(self) -> None:
        """Close all connections."""
        ...

    def send(self, peer: str, message: Message) -> bool:
        """Send; False when there is no connection or its buffer is full."""
        ...

    def configure(
        self,
        own_id: int,
        *configurations: Configuration,
        behind: bool = False,
        leads: bool = False,
        level: int = 1,
    ) -> None:
        """Connect only to the members of these configurations or, if they have none, to those in the file.

        `own_id`: this member's id, or 0. `behind`: members may have been added, so admit any store peer not known to be
        removed. `leads`: this member is the leader. `level`: the level that peers must support.
        """
        ...

    def hello(self, peer: str) -> Hello | None:
        """A connected peer's hello."""
        ...


@dataclass(slots=True)
class _Dialled:
    """A member that this one keeps a connection with."""

    address: str
    task: asyncio.Task[None]


class TlsTransport:
    """The transport of a real member."""

    def __init__(self, config: StoreConfig, clock: Clock) -> None:
        self._config = config
        self._clock = clock
        self._now = clock.monotonic
        # This member's id, 0 until it is known, and that of its data directory.
        self._id = self._directory_id = 0
        self._level = 1
        self._admission = PeerAdmission(config)
        self._peer_states = PeerStates()
        # Ping interval and silence timeout, in seconds.
        self._ping_every = config.election_timeout_min / 2
        self._dead_after = 2 * config.election_timeout_max
        self._open: dict[str, Connection] = {}
        # Ordered, to keep simulations deterministic.
        self._all: dict[Connection, None] = {}
        self._connected = asyncio.Event()
        self._listener: Listener | None = None
        self._server: asyncio.Server | None = None
        self._watching: asyncio.Task[None] | None = None
        self._dialled: dict[str, _Dialled] = {}
        self._endings = RateLimitedLevel(clock.monotonic)
        self._stopped = False

    async def start(self, listener: Listener, directory_id: int, peer_states: PeerStates, level: int = 1) -> None:
        """Listen on the peer address, dial the members that sort after this one.

        Raises:
            StartupError: when the address cannot be listened on or a certificate file cannot be used.
        """
        self._listener, self._peer_states = listener, peer_states
        self._directory_id, self._level = directory_id, level
        self._check_certificate()
        context = server_context(self._config.tls, clock=self._clock)
        host, port = _split(self._config.peer_address)
        loop = asyncio.get_running_loop()
        try:
            self._server = await loop.create_server(
                self._connection, host, port, ssl=context, ssl_handshake_timeout=_DIAL_TIMEOUT
            )
        except OSError as error:
            raise StartupError(
                f"cannot listen on the peer address {host}:{port}: {error.strerror or error}", retry=True
            ) from error
        self._watching = spawn_supervised(self._watch, name="raft-connections")
        self._keep_dialling()

    async def stop(self) -> None:
        """Close the listening socket and all connections."""
        self._stopped = True
        tasks = [dialled.task for dialled in self._dialled.values()]
        tasks += [self._watching] if self._watching is not None else []
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        if self._server is not None:
            await close_server(self._server)
        ending = list(self._all)
        for connection in ending:
            connection.close()
        # Until the sockets are closed, so that the loop can end and the address can be listened on again.
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_DIAL_TIMEOUT):
                for connection in ending:
                    await connection.gone.wait()
                if self._server is not None:
                    await self._server.wait_closed()

    def send(self, peer: str, message: Message) -> bool:
        """Send to a member; False when there is no connection or its buffer is full."""
        connection = self._open.get(peer)
        return connection is not None and connection.send(message)

    def configure(
        self,
        own_id: int,
        *configurations: Configuration,
        behind: bool = False,
        leads: bool = False,
        level: int = 1,
    ) -> None:
        """Connect only to the members of these configurations or, if they have none, to those in the file."""
        self._id = own_id
        if not self._admission.configure(configurations, behind=behind, leads=leads, level=level):
            return
        for name, connection in list(self._open.items()):
            if (reason := self._admission.disconnect_reason(connection.hello)) is not None:
                connection.part(reason)
                del self._open[name]
                self._notify(lambda listener, name=name: listener.on_disconnected(name))  # type: ignore[misc]
        if self._watching is not None and not self._stopped:
            self._keep_dialling()

    def hello(self, peer: str) -> Hello | None:
        """A connected peer's hello."""
        connection = self._open.get(peer)
        return connection.hello if connection is not None else None

    # --- connections' owner

    def ending(self, who: str, reason: str) -> None:
        """Log why a connection is closed; rate-limited, since rejected peers retry within a second."""
        text = f"closing the connection with {who}: {reason}"
        log.log(self._endings.level(text), "%s", text)

    def made(self, connection: Connection) -> None:
        """Track a new connection, or close it if this member stopped during the handshake."""
        self._all[connection] = None
        self._connected.set()
        if self._stopped:
            connection.close()

    def accepts(self, identity: Identity, hello: Hello, expected: str) -> str | None:
        """Why a peer is rejected; None if it is admitted."""
        return self._admission.refusal(identity, hello, expected, self._known_state(hello))

    def rejection(self, identity: Identity, hello: Hello) -> Message | None:
        """The final message for a rejected peer."""
        return self._admission.rejection(identity, hello, self._known_state(hello))

    def may_send_rejection(self, identity: Identity, hello: Hello) -> bool:
        """Whether a rejected peer may have a final message for this member."""
        return self._admission.may_send_rejection(identity, hello)

    def rejected_by(self, peer: str, rejection: Rejection) -> None:
        """Forward a rejected peer's final message."""
        self._notify(lambda listener: listener.on_message(peer, rejection))

    def opened(self, connection: Connection) -> None:
        """Register a connected peer, replacing any earlier connection."""
        peer = connection.peer
        old = self._open.pop(peer, None)
        if old is not None:
            old.close()
            self._notify(lambda listener: listener.on_disconnected(peer))
        self._open[peer] = connection
        hello = connection.hello
        self._peer_states.heard(peer, hello.directory_id, vote_only(hello.durable_state))
        log.info("connected with %s", peer)
        self._notify(lambda listener: listener.on_connected(peer))

    def received(self, connection: Connection, message: Message) -> None:
        """Pass a message on."""
        # Ignore messages from a replaced connection.
        if self._open.get(connection.peer) is not connection or self._listener is None:
            return
        if isinstance(message, Ping):
            self._peer_states.heard(connection.peer, connection.hello.directory_id, message.durable_state)
        else:
            self._listener.on_message(connection.peer, message)

    def drained(self, connection: Connection) -> None:
        """Report that the send buffer has room again."""
        if self._open.get(connection.peer) is connection:
            self._notify(lambda listener: listener.on_drained(connection.peer))

    def closed(self, connection: Connection) -> None:
        """Forget a connection."""
        self._all.pop(connection, None)
        peer = connection.peer
        if peer and self._open.get(peer) is connection:
            self._peer_states.note(peer, connection.hello.directory_id)
            del self._open[peer]
            log.info("lost the connection with %s", peer)
            self._notify(lambda listener: listener.on_disconnected(peer))

    def _check_certificate(self) -> None:
        tls = self._config.tls
        identity = check_files(tls.cert, tls.key, tls.ca, self._clock.now())
        if identity.name != self._config.name or GROUP_MEMBERS not in identity.groups:
            groups = ", ".join(identity.groups) or "no group"
            raise StartupError(
                f"the certificate {tls.cert} is for {identity.name!r} ({groups}), "
                f"not for the store member {self._config.name!r} ({GROUP_MEMBERS})"
            )

    def _known_state(self, hello: Hello) -> DurableState:
        """The last known state of a hello's sender."""
        connection = self._open.get(hello.name)
        if connection is not None:
            self._peer_states.note(hello.name, connection.hello.directory_id)
        return self._peer_states.of(hello.name, hello.directory_id)

    def _connection(self, expected: str = "") -> Connection:
        return Connection(self, self._hello, self._now, expected)

    def _hello(self) -> Hello:
        config = self._config
        return Hello(
            config.cluster_name,
            config.name,
            PROTOCOL,
            self._id,
            config.peer_address,
            config.client_address,
            self._admission.group,
            self._directory_id,
            self._peer_states.current_state(),
            self._level,
            answers=True,
        )

    def _keep_dialling(self) -> None:
        """A task for each peer at its address."""
        # An expected member, known only by address, dials those in its file, which may not include the leader.
        awaited = self._admission.awaited - {self._config.peer_address}
        addresses = self._admission.peers | {address: address for address in sorted(awaited)}
        for name, dialled in list(self._dialled.items()):
            if addresses.get(name) != dialled.address:
                dialled.task.cancel()
                del self._dialled[name]
        for name, address in addresses.items():
            if name not in self._dialled:
                task = spawn_supervised(functools.partial(self._dial, name, address), name=f"raft-dial-{name}")
                self._dialled[name] = _Dialled(address, task)

    def _notify(self, call: Callable[[Listener], None]) -> None:
        if self._listener is not None and not self._stopped:
            call(self._listener)

    async def _until_dial_due(self, peer: str, expected: str) -> None:
        """Wait until there is no connection with the peer, and it is this member's turn to make one."""
        while True:
            joins = not self._id and self._config.initial_state == "existing"
            connection = self._connection_to(peer)
            if connection is not None:
                await connection.gone.wait()
            elif expected and (expected > self._config.name or joins):
                return
            else:
                await asyncio.sleep(self._dead_after + _DIAL_TIMEOUT)
                if self._connection_to(peer) is None:
                    return

    def _connection_to(self, peer: str) -> Connection | None:
        """The connection with a peer, which may be known by its address alone."""
        by_address = (open_ for open_ in self._open.values() if open_.hello.peer_address == peer)
        return self._open.get(peer) or next(by_address, None)

    async def _dial(self, peer: str, address: str) -> None:
        """Maintain a connection to one peer, identified by name or, if it is only expected, by address."""
        expected = peer if peer != address else ""
        backoff = Backoff(base=0.1, cap=1.0)
        host, port = _split(address)
        loop = asyncio.get_running_loop()
        warned = False
        while True:
            await self._until_dial_due(peer, expected)
            try:
                # Read again each time: certificates are renewed while the member runs.
                context = client_context(self._config.tls)
                async with asyncio.timeout(_DIAL_TIMEOUT):
                    _, connection = await loop.create_connection(
                        lambda: self._connection(expected), host, port, ssl=context
                    )
            except (OSError, StartupError) as error:
                if not warned:
                    text = str(error) or type(error).__name__
                    log.warning("cannot reach %s at %s:%d and will keep trying: %s", peer, host, port, text)
                    warned = True
            else:
                await connection.gone.wait()
                if connection.peer:
                    backoff.reset()
                    warned = False
            await asyncio.sleep(backoff.next())

    async def _watch(self) -> None:
        """Ping all that are connected, and close dead connections."""
        while True:
            if not self._all:
                self._connected.clear()
                await self._connected.wait()
            await asyncio.sleep(until_tick(self._ping_every / 2))
            now = self._now()
            for connection in list(self._all):
                if connection.peer:
                    connection.ping(self._ping_every, self._peer_states.guaranteed_state)
                if now - connection.heard > self._dead_after:
                    connection.close(f"nothing received for {now - connection.heard:.1f} s")


async def close_server(server: asyncio.Server) -> None:
    """Stop listening. asyncio's own loop leaks a socket that it accepted in the iteration before `close`."""
    loop = asyncio.get_running_loop()
    try:
        if server.sockets and isinstance(loop, asyncio.SelectorEventLoop):
            for listening in server.sockets:
                loop.remove_reader(listening.fileno())
            await asyncio.sleep(0)
    finally:
        server.close()


def _split(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    try:
        return host.strip("[]"), int(port)
    except ValueError:
        raise StartupError(f"{address!r} is not an address of the form host:port") from None
