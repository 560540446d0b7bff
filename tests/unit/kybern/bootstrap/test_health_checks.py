"""What is made of the daemons' answers."""

from __future__ import annotations

from kybern.bootstrap.health_checks import StoreStatus, holder_name, store_leader


def test_leader_is_the_member_that_reports_itself_as_leader() -> None:
    statuses = {"m1": StoreStatus(1, 2, 7, 100), "m2": StoreStatus(2, 2, 7, 100), "m3": None}
    assert store_leader(statuses) == "m2"


def test_the_leader_with_the_highest_term_wins() -> None:
    statuses = {"m1": StoreStatus(1, 1, 7, 100), "m2": StoreStatus(2, 2, 8, 90)}
    assert store_leader(statuses) == "m2"


def test_no_leader_without_a_claim() -> None:
    assert store_leader({"m1": None, "m2": StoreStatus(2, 0, 8, 90)}) is None
    assert store_leader({"m1": StoreStatus(1, 2, 8, 90), "m2": None}) is None


def test_lease_holder_identity_maps_to_its_host() -> None:
    names = ["m1", "m10", "m2"]
    assert holder_name("m1", names) == "m1"
    assert holder_name("m10_4711", names) == "m10"
    assert holder_name("m1_m10", names) == "m1"
    assert holder_name("", names) is None
    assert holder_name("m100", names) is None
