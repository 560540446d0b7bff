"""A cluster of the latest release, with data in volumes, is upgraded by that release's own `kybern upgrade`."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.machines import earlier, packages
from tests.lab.machines.asking import ADMIN, containers, join_line, until_serving
from tests.lab.machines.hosts import CHECKOUT, Host, admit, hosts, make_key, wait_for

pytestmark = [pytest.mark.lab, pytest.mark.timeout(1200)]

ADDRESSES = {"outside": "192.168.1.1", "m1": "192.168.1.11", "n1": "192.168.1.101"}
PODS = ("database-0", "archive-0", "bare", "unsafe-sysctl", "job/once")
FILL = "mkdir -p /data/sub; head -c 2000000 /dev/urandom >/data/sub/rows; date >/data/.hidden"
# Contents and owners.
DESCRIBE = 'cd /data; sha256sum sub/rows .hidden; stat -c "%n %u" sub sub/rows .hidden'


@pytest.fixture
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Host]]:
    """A master and a node of the latest release, with this checkout to upgrade to."""
    key = make_key(tmp_path_factory.mktemp("key"))
    source = packages.checkout(tmp_path_factory.mktemp("checkout"))
    with hosts(tmp_path_factory.mktemp("hosts"), ADDRESSES, source) as machines:
        m1, n1 = machines["m1"], machines["n1"]
        for host in (m1, n1):
            admit(host, key)
        packages.add_clients(m1)
        earlier.install([m1, n1], earlier.LATEST)
        n1(join_line(m1(f"systemctl daemon-reload; kybern init --name m1 --address {m1.address}"), "node"))
        n1("cd /; /opt/kybern/bin/python -m lab.images")
        yield machines


def installed_agent(host: Host) -> dict[str, bytes]:
    """The source of the node agent that a host has installed."""
    (folder,) = host.root.glob("opt/kybern/lib/python3.*/site-packages/node/agent")
    return {path.name: path.read_bytes() for path in folder.glob("*.py")}


def pod_states(master: Host) -> dict[str, object]:
    """What would change if a pod were replaced, evicted or restarted."""
    return {
        pod["metadata"]["uid"]: (
            pod["metadata"].get("deletionTimestamp"),
            pod["status"]["phase"],
            [(each["containerID"], each["restartCount"], each["ready"]) for each in pod["status"]["containerStatuses"]],
        )
        for pod in json.loads(master.insist(ADMIN + "kubectl get pods --output json"))["items"]
    }


def test_an_upgrade_restarts_no_container_and_loses_no_byte(site: dict[str, Host]) -> None:
    m1, n1 = site["m1"], site["n1"]

    def shell(pod: str, script: str) -> str:
        return m1.insist(ADMIN + f"kubectl exec {pod} -- sh -ec '{script}'")

    shutil.copy(Path(__file__).with_name("upgraded.yaml"), m1.root / CHECKOUT)
    m1.insist(ADMIN + "kubectl apply --filename upgraded.yaml")
    wait_for(lambda: len(containers(n1)) == 2 * len(PODS))
    m1.insist(ADMIN + "kubectl wait pods --all --for=condition=Ready")
    data = {pod: shell(pod, f"{FILL}; {DESCRIBE}") for pod in PODS}
    m1(ADMIN + "kubectl scale statefulset/archive --replicas=0")
    m1.insist(ADMIN + "kubectl wait pod/archive-0 --for=delete")
    # Its sandbox may outlast the Pod.
    wait_for(lambda: len(containers(n1)) == 2 * (len(PODS) - 1))
    running, states = containers(n1), pod_states(m1)
    current = {path.name: path.read_bytes() for path in (m1.source / "node/agent").glob("*.py")}
    assert installed_agent(n1) != current

    m1.timed("kybern upgrade .", timeout=1000)

    until_serving(m1, 3)
    assert installed_agent(m1) == installed_agent(n1) == current
    # The new agent has started a pod, so it has had its look at the old ones.
    m1(ADMIN + "kubectl scale statefulset/archive --replicas=1")
    m1.insist(ADMIN + "kubectl wait pod/archive-0 --for=condition=Ready")
    assert {pod: shell(pod, DESCRIBE) for pod in PODS} == data
    assert set(running) <= set(containers(n1))
    after = pod_states(m1)
    assert {uid: after.get(uid) for uid in states} == states
    assert shell("unsafe-sysctl", "cat /proc/sys/net/core/somaxconn") == "777\n"

    shell("job/once", "touch /data/finish")
    m1.insist(ADMIN + "kubectl wait job/once --for=condition=Complete")
    m1(ADMIN + "kubectl delete pod/database-0")
    m1.insist(ADMIN + "kubectl wait pod/database-0 --for=condition=Ready")
    assert shell("database-0", DESCRIBE) == data["database-0"]


def test_a_missing_commit_fails_instead_of_upgrading_this_version_to_itself(tmp_path: Path) -> None:
    with pytest.raises(earlier.MissingCommitError, match="git fetch --unshallow"):
        earlier.export("0" * 40, tmp_path)
