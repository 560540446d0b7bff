"""When a drain is not worth starting."""

from kybern.host import drain
from tests.unit.cli.cluster.fleet.volumes import node


def test_a_missing_node_is_told_from_one_that_is_not_ready():
    nodes = [node("up"), node("spare"), {"metadata": {"name": "down"}}]
    assert drain.skip_reason("gone", nodes) == "this node is not in the cluster"
    assert drain.skip_reason("down", nodes) == "this node is not ready"
    assert drain.skip_reason("up", nodes) == ""
