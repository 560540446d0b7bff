"""Names and addresses of labs."""

from __future__ import annotations

from ipaddress import IPv4Network

import pytest

from lab.errors import LabError
from lab.host import names
from lab.host.names import Names
from lab.host.network import Subnet, free_subnet


@pytest.mark.parametrize("lab", ["lab", "a", "x" * 32, "kybern-conformance-tests"])
def test_links_have_names_that_the_kernel_takes(lab: str) -> None:
    lab_names = names.check(lab)
    assert len(lab_names.link) <= 15
    assert lab_names.link.startswith("kyb-")


def test_long_names_with_the_same_beginning_have_different_links() -> None:
    assert Names("conformance-tests-1").link != Names("conformance-tests-2").link


def test_labs_do_not_own_each_others_resources() -> None:
    short, long = Names("a"), Names("a-b")
    for host in ("m1", "n1"):
        assert short.owns(short.namespace(host))
        assert not short.owns(long.namespace(host))
        assert not long.owns(short.cgroup(host))
    assert short.owns(short.switch)


@pytest.mark.parametrize("lab", ["", "-a", "a-", "A", "a+b", "a/b", "a b", "x" * 33])
def test_names_that_would_confuse_are_refused(lab: str) -> None:
    with pytest.raises(LabError, match="is not a valid lab name"):
        names.check(lab)


def test_lab_picks_an_unused_subnet() -> None:
    assert free_subnet([]).network == IPv4Network("10.99.0.0/24")
    in_use = [IPv4Network("10.99.0.0/24"), IPv4Network("10.99.1.5/32"), IPv4Network("192.168.0.0/16")]
    assert free_subnet(in_use).network == IPv4Network("10.99.2.0/24")
    assert free_subnet([IPv4Network("10.99.0.0/16")]).network == IPv4Network("10.98.0.0/24")
    with pytest.raises(LabError, match="no free network"):
        free_subnet([IPv4Network("10.0.0.0/8")])


def test_addresses_follow_from_names() -> None:
    subnet = Subnet(IPv4Network("10.99.7.0/24"))
    assert (subnet.machine, subnet.gateway) == ("10.99.7.1", "10.99.7.254")
    assert [subnet.host(h) for h in ("m1", "m9", "n1", "n50")] == [
        "10.99.7.11",
        "10.99.7.19",
        "10.99.7.101",
        "10.99.7.150",
    ]
