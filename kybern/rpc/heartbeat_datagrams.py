"""The format of a heartbeat over UDP and of its answer. Pure.

A message on a gRPC stream costs the leader about ten times the CPU of a datagram, which at thousands of nodes is most
of a core. So a stream of heartbeats, whose mTLS has identified the node, hands it a session for datagrams:

    session id (8 bytes) | sequence number (8, big-endian) | kind (1) | keyed BLAKE2s of these (16)

They hold no secret. An answer is as long as its heartbeat, so the port amplifies nothing.
"""

from __future__ import annotations

import hashlib
import hmac
import secrets
import struct
from dataclasses import dataclass, field
from enum import IntEnum

ID_BYTES, _KEY_BYTES, _MAC_BYTES = 8, 32, 16
_HEAD = struct.Struct(f"!{ID_BYTES}sQB")
SIZE = _HEAD.size + _MAC_BYTES


class Kind(IntEnum):
    """What a datagram says."""

    HEARTBEAT = 1
    ACCEPTED = 2
    REFUSED = 3


@dataclass(frozen=True, slots=True)
class Session:
    """What the two ends of one stream share."""

    id: bytes = field(default_factory=lambda: secrets.token_bytes(ID_BYTES))
    key: bytes = field(default_factory=lambda: secrets.token_bytes(_KEY_BYTES), repr=False)

    def encode(self, sequence: int, kind: Kind) -> bytes:
        """A datagram."""
        head = _HEAD.pack(self.id, sequence, kind)
        return head + self._mac(head)

    def decode(self, datagram: bytes) -> tuple[int, int] | None:
        """The sequence number and the kind; None unless the datagram was made with this session's key."""
        head, mac = datagram[: _HEAD.size], datagram[_HEAD.size :]
        if len(datagram) != SIZE or not hmac.compare_digest(mac, self._mac(head)):
            return None
        _, sequence, kind = _HEAD.unpack(head)
        return sequence, kind

    def _mac(self, head: bytes) -> bytes:
        # A MAC by design (RFC 7693), at a fraction of the cost of setting up OpenSSL's HMAC for each datagram.
        return hashlib.blake2s(head, key=self.key, digest_size=_MAC_BYTES).digest()
