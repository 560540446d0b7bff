"""Snapshot files, and the configuration of members that restore them."""

from __future__ import annotations

from pathlib import Path

import pytest

from kybern.config.models import StoreConfig, Tls
from kybern.formats.snapshots import ChecksumTrailer
from store.mvcc.dump import dump
from store.mvcc.state_machine import StoreMachine
from store.ops.restore import RestoreOptions
from store.raft.interface import Levels
from tests.unit.store.driver import Driver, put, txn

MEMBERS = {"s1": "127.0.0.1:1", "s2": "127.0.0.1:2", "s3": "127.0.0.1:3"}


def filled() -> Driver:
    store = Driver()
    store.grant(5)
    for n in range(1000):
        store.do(put(b"k%d" % (n % 300), b"v%d" % n, lease=5 if n % 10 == 0 else 0))
    store.compact(400)
    store.batch(9, {1: txn(put(b"a", b"1"))})
    store.machine.alarms.activate(17, 1)
    return store


def sealed(machine: StoreMachine) -> bytes:
    seal = ChecksumTrailer()
    data = b"".join(dump(machine))
    seal.add(data)
    return data + seal.end()


def config(order: RestoreOptions) -> StoreConfig:
    """The member's configuration."""
    return StoreConfig(
        name=order.name,
        data_dir=order.data_dir,
        client_address="127.0.0.1:11",
        peer_address=order.members[order.name],
        members=dict(order.members),
        clients={},
        tls=Tls(cert=Path("c"), key=Path("k"), ca=Path("a")),
        cluster_name=order.cluster,
    )


def at_level(monkeypatch: pytest.MonkeyPatch, level: int) -> Driver:
    """A state of a group that has risen, in a version that can apply it."""
    monkeypatch.setattr("store.ops.state.StoreMachine", lambda: StoreMachine(Levels(1, level)))
    monkeypatch.setattr("store.ops.recover.StoreMachine", lambda: StoreMachine(Levels(1, level)))
    store = filled()
    store.machine.raise_level(level)
    return store
