"""Leases and their attached keys. For timing, see `store.server.lease_expiry`."""

from __future__ import annotations

from dataclasses import dataclass, field

# Seconds. The shortest must outlast a change of leader; the longest is etcd's.
MIN_TTL = 2
MAX_TTL = 9_000_000_000


@dataclass(slots=True)
class Lease:
    """A lease of `ttl` seconds.

    Two fields detect a stale expiry: `renewals` counts renewals, and `granted` is the index of the granting command (0
    if unknown), which distinguishes leases that reuse an id.
    """

    id: int
    ttl: int
    renewals: int = 0
    keys: set[bytes] = field(default_factory=set)
    granted: int = 0


class LeaseTable:
    """All leases by id."""

    def __init__(self) -> None:
        self.leases: dict[int, Lease] = {}

    def __contains__(self, lease: int) -> bool:
        return lease in self.leases

    def get(self, lease: int) -> Lease | None:
        """Look up a lease by id."""
        return self.leases.get(lease)

    def grant(self, lease: int, ttl: int, command: int) -> Lease:
        """Add a lease with an unused id. `command` is the index of the granting command."""
        added = Lease(lease, max(ttl, MIN_TTL), granted=command)
        self.leases[lease] = added
        return added

    def end(self, lease: int) -> None:
        """Remove a lease."""
        self.leases.pop(lease, None)

    def move(self, key: bytes, old: int, new: int) -> None:
        """Move a key from lease `old` to lease `new` (0 for none)."""
        if old == new:
            return
        if old and (was := self.leases.get(old)) is not None:
            was.keys.discard(key)
        if new and (now := self.leases.get(new)) is not None:
            now.keys.add(key)
