"""A machine's claim on a Node, which says that this machine is the node. Agents write it, masters enforce it. Pure."""

from __future__ import annotations

from typing import Final

import msgspec

# On a Node: its `Claim`, as JSON.
CLAIM: Final = "kybern.io/claim"


class Claim(msgspec.Struct, frozen=True):
    """Each claim on a Node has a higher generation than the one that it replaces, and a random token."""

    generation: int
    token: str

    def registration(self, uid: str) -> str:
        """What the holder sends with its heartbeats and writes; `uid` is the Node's."""
        return f"{uid}/{self.generation}/{self.token}"


def parse(annotation: str | None) -> Claim | None:
    """The claim in an annotation; None if there is none that can be read."""
    try:
        return msgspec.json.decode(annotation, type=Claim) if annotation else None
    except msgspec.DecodeError:
        return None


def is_current(registration: str, uid: str, claim: Claim | None) -> bool:
    """Whether an agent with this registration speaks for the Node with this uid and claim.

    Kubelets and the agents of 0.1.0 and 0.2.0 send none. A later generation than the Node's is current too: the reader
    lags behind, or the store was restored.
    """
    if not registration or claim is None or registration == claim.registration(uid):
        return True
    claimed, _, rest = registration.partition("/")
    generation = rest.partition("/")[0]
    return claimed == uid and generation.isdecimal() and len(generation) < 20 and int(generation) > claim.generation
