"""Two DRBD 8.4 devices and the connection between them, as far as safety depends on them. Pure.

It follows Linux 6.12's drbd_state.c and drbd_receiver.c, with `fencing resource-and-stonith`, `on-io-error detach`,
`on-no-data-accessible suspend-io` and a helper that fences nobody.
Each side notices the end of a connection or of a resynchronization by itself.
Where the kernel goes on before its metadata is written, a fault can undo that change.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from node.volumes.replicated.protocol import Action, Copy, Disk, Link
from tests.property.node.replication.interning import interned

_JUST_CREATED = 1


@interned
class Side(NamedTuple):
    # In the kernel's memory.
    up: bool = False
    primary: bool = False
    disk: Disk = Disk.NONE
    link: Link = Link.STANDALONE
    peer_disk: Disk = Disk.NONE
    frozen: bool = False
    mounted: bool = False
    discards: bool = False
    paused: bool = False
    # Its shared secret has been changed to one that nobody knows.
    sealed: bool = False
    # In the metadata: the disk's state, whether the peer is known to be worse, the current UUID, the bitmap's UUID
    # (0 for none), and whether it has gone down as a primary.
    stored: Disk = Disk.INCONSISTENT
    peer_outdated: bool = False
    generation: int = _JUST_CREATED
    base: int = 0
    crashed: bool = False
    # What the disk still has as `generation`, `base` and `peer_outdated`, while a change of them is being written.
    unwritten: tuple[int, int, bool] | None = None
    # Whether its data has every write that was acknowledged.
    complete: bool = True

    @property
    def copy(self) -> Copy | None:
        uuids = (self.generation, self.base) if self.link is not Link.CONNECTED and self.disk is not Disk.NONE else ()
        state = (self.primary, self.disk, self.link, self.peer_disk, self.frozen, self.mounted, self.paused)
        return Copy(*state, *uuids) if self.up else None

    def with_disk(self, disk: Disk) -> Side:
        return self._replace(disk=disk, stored=min(disk, Disk.CONSISTENT))

    def writing(self, before: Side) -> Side:
        old = before.unwritten or (before.generation, before.base, before.peer_outdated)
        return self._replace(unwritten=old if old != (self.generation, self.base, self.peer_outdated) else None)

    @property
    def is_writing(self) -> bool:
        return self.unwritten is not None and self.disk is not Disk.NONE

    def written(self) -> Side:
        return self._replace(unwritten=None) if self.is_writing else self

    def interrupted(self) -> Side:
        generation, base, peer_outdated = self.unwritten or (self.generation, self.base, self.peer_outdated)
        return self._replace(generation=generation, base=base, peer_outdated=peer_outdated, unwritten=None)

    def seeing(self, peer_disk: Disk) -> Side:
        known = self.peer_outdated if self.disk is Disk.NONE else peer_disk in (Disk.INCONSISTENT, Disk.OUTDATED)
        return self._replace(peer_disk=peer_disk, peer_outdated=known)


@interned
class Pair(NamedTuple):
    a: Side = Side()
    b: Side = Side()
    # Whether the TCP connection stands.
    wire: bool = False

    def mirrored(self) -> Pair:
        return Pair(self.b, self.a, self.wire)


def _unused_uuid(*sides: Side) -> int:
    return 1 + max(max(side.generation, side.base, *(side.unwritten or ())) for side in sides)


def _renewed(side: Side, other: Side) -> Side:
    """With a new current UUID, while the bitmap takes the old one."""
    return side._replace(generation=_unused_uuid(side, other), base=side.generation)


def _rotated(side: Side, other: Side) -> Side:
    """The kernel begins no generation while the bitmap has a UUID, which it also has during a resynchronization."""
    return _renewed(side, other) if side.disk is Disk.UP_TO_DATE and not side.base else side


def _disconnected(side: Side, other: Side, link: Link, *, fencing: bool) -> Side:
    if side.link is not Link.CONNECTED:
        return side._replace(link=link)
    worse = side.peer_disk in (Disk.INCONSISTENT, Disk.OUTDATED)
    freezes = side.primary and (side.disk is Disk.NONE or (fencing and not worse))
    side = side._replace(link=link, peer_disk=side.peer_disk if worse else Disk.NONE, frozen=side.frozen or freezes)
    return _rotated(side, other) if side.primary and not side.frozen else side


def perform(pair: Pair, action: Action, *, fencing: bool = True) -> Pair | None:
    """After an action on side a; None if the kernel refuses it."""
    a, b, wire = pair
    if action is Action.START:
        disk = Disk.UP_TO_DATE if a.stored is Disk.CONSISTENT and (a.peer_outdated or not fencing) else a.stored
        peer_disk = Disk.OUTDATED if a.peer_outdated else Disk.NONE
        return None if a.up else Pair(a._replace(up=True, disk=disk, peer_disk=peer_disk), b, wire)
    if action is Action.THAW:
        # The writes that were waiting are acknowledged.
        return acknowledge(Pair(_rotated(a, b)._replace(frozen=False), b, wire))
    if action is Action.STOP:
        return power_cut(pair)
    if not a.up:
        return None
    if action in (Action.RESYNC, Action.END_RESYNC):
        return Pair(a._replace(sealed=action is Action.RESYNC, paused=action is Action.END_RESYNC), b, wire)
    if action is Action.RENEW:
        return Pair(_renewed(a, b), b, wire) if a.link is Link.STANDALONE and a.disk is not Disk.NONE else None
    return _change(pair, action, fencing=fencing)


def _change(pair: Pair, action: Action, *, fencing: bool) -> Pair | None:
    (a, b, wire), new = pair, None
    match action:
        case Action.DISCONNECT:
            new, wire = _disconnected(a, b, Link.STANDALONE, fencing=fencing), False
        case Action.CONNECT | Action.CONNECT_AS_STALE if a.link is Link.STANDALONE:
            new = a._replace(
                link=Link.CONNECTING, discards=action is Action.CONNECT_AS_STALE, paused=True, sealed=False
            )
        case Action.OUTDATE if a.disk > Disk.OUTDATED:
            new = a.with_disk(Disk.OUTDATED)
        case Action.INITIALIZE if wire and a.disk is b.disk is Disk.INCONSISTENT:
            new, b = (s.with_disk(Disk.UP_TO_DATE).seeing(Disk.UP_TO_DATE)._replace(generation=2) for s in (a, b))
        case Action.PROMOTE if a.disk is Disk.UP_TO_DATE and not (a.link is Link.CONNECTED and b.primary):
            alone = a.link is not Link.CONNECTED or not wire
            if not alone and b.disk is Disk.UP_TO_DATE:
                # The peer must agree. The thread that answers has handled the end of a resynchronization before.
                b = (_ended(b) if b.peer_disk is Disk.INCONSISTENT else b).written()
            if not (alone and fencing and a.peer_disk not in (Disk.INCONSISTENT, Disk.OUTDATED)):
                new = (_rotated(a, b) if alone or a.peer_disk is Disk.NONE else a)._replace(
                    primary=True, discards=False
                )
        case Action.PROMOTE_ALONE if a.disk is not Disk.NONE:
            new = _rotated(a, b) if a.disk is Disk.UP_TO_DATE else _renewed(a, b)
            new = new.with_disk(Disk.UP_TO_DATE).seeing(Disk.OUTDATED)._replace(primary=True, discards=False)
        case Action.MOUNT if a.primary and not a.frozen:
            new = a._replace(mounted=True)
        case Action.DEMOTE if not a.frozen:
            new = a._replace(primary=False, mounted=False)
    return Pair(new, b, wire) if new is not None else None


def power_cut(pair: Pair) -> Pair:
    """Of side a."""
    a = pair.a.interrupted()
    kept = {name: getattr(a, name) for name in ("stored", "peer_outdated", "generation", "base", "complete")}
    return Pair(Side(**kept, crashed=a.crashed or a.primary), pair.b, False)


def disk_failure(pair: Pair) -> Pair:
    """Of side a. Its metadata stays as it is, and says nothing of it later."""
    a, b, wire = pair
    if wire:
        b = (_rotated(b, a) if a.primary or b.primary else b).seeing(Disk.NONE).writing(b)
    frozen = a.frozen or (a.primary and a.peer_disk is not Disk.UP_TO_DATE)
    return Pair(a._replace(disk=Disk.NONE, crashed=a.crashed or a.primary, frozen=frozen), b, wire)


def acknowledge(pair: Pair) -> Pair:
    """After side a has been asked to write."""
    a, b, wire = pair
    waits_for_peer = a.link is Link.CONNECTED and a.peer_disk is not Disk.NONE
    if not a.mounted or a.frozen or (waits_for_peer and not wire):
        return pair
    here, there = a.disk is not Disk.NONE, wire and b.disk is not Disk.NONE
    if not (here or (there and a.peer_disk is Disk.UP_TO_DATE)):
        return pair
    return Pair(a._replace(complete=a.complete and here), b._replace(complete=b.complete and there), wire)


def serves_stale_data(pair: Pair) -> bool:
    """Whether an application on side a could read a state without an acknowledged write."""
    a, b, wire = pair
    if not a.mounted or a.frozen or (a.link is Link.CONNECTED and not wire):
        return False
    return not (a.complete if a.disk is not Disk.NONE else b.complete or not wire or b.disk is not Disk.UP_TO_DATE)


def by_itself(pair: Pair, *, fencing: bool = True) -> Iterator[Pair]:
    """What the kernel of side a may do next."""
    a, b, wire = pair
    if a.is_writing:
        # One thread does both, so the metadata is written before the kernel's next change.
        yield Pair(a.written(), b, wire)
        return
    if a.link is Link.CONNECTED and not wire:
        yield Pair(_disconnected(a, b, Link.CONNECTING, fencing=fencing), b, wire)
    if a.link is b.link is Link.CONNECTING:
        yield _handshake(pair)
    if wire and a.disk is Disk.INCONSISTENT and b.disk is Disk.UP_TO_DATE and not (a.paused or b.paused):
        equal = a._replace(complete=b.complete, generation=b.generation, base=0, crashed=False)
        yield Pair(equal.with_disk(Disk.UP_TO_DATE), b, wire)
    if wire and a.peer_disk is Disk.INCONSISTENT and b.disk is Disk.UP_TO_DATE is a.disk:
        yield Pair(_ended(a), b, wire)


def _ended(source: Side) -> Side:
    """After the source has learnt that its resynchronization has ended."""
    return source.seeing(Disk.UP_TO_DATE)._replace(base=0, crashed=False).writing(source)


def _handshake(pair: Pair) -> Pair:
    a, b, _ = pair
    refused = Pair(a._replace(link=Link.STANDALONE), b._replace(link=Link.STANDALONE), False)
    if a.sealed or b.sealed:
        return refused
    if Disk.NONE in (a.disk, b.disk):
        # A primary without a disk connects only to the generation that it had.
        other_generation = a.generation != b.generation and any(s.primary and s.disk is Disk.NONE for s in (a, b))
        if other_generation or (a.primary and b.primary):
            return refused
        return _connected(a, b)
    if a.disk is b.disk is Disk.INCONSISTENT:
        return _connected(a, b)
    source = _source(a, b)
    if (a.primary and b.primary) or source == "split":
        return refused
    if source == "b":
        return _handshake(pair.mirrored()).mirrored()
    if source == "a":
        # The resynchronization has a UUID of its own. Until the source has seen the end, it is the source again.
        a = a.with_disk(Disk.UP_TO_DATE)._replace(base=_unused_uuid(a, b))
        b = b.with_disk(Disk.INCONSISTENT)._replace(generation=a.base, base=0)
        return refused if b.primary else _connected(a, b)
    if b.frozen and a.disk is Disk.CONSISTENT:
        return _handshake(pair.mirrored()).mirrored()
    if a.frozen and b.disk is Disk.CONSISTENT:
        # "Can not thaw IO with an only Consistent peer": it completes its pending writes, and hangs up. The peer may
        # have found itself up to date by then.
        b = b.with_disk(Disk.UP_TO_DATE)._replace(complete=b.complete and not a.mounted)
        return Pair(_rotated(a, b), b, False)
    return _connected(a.with_disk(Disk.UP_TO_DATE), b.with_disk(Disk.UP_TO_DATE))


def _source(a: Side, b: Side) -> str:
    """As the handshake in drbd_receiver.c chooses."""
    if Disk.INCONSISTENT in (a.disk, b.disk):
        return "b" if a.disk is Disk.INCONSISTENT else "a"
    if a.generation != b.generation:
        if a.generation == b.base or b.generation == a.base:
            return "b" if a.generation == b.base else "a"
        return "split" if a.discards == b.discards else "b" if a.discards else "a"
    if a.base or b.base:
        return "a" if a.base else "b"
    if a.crashed or b.crashed:
        return "a" if a.primary or (a.crashed and not b.primary) else "b"
    return ""


def _connected(a: Side, b: Side) -> Pair:
    # "D_CONSISTENT and D_OUTDATED vanish when we get connected", even to a peer that has no disk to compare.
    a, b = (side.with_disk(Disk.UP_TO_DATE) if side.disk >= Disk.OUTDATED else side for side in (a, b))

    def join(side: Side, other: Side) -> Side:
        side = _rotated(side, other) if other.disk is Disk.NONE and (side.primary or other.primary) else side
        # "The discard_my_data flag is a single-shot modifier to the next connection attempt".
        return side._replace(link=Link.CONNECTED, frozen=False, discards=False).seeing(other.disk)

    return Pair(join(a, b), join(b, a), True)


def renumbered(pair: Pair) -> tuple[Pair, tuple[tuple[int, int], ...]]:
    """With the smallest numbers as UUIDs, since only their equality matters; and the new number of each UUID."""
    numbers = {0: 0}

    def number(uuid: int) -> int:
        return numbers.setdefault(uuid, len(numbers))

    def of_side(side: Side) -> Side:
        old = side.unwritten
        if side.link is Link.STANDALONE:
            # These are options of a connection, and the next one brings its own.
            side = side._replace(discards=False, sealed=False)
        side = side._replace(generation=number(side.generation), base=number(side.base))
        return side._replace(unwritten=(number(old[0]), number(old[1]), old[2])) if old else side

    return Pair(of_side(pair.a), of_side(pair.b), pair.wire), tuple(numbers.items())
