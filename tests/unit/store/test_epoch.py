"""Where a new epoch begins, and what it does to the state."""

from __future__ import annotations

import pytest

from kybern.pb.v1.store_pipe_pb2 import StoreCommand, StoreEpoch
from store.epoch import first_revision
from store.mvcc.dump import Loader, dump
from store.mvcc.state_machine import StoreMachine
from store.watch.hub import Watcher, WatchHub
from tests.unit.store.driver import Driver, delete, put

SECOND = 1_000_000
DAY = 86_400 * SECOND
NOW = 20_000 * DAY
# What a busy store writes in the ten seconds between two restores.
WRITES = 500_000


def test_any_backup_on_a_fresh_machine_begins_above_the_epoch_before() -> None:
    first = first_revision(NOW, 700, NOW - DAY, 0)
    second = first_revision(NOW + 10 * SECOND, first + 5, NOW + SECOND, 0)
    third = first_revision(NOW + 20 * SECOND, 700, NOW - DAY, 0)
    assert first + WRITES < second < third - WRITES


@pytest.mark.parametrize("clock", [0, NOW - DAY, NOW, NOW + 400 * 365 * DAY])
def test_wrong_clock_neither_lowers_the_revision_nor_exceeds_javascript_integers(clock: int) -> None:
    assert NOW + WRITES < first_revision(clock, 700, NOW - DAY, NOW) < 2**53
    assert NOW + WRITES < first_revision(clock, NOW, NOW, 0) < 2**53


def test_backup_from_an_epoch_ahead_of_the_clock_does_not_repeat_revisions() -> None:
    first, second = (first_revision(now, NOW + DAY, NOW - DAY, 0) for now in (NOW, NOW + 10 * SECOND))
    assert first + WRITES < second


def begin(store: Driver, revision: int, *, restored: bool) -> None:
    store.apply(StoreCommand(epoch=StoreEpoch(revision=revision, restored=restored)))


def test_first_proposal_renumbers_a_restored_state_and_later_ones_change_nothing() -> None:
    store = Driver()
    store.grant(5)
    for request in (put(b"b", b"1"), put(b"gone"), put(b"a", b"2", lease=5), delete(b"gone")):
        store.do(request)
    store.machine.restored = True
    # As every member finds it at its start.
    data, store.machine = b"".join(dump(store.machine)), StoreMachine()
    loader = Loader(store.machine)
    loader.feed(data)
    loader.finish()
    begin(store, NOW, restored=True)
    begin(store, NOW + DAY, restored=True)
    keys = store.machine.keys
    assert [(r.key, r.value, r.mod) for r in keys.live.values()] == [(b"a", b"2", NOW + 1), (b"b", b"1", NOW)]
    assert keys.revision == keys.compacted == NOW + 2
    store.revoke(5)
    assert store.items() == {b"b": b"1"}


@pytest.mark.parametrize("restored", [True, False])
def test_watch_from_the_lost_history_that_began_before_the_epoch_is_compacted(restored: bool) -> None:
    store = Driver()
    hub = WatchHub(store.machine.keys)
    store.machine.on_loaded(hub.reloaded)
    store.machine.restored = restored
    watcher = Watcher(1, b"a", b"", lambda _: None, next_revision=900)
    hub.add(watcher)
    begin(store, NOW, restored=restored)
    assert hub.take(watcher).compacted == NOW
