"""The timing profile."""

import dataclasses
from itertools import pairwise

import pytest

from kybern.config.models import Cluster
from kybern.timing import timing

SIZES = range(10_001)


def test_no_size_makes_the_profile_jump_or_shrink():
    for smaller, larger in pairwise(dataclasses.astuple(timing(Cluster(), nodes)) for nodes in SIZES):
        assert all(0 <= after - before <= 0.25 for before, after in zip(smaller, larger, strict=True))


def test_a_loss_is_noticed_within_the_promised_times():
    assert max(timing(Cluster(), nodes).grace_period for nodes in range(501)) == 8
    assert max(timing(Cluster(), nodes).grace_period for nodes in SIZES) == 45


@pytest.mark.parametrize(("interval", "grace"), [(0.5, 3), (2, 4), (2, 8), (30, 60), (600, 86_400)])
def test_settings_are_never_shortened_and_a_heartbeat_may_always_be_missed(interval, grace):
    cluster = Cluster(node_lease_interval=interval, node_grace_period=grace)
    for profile in (timing(cluster, nodes) for nodes in SIZES[::50]):
        assert profile.heartbeat_interval >= interval
        assert profile.grace_period >= max(grace, 2 * profile.heartbeat_interval)
