"""Netlink: many requests in one message to the kernel, each answered by an acknowledgement.

pyroute2 knows the messages (how a link or a route is laid out). Sending them is done here: a pod is wired in two system
calls when its requests go out together, and a socket can be opened inside another network namespace without a child
process.

Everything blocks for the fraction of a millisecond that the kernel takes; call it in the thread that owns the socket.
"""

from __future__ import annotations

import ctypes
import errno
import os
import socket
import struct
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

from pyroute2.netlink import (
    NLM_F_ACK,
    NLM_F_CREATE,
    NLM_F_DUMP,
    NLM_F_EXCL,
    NLM_F_REPLACE,
    NLM_F_REQUEST,
    nlmsg,
)

T = TypeVar("T")
M = TypeVar("M", bound=nlmsg)

CREATE = NLM_F_CREATE
EXCLUSIVE = NLM_F_CREATE | NLM_F_EXCL
REPLACE = NLM_F_CREATE | NLM_F_REPLACE

Attributes = Sequence[tuple[str, Any]]

_NLMSG_ERROR = 2
_NLMSG_DONE = 3
_HEADER = struct.Struct("=IHHII")
_ATTRIBUTE = struct.Struct("=HH")
_CLONE_NEWNET = 0x40000000
# A dump's answers and a batch's acknowledgements must fit (netlink(7): the kernel drops what does not).
_RECEIVE_BUFFER = 1 << 20
_READ = 1 << 18
# The kernel answers within the system call; an answer that takes longer was lost.
_TIMEOUT = 5.0


class NetlinkError(OSError):
    """The kernel refused a request; `errno` is its reason, `strerror` names what was asked for as well."""

    def __init__(self, code: int, what: str) -> None:
        super().__init__(code, f"{what}: {os.strerror(code)}")


@dataclass(frozen=True)
class Request:
    """One request. `ignore` lists error codes that mean that there was nothing to do."""

    what: str
    type: int
    message: nlmsg
    flags: int = 0
    ignore: frozenset[int] = frozenset()

    def encode(self, sequence: int, flags: int) -> bytes:
        """The bytes for the kernel."""
        header = self.message["header"]
        header["type"] = self.type
        header["flags"] = NLM_F_REQUEST | self.flags | flags
        header["sequence_number"] = sequence
        self.message.reset()
        self.message.encode()
        return bytes(self.message.data)


def message(kind: type[M], fields: Mapping[str, int], attributes: Attributes = ()) -> M:
    """A message of pyroute2 with its fixed fields and attributes set."""
    built = kind()
    built.update(fields)
    built["attrs"] = list(attributes)
    return built


def read(kind: type[M], data: bytes) -> M:
    """Parse a message returned by `Netlink.dump` or `Netlink.get`."""
    parsed = kind(data)
    parsed.decode()
    return parsed


def raw_attributes(data: bytes, fixed: int) -> dict[int, bytes]:
    """A message's top-level attributes by number, undecoded; `fixed` is the size of its fixed fields in bytes."""
    attributes = {}
    offset = _HEADER.size + fixed
    while offset + _ATTRIBUTE.size <= len(data):
        length, number = _ATTRIBUTE.unpack_from(data, offset)
        if length < _ATTRIBUTE.size:
            break
        attributes[number] = data[offset + _ATTRIBUTE.size : offset + length]
        offset += (length + 3) & ~3
    return attributes


class Netlink:
    """A socket of one netlink family, in the network namespace that the calling thread is in."""

    def __init__(self, family: int = socket.NETLINK_ROUTE, groups: int = 0) -> None:
        """`groups`: the multicast groups whose events the socket gets (see `events`)."""
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, family)
        self._socket.bind((0, groups))
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER)
        self._socket.settimeout(_TIMEOUT)
        self._sequence = 0

    def __enter__(self) -> Netlink:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()

    def fileno(self) -> int:
        """The socket's descriptor, for a loop that waits for events."""
        return self._socket.fileno()

    def events(self) -> list[tuple[int, bytes]]:
        """The next events that came in, as message type and message; see `read`.

        Raises:
            OSError: ENOBUFS when some were lost.
        """
        return [(kind, data) for kind, _, data in self._receive()]

    def run(self, *requests: Request) -> None:
        """Send the requests as one batch; the kernel runs them in order and continues after an error.

        Raises:
            NetlinkError: for the first refused request.
        """
        if not requests:
            return
        waiting: dict[int, Request] = {}
        data = bytearray()
        for request in requests:
            self._sequence += 1
            waiting[self._sequence] = request
            data += request.encode(self._sequence, NLM_F_ACK)
        self._socket.send(data)
        failed: NetlinkError | None = None
        while waiting:
            for kind, sequence, answer in self._receive():
                pending = waiting.pop(sequence, None) if kind == _NLMSG_ERROR else None
                code = _error(answer) if pending is not None else 0
                if pending is not None and code and code not in pending.ignore and failed is None:
                    failed = NetlinkError(code, pending.what)
        if failed is not None:
            raise failed

    def run_raw(self, what: str, encode: Callable[[int], bytes]) -> None:
        """Send one request that `encode` lays out for a sequence number, with NLM_F_ACK among its flags.

        Raises:
            NetlinkError: when the kernel refuses.
        """
        self._sequence += 1
        self._socket.send(encode(self._sequence))
        while True:
            for kind, sequence, answer in self._receive():
                if sequence == self._sequence and kind == _NLMSG_ERROR:
                    if code := _error(answer):
                        raise NetlinkError(code, what)
                    return

    def dump(self, request: Request) -> Iterator[bytes]:
        """Every object of the list that the request asks for; see `read`.

        Raises:
            NetlinkError: when the kernel refuses.
        """
        yield from self.dump_raw(request.what, lambda sequence: request.encode(sequence, NLM_F_DUMP))

    def dump_raw(self, what: str, encode: Callable[[int], bytes]) -> Iterator[bytes]:
        """Like `dump`, for a request that `encode` builds from a sequence number."""
        self._sequence += 1
        self._socket.send(encode(self._sequence))
        while True:
            for kind, sequence, answer in self._receive():
                if sequence != self._sequence:
                    continue
                if kind == _NLMSG_DONE:
                    return
                if kind == _NLMSG_ERROR:
                    raise NetlinkError(_error(answer), what)
                yield answer

    def get(self, request: Request) -> bytes:
        """The one object that the request asks for; see `read`.

        Raises:
            NetlinkError: when the kernel refuses, for example with ENODEV.
        """
        self._sequence += 1
        self._socket.send(request.encode(self._sequence, 0))
        while True:
            for kind, sequence, answer in self._receive():
                if sequence != self._sequence:
                    continue
                if kind == _NLMSG_ERROR:
                    raise NetlinkError(_error(answer), request.what)
                return answer

    def _receive(self) -> list[tuple[int, int, bytes]]:
        try:
            data = self._socket.recv(_READ)
        except TimeoutError:
            raise NetlinkError(errno.ETIMEDOUT, "waiting for the kernel's answer") from None
        messages = []
        offset = 0
        while offset + _HEADER.size <= len(data):
            length, kind, _, sequence, _ = _HEADER.unpack_from(data, offset)
            if length < _HEADER.size:
                break
            messages.append((kind, sequence, data[offset : offset + length]))
            offset += (length + 3) & ~3
        return messages


def in_namespace(namespace: int, work: Callable[[], T]) -> T:
    """What `work` returns when it runs in the network namespace of that file descriptor.

    setns(2) moves only the calling thread. A throwaway thread need not switch back, and avoids forking a threaded
    process.

    Raises:
        OSError: when the namespace cannot be entered; whatever `work` raises.
    """
    results: list[T] = []
    errors: list[Exception] = []

    def enter() -> None:
        try:
            _enter(namespace)
            results.append(work())
        except Exception as error:
            errors.append(error)

    thread = threading.Thread(target=enter, name="namespace", daemon=True)
    thread.start()
    thread.join()
    if errors:
        raise errors[0]
    return results[0]


def _enter(namespace: int) -> None:
    if _libc.setns(namespace, _CLONE_NEWNET) != 0:
        raise NetlinkError(ctypes.get_errno(), "entering the network namespace")


def _error(answer: bytes) -> int:
    code: int = struct.unpack_from("=i", answer, _HEADER.size)[0]
    return -code


_libc = ctypes.CDLL(None, use_errno=True)
