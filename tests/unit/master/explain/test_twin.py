"""What `kybern why` says of a node whose name a second machine has too."""

import pytest

from kybern.api.records.nodes.node_claims import CLAIM, TWIN, Claim, Twin, encode
from tests.unit.master.explain.clusters import Cluster


@pytest.mark.parametrize(
    ("ready", "asks", "reasons"),
    [("True", 2, ["NodeContested"]), ("True", 1, ["DuplicateNode"]), ("Unknown", None, ["NodeLost", "DuplicateNode"])],
)
async def test_both_machines_are_named(ready, asks, reasons):
    cluster = Cluster()
    annotations = {CLAIM: encode(Claim(2, "token")), TWIN: encode(Twin("192.168.7.2", "", asks))}
    status = {
        "conditions": [{"type": "Ready", "status": ready}],
        "addresses": [{"type": "InternalIP", "address": "192.168.7.1"}],
    }
    metadata = {"name": "n9", "annotations": annotations}
    cluster.add({"apiVersion": "v1", "kind": "Node", "metadata": metadata, "status": status})
    answer = await cluster.why("node", "n9")
    assert answer.finding is not None
    findings = [answer.finding, *answer.others]
    assert [finding.reason for finding in findings] == reasons
    assert "192.168.7.1 is node n9, and the one at 192.168.7.2" in findings[-1].cause
