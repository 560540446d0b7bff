"""A node that runs real pods without the pod network does not pass for healthy."""

from unittest.mock import Mock

import pytest

from kybern.clock import SystemClock
from kybern.config.models import DockerRuntime, FakeRuntime
from node.health.checks import checks_of


@pytest.mark.parametrize(("runtime", "expected"), [(DockerRuntime(), ["PodNetworkBroken"]), (FakeRuntime(), [])])
async def test_only_simulated_nodes_may_do_without_it(tmp_path, runtime, expected):
    config, agent = Mock(data_dir=tmp_path, runtime=runtime), Mock()
    config.cluster.volumes_dir, agent.context.config.eviction = str(tmp_path), {}
    checks = [check for check in checks_of(config, SystemClock(), agent, Mock(), None) if check.name == "network"]
    assert [finding.reason for check in checks for finding in await check.look()] == expected
