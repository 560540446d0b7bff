"""The protocol under every order of steps and faults; and that the checker notices a rule that is missing."""

import dataclasses
import functools

import pytest
from msgspec.structs import replace

from kybern.api.records.replication import Move, Policy, Replication, Standing
from node.volumes.replicated import protocol
from node.volumes.replicated.protocol import Action, Copy, Disk, Link, Step
from tests.property.node.replication.checker import Checker
from tests.seeds import tiered

LOSS = r"^(stale data is served|an acknowledged write is lost)"


@pytest.mark.parametrize("min_copies", tiered([1, 2]))
@pytest.mark.parametrize(("faults", "restore"), [(2, False), (1, True)])
def test_no_acknowledged_write_is_lost_and_the_volume_recovers(min_copies, faults, restore):
    assert Checker(min_copies=min_copies).run(faults, restore=restore) > 10_000


def forgets_a_failed_disk(record, node, copy, facts):
    step = protocol.decide(record, node, copy, facts)
    return Step(action=Action.STOP) if step and step.record and step.record.failed else step


def keeps_its_generation(record, node, copy, facts):
    step = protocol.decide(record, node, copy, facts)
    is_renewal = step == Step(action=Action.RENEW)
    return protocol.decide(replace(record, generations=()), node, copy, facts) if is_renewal else step


def trusts_a_restored_record(record, node, copy, facts):
    return protocol.decide(record, node, copy, dataclasses.replace(facts, unconfirmed=False))


def connects_unasked(record, node, copy, facts):
    step = protocol.decide(record, node, copy, facts)
    unasked = record.standing is Standing.SYNCING and not record.waiting
    return Step(action=Action.CONNECT) if unasked and step == Step(record.settled(Standing.STALE)) else step


def trusts_a_restored_request(record, node, copy, facts):
    is_ahead = copy and copy.primary and copy.base
    return (trusts_a_restored_record if is_ahead else protocol.decide)(record, node, copy, facts)


def connects_to_a_deposed_primary(record, node, copy, facts):
    doubts = copy and facts.unconfirmed and node == record.primary and record.standing is Standing.STALE
    return Step(replace(record, standing=Standing.SYNCING)) if doubts else protocol.decide(record, node, copy, facts)


def forgets_a_failed_disk_after_a_restore(record, node, copy, facts):
    forgets = copy and copy.disk is Disk.NONE and record.standing is Standing.STALE
    return Step(action=Action.STOP) if forgets else protocol.decide(record, node, copy, facts)


def trusts_a_restored_failure(record, node, copy, facts):
    step = protocol.decide(record, node, copy, facts)
    is_repeated = record.failed and step == Step(replace(record, generations=()))
    return protocol.decide(replace(record, generations=()), node, copy, facts) if is_repeated else step


@functools.cache
def states_with_every_rule(order, restore, min_copies):
    """Two rules close windows of the same faults, and that search takes seconds."""
    # Checking the recovery would double the time of the longest searches.
    return Checker(min_copies=min_copies, order=order, recovery=len(order) < 4).run(len(order), restore=restore)


@pytest.mark.parametrize(
    ("careless", "order", "restore", "min_copies"),
    [
        (forgets_a_failed_disk, ["disk", "power"], False, 1),
        (keeps_its_generation, ["power", "connection", "disk"], False, 1),
        (trusts_a_restored_record, ["connection", "move"], True, 1),
        (connects_unasked, ["power", "connection", "restore", "disk"], True, 1),
        (trusts_a_restored_request, ["power", "connection", "restore", "disk"], True, 1),
        (connects_to_a_deposed_primary, ["move", "restore", "disk", "power"], True, 2),
        (forgets_a_failed_disk_after_a_restore, ["disk", "power", "restore"], True, 1),
        (trusts_a_restored_failure, ["restore", "disk", "power"], True, 1),
    ],
)
def test_a_window_is_open_without_its_rule_and_closed_with_it(careless, order, restore, min_copies):
    with pytest.raises(AssertionError, match=LOSS):
        Checker(min_copies=min_copies, decide=careless, order=order, recovery=False).run(len(order), restore=restore)
    assert states_with_every_rule(tuple(order), restore, min_copies) > 1000


def test_a_connection_confirms_no_record_while_the_other_copy_may_serve():
    """After a handover and a restore, the record names the secondary, which must not go on alone."""
    record = Replication("/", 1, "", Policy(), "a", "b", standing=Standing.CURRENT)
    connected = Copy(disk=Disk.UP_TO_DATE, link=Link.CONNECTED, peer_disk=Disk.UP_TO_DATE)
    assert not protocol.confirms(record, "a", connected, 0, 0)
    assert protocol.confirms(record, "a", dataclasses.replace(connected, primary=True), 0, 0)


def test_a_failed_disk_that_leaves_no_trace_cannot_be_told_from_a_power_cut():
    with pytest.raises(AssertionError, match=LOSS):
        Checker(order=["disk", "power", "power"], untraceable=True, recovery=False).run(faults=3)


def thaws_without_the_record(record, node, copy, facts):
    return Step(action=Action.THAW) if copy and copy.frozen else protocol.decide(record, node, copy, facts)


def takes_over_while_connected(record, node, copy, facts):
    step = protocol.decide(record, node, copy, facts)
    asked = node == record.peer and record.move is Move.TAKEOVER and step == Step(action=Action.DISCONNECT)
    return Step(record.swapped(Standing.STALE)) if asked and copy.disk is Disk.UP_TO_DATE else step


def trusts_a_restarted_disk(record, node, copy, facts):
    restarted = copy and copy.disk is Disk.CONSISTENT and copy.link is Link.STANDALONE
    if restarted and node == record.primary and record.standing is Standing.CURRENT:
        return Step(replace(record, standing=Standing.STALE))
    return protocol.decide(record, node, copy, facts)


@pytest.mark.parametrize("decide", [thaws_without_the_record, takes_over_while_connected, trusts_a_restarted_disk])
@pytest.mark.slow
def test_the_checker_finds_the_loss_in_a_careless_protocol(decide):
    with pytest.raises(AssertionError, match=LOSS):
        Checker(decide=decide).run(faults=3)


@pytest.mark.slow
def test_the_checker_finds_the_loss_without_fencing():
    with pytest.raises(AssertionError, match=LOSS):
        Checker(fencing=False).run(faults=1)
