"""The setting `max_token_ttl`: a new cluster has a year, and an upgraded one is offered that."""

from __future__ import annotations

import pytest

from kybern.bootstrap.cluster_file import parse_settings
from kybern.config import settings
from kybern.config.loading import dump
from kybern.config.models import Cluster
from kybern.explain import control_plane
from kybern.pki import utc_now


@pytest.mark.parametrize(("cluster", "days"), [(parse_settings([]), 365), (parse_settings([], Cluster()), 0)])
def test_only_a_cluster_without_a_maximum_is_offered_one(cluster, days):
    assert cluster.max_token_ttl == days * 86_400
    assert "max_token_ttl" not in dump(settings.for_nodes(cluster)), "released agents refuse unknown settings"
    report = control_plane.MasterReport("m1", True, settings={"max_token_ttl": cluster.max_token_ttl})
    found = control_plane.findings(control_plane.ControlPlane({"m1": report}, {}), utc_now())
    assert ("TokensUnlimited" in [finding.reason for finding in found]) == (not days)


def test_a_maximum_below_an_hour_is_refused():
    assert settings.overlay(Cluster(), {"max_token_ttl": 3600}).max_token_ttl == 3600
    with pytest.raises(ValueError, match="max_token_ttl must be at least 3600"):
        settings.overlay(Cluster(), {"max_token_ttl": 3599})
