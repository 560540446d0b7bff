"""A machine's claim on a Node, which says that this machine is the node. Pure.

Agents write the claim, and masters enforce it, so that two machines with the same name cannot both act as the node.

A second machine that runs under the same name, such as a cloned VM, announces itself as a `Twin`. An agent sends its
registration, which names its claim, with its heartbeats and writes, and the masters check it with `is_current`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, TypeVar

import msgspec

# Annotations of a Node: its `Claim` and its `Twin`, as JSON.
CLAIM: Final = "kybern.io/claim"
TWIN: Final = "kybern.io/twin"
# The key of the gRPC metadata that carries an agent's `Claim.registration`, and its value while the agent holds no
# claim.
REGISTRATION: Final = "kybern-registration"
UNREGISTERED: Final = "none"
_MAX_GENERATION_DIGITS = 19

T = TypeVar("T")


class Claim(msgspec.Struct, frozen=True):
    """The record of which machine holds a Node. Each claim has a higher generation than the one that it replaces."""

    generation: int
    # Identifies the holding machine until its next boot.
    token: str
    # Identifies the holding machine across boots.
    machine: str = ""
    address: str = ""

    def registration(self, uid: str) -> str:
        """Return the text with which the holder identifies itself in its heartbeats and writes. `uid` is the Node's."""
        return f"{uid}/{self.generation}/{self.token}"


class Twin(msgspec.Struct, frozen=True):
    """Another machine that runs an agent under the node's name. Its agent renews this record periodically."""

    address: str
    time: str
    # The generation of the claim that the twin would take over if its holder gave no sign of life. None once the twin
    # has been refused.
    asks: int | None = None


def claim_of(annotations: Mapping[str, str]) -> Claim | None:
    """Return the claim in a Node's annotations; None if there is none that can be read."""
    return _decode(annotations.get(CLAIM), Claim)


def twin_of(annotations: Mapping[str, str]) -> Twin | None:
    """Return the twin in a Node's annotations; None if there is none that can be read."""
    return _decode(annotations.get(TWIN), Twin)


def _decode(annotation: str | None, kind: type[T]) -> T | None:
    try:
        return msgspec.json.decode(annotation, type=kind) if annotation else None
    except msgspec.DecodeError:
        return None


def encode(value: Claim | Twin) -> str:
    """Return a claim or a twin as the value of its annotation."""
    return msgspec.json.encode(value).decode()


def is_current(registration: str, uid: str, claim: Claim | None) -> bool:
    """Return whether an agent with this registration may act as the Node that has this uid and claim.

    A later generation than the Node's is accepted too: either the caller's cache lags behind, or the store was
    restored.

    Kubelets send no registration.
    """
    if not registration or claim is None:
        return registration != UNREGISTERED
    claimed, _, rest = registration.partition("/")
    generation, _, token = rest.partition("/")
    if claimed != uid or not generation.isdecimal() or len(generation) > _MAX_GENERATION_DIGITS:
        return False
    return token == claim.token or int(generation) > claim.generation
