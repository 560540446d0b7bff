"""Alarms: conditions that need an operator. Replicated, so that all members reject the same commands.

A member raises NOSPACE when its quota is exceeded, and it stays until disarmed. Meanwhile, commands that grow the store
are rejected; deletions, compactions and reads still work.
"""

from __future__ import annotations

from collections.abc import Iterable

from kybern.pb.etcd import kv_pb2, maintenance_pb2
from kybern.pb.v1.store_pipe_pb2 import StoreCommand

NOSPACE = maintenance_pb2.NOSPACE

# A member id and an alarm type.
Alarm = tuple[int, int]


class AlarmTable:
    """The active alarms."""

    def __init__(self) -> None:
        self._on: set[Alarm] = set()

    @property
    def no_space(self) -> bool:
        """Whether any member is out of space."""
        return bool(self._on) and any(kind == NOSPACE for _, kind in self._on)

    def matching(self, member: int = 0, kind: int = maintenance_pb2.NONE) -> list[Alarm]:
        """Alarms of a member (0: of any) and of a kind (NONE: of any), in order."""
        return sorted(a for a in self._on if member in (0, a[0]) and kind in (maintenance_pb2.NONE, a[1]))

    def activate(self, member: int, kind: int) -> list[Alarm]:
        """Raise an alarm; it may be on already."""
        self._on.add((member, kind))
        return [(member, kind)]

    def deactivate(self, member: int, kind: int) -> list[Alarm]:
        """Clear the alarms that match; returns them."""
        cleared = self.matching(member, kind)
        self._on.difference_update(cleared)
        return cleared

    def replace(self, alarms: Iterable[Alarm]) -> None:
        """Replace the active alarms."""
        self._on = set(alarms)


def grows(command: StoreCommand) -> bool:
    """Whether a command can make the store larger."""
    match command.WhichOneof("command"):
        case "delete_range" | "compact" | "lease_revoke" | "lease_renew" | "alarm":
            return False
        case "txn":
            return txn_grows(command.txn)
        case "batch":
            return any(txn_grows(txn) for txn in command.batch.txns)
        case "calls":
            return any(call.HasField("swap") or txn_grows(call.txn) for call in command.calls.calls)
        case _:
            return True


def txn_grows(request: kv_pb2.TxnRequest) -> bool:
    """Whether either branch of a transaction sets a key, as etcd judges it."""
    return any(
        op.HasField("request_put") or (op.HasField("request_txn") and txn_grows(op.request_txn))
        for branch in (request.success, request.failure)
        for op in branch
    )
