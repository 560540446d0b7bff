"""The JSON of `kybern status` keeps its released key `problems`, and is read from masters of any version."""

import json

import pytest

from cli.cluster.host.status_report import ClusterStatus, DaemonRow, from_json, to_document


@pytest.mark.parametrize(
    ("status", "problem"),
    [
        (ClusterStatus("c", [DaemonRow("node", "n1", "", "Down", detail="refused")]), "node n1: refused"),
        (ClusterStatus("c", [DaemonRow("store", "m1", "", "Serving")]), "the store has no leader"),
        (ClusterStatus("c", [DaemonRow("address", "virtual", "10.0.0.9:6443", "Down")]), "virtual address 10.0.0.9;"),
        (ClusterStatus("c", [], alarms=("NOSPACE",)), "store: the alarm NOSPACE is on"),
        (ClusterStatus("c", [], nodes_known=False), "no master answers: the nodes are not known"),
    ],
)
def test_an_outage_is_a_problem_in_the_json_and_is_read_back(status, problem):
    document = to_document(status)
    (line,) = document["problems"]
    assert problem in line
    assert not status.is_serving
    assert from_json(json.dumps(document)) == status
