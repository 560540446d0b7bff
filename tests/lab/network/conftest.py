"""One lab for each file of tests."""

from __future__ import annotations

import os
from collections.abc import Iterator

import pytest

from tests.lab.network.hosts import Lab, lab


@pytest.fixture(scope="module")
def network(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    if os.geteuid() != 0:
        pytest.fail("network namespaces need root")
    # A module may name the backend of service routing, want a router between the nodes, and settings of the cluster.
    routing, routed, cluster = (getattr(request.module, name, None) for name in ("ROUTING", "ROUTED", "CLUSTER"))
    with lab(tmp_path_factory.mktemp("network"), routing or "iptables", cluster, routed=bool(routed)) as network_lab:
        yield network_lab
