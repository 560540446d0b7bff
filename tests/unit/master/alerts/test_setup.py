"""The settings, the Secret, and what counts as on."""

import base64
import subprocess
import sys

import msgspec
import pytest

from kybern import reasons
from kybern.api.types import Node, Secret
from kybern.config import settings
from kybern.config.models import Alerts, Cluster
from kybern.findings import Finding, Next, Ref
from master.alerts.parts import is_on
from master.alerts.relations import planned_nodes
from master.alerts.setup import MAX_RECEIVERS, setup_of

ON = Cluster(alerts=Alerts("alerts"))


def secret(**values):
    data = {key: base64.b64encode(value.encode()).decode() for key, value in values.items()}
    return msgspec.convert({"metadata": {"name": "alerts"}, "data": data}, Secret)


@pytest.mark.parametrize(
    ("alerts", "error"),
    [
        ({"secret": "json://me:hunter2@127.0.0.1"}, "alerts.secret must be the name of a Secret"),
        ({"repeat_interval": 5}, "alerts.repeat_interval must be 0, or at least 60"),
        ({"delay": 0}, "alerts.delay"),
        ({"silences": {"a": {"until": "tomorrow"}}}, "alerts.silences.a: `until` must be a time"),
        ({"silences": {"a": {"until": "2030-01-01T00:00:00"}}}, "with its zone"),
        ({"silences": {"a": {"object": "web"}}}, "KIND/NAME"),
        ({"silences": {"a": {"comment": "a\nb"}}}, "printable"),
        ({"silences": {f"s{n}": {} for n in range(201)}}, "at most 200"),
    ],
)
def test_wrong_settings_are_refused(alerts, error):
    with pytest.raises(ValueError, match=error) as refusal:
        settings.overlay(Cluster(), {"alerts": alerts})
    assert "hunter2" not in str(refusal.value)


def test_each_key_is_a_receiver_except_the_heartbeat():
    setup = setup_of(ON, secret(phone="json://127.0.0.1/a\n", heartbeat="http://127.0.0.1/b"))
    assert (setup.receivers, setup.heartbeat, setup.problem) == (
        {"phone": "json://127.0.0.1/a"},
        "http://127.0.0.1/b",
        None,
    )


@pytest.mark.parametrize(
    ("stored", "usable", "cause"),
    [
        (None, 0, "there is no Secret alerts"),
        (secret(heartbeat="x"), 0, "has no receiver"),
        (secret(long="x" * 5000, phone="x"), 1, "key long of Secret alerts is ignored"),
        (secret(**{f"r{n}": "x" for n in range(11)}), MAX_RECEIVERS, "has 11 receivers"),
    ],
)
def test_what_is_wrong_with_the_secret_is_a_finding(stored, usable, cause):
    setup = setup_of(ON, stored)
    assert len(setup.receivers) == usable
    assert setup.problem is not None
    assert cause in setup.problem.cause


def test_a_drill_sends_nothing():
    assert [is_on(ON), is_on(Cluster()), is_on(Cluster(alerts=ON.alerts, drill=True))] == [True, False, False]


@pytest.mark.parametrize(
    ("ready", "cordoned", "shut_down", "planned"),
    [("Unknown", False, False, False), ("Unknown", True, False, True), ("Unknown", False, True, True),
     ("True", True, False, False)],
)  # fmt: skip
def test_which_absence_of_a_node_is_planned(ready, cordoned, shut_down, planned):
    node = {
        "metadata": {"name": "n1", "annotations": {"kybern.io/shutdown": "true"} if shut_down else {}},
        "spec": {"unschedulable": cordoned},
        "status": {"conditions": [{"type": "Ready", "status": ready}]},
    }
    nodes = {"n1": msgspec.convert(node, Node)}
    own = Finding(reasons.DISK_FILLING, "", Next(""), Ref("Node", "n1"))
    waiting = Finding(
        reasons.NODES_CORDONED, "", Next(""), Ref("StatefulSet", "db", "shop"), affected=(Ref("Node", "n1"),)
    )
    assert bool(planned_nodes([own], nodes.get)) is planned
    assert bool(planned_nodes([waiting], nodes.get)) is (planned or cordoned)


def test_a_master_loads_only_the_switch_and_never_apprise():
    loaded = "print(sorted(m for m in sys.modules if m.startswith(('master.alerts.', 'apprise'))))"
    program = f"import sys, master.main; {loaded}; import master.alerts.pages; print('apprise' in sys.modules)"
    output = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout
    assert output == "['master.alerts.parts', 'master.alerts.switch']\nFalse\n"
