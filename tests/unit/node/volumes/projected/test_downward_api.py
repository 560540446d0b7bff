"""The limits that the downward API reports."""

import msgspec
import pytest

from kybern.api.types import Pod
from kybern.api.types.pods import ResourceFieldSelector
from node.volumes.interface import HostFacts
from node.volumes.projected.downward_api import resource_field


@pytest.mark.parametrize(
    ("own", "pods", "expected"), [({"cpu": "1"}, {"cpu": "2"}, "1"), ({}, {"cpu": "2"}, "2"), ({}, {}, "8")]
)
def test_a_limit_is_the_containers_or_else_the_pods_or_else_the_nodes(own, pods, expected):
    spec = {"resources": {"limits": pods}, "containers": [{"name": "main", "resources": {"limits": own}}]}
    pod, host = msgspec.convert({"metadata": {"name": "p"}, "spec": spec}, Pod), HostFacts("n1", "10.0.0.1", 8000)
    assert resource_field(pod, pod.spec.containers[0], ResourceFieldSelector(resource="limits.cpu"), host) == expected
