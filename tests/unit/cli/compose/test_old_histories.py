"""The four Secrets of 0.6.0 are read as one list, in the states that its commands have left."""

import base64
import json

import pytest

from cli.compose.cluster.history import History
from cli.compose.cluster.objects import CLAIM
from cli.compose.cluster.revisions import Revision
from cli.compose.convert.converted import Workload
from cli.compose.mounted import Record
from cli.compose.releases import deploy_list


def entry(number, claims=None, phase=""):
    template = {"metadata": {}, "spec": {"containers": [{"name": "db", "image": f"db:{number}"}]}}
    workload = Workload({"kind": "StatefulSet", "metadata": {"name": "db"}, "spec": {"template": template}}, {})
    packed = Revision([], [workload], Record(), [(CLAIM, "data"), (CLAIM, "uploads")]).pack()
    data = {"revision": packed, "number": b"%d" % number, "succeeded": b"true"}
    data |= {"backups": json.dumps({"claims": claims, "phase": phase}).encode()} if claims else {}
    return {"data": {key: base64.b64encode(value) for key, value in data.items()}}


@pytest.mark.parametrize(
    ("previous", "current", "target", "backups", "is_back"),
    [
        pytest.param(entry(1, {"data": "a"}), entry(2), 1, {"data": "a"}, False, id="an update"),
        pytest.param(entry(1), entry(2), 1, {"data": "", "uploads": ""}, False, id="an update without a backup"),
        pytest.param(entry(2), entry(1, {"data": "a"}, "returned"), 1, {"data": "a"}, True, id="a rollback"),
        pytest.param(entry(2), entry(1), 1, {"data": "", "uploads": ""}, True, id="a rollback without a backup"),
        pytest.param(entry(1, {"data": "a"}), entry(2, {"data": "b"}, "used"), 1, {"data": "a"}, False, id="a run"),
    ],
)
def test_a_rollback_finds_its_target_and_its_backups(previous, current, target, backups, is_back):
    secrets = {("Secret", "compose.shop.previous"): previous, ("Secret", "compose.shop.current"): current}
    history = History.of("shop", secrets)
    position = deploy_list.before_last_deploy(history)
    assert position is not None
    assert history.entries[position].number == target
    assert deploy_list.backups_since(history, position) == backups
    assert deploy_list.is_back_at(history, position) == is_back
