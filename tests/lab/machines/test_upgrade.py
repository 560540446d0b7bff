"""A cluster of the last release, with data in volumes, is upgraded by that release's own `kybern upgrade`.

The scripts in released/ follow that release's manual, and run before the upgrade and after it.
"""

from __future__ import annotations

import json
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.machines import earlier, sites
from tests.lab.machines.asking import (
    ADMIN,
    WAIT,
    assert_installed,
    containers,
    join_line,
    until_ready,
    until_serving,
)
from tests.lab.machines.hosts import CHECKOUT, Host, Site, wait_for
from tests.lab.visitors import CLUSTER_DNS, PROGRAM, visited
from tests.manual import typed

pytestmark = [pytest.mark.lab, pytest.mark.history, pytest.mark.timeout(1800)]

PODS = ("database-0", "archive-0", "bare", "unsafe-sysctl", "job/once")
FILL = "mkdir -p /data/sub; head -c 2000000 /dev/urandom >/data/sub/rows; date >/data/.hidden"
# Contents and owners.
DESCRIBE = 'cd /data; sha256sum sub/rows .hidden; stat -c "%n %u" sub sub/rows .hidden'
SCRIPTS = Path(__file__).with_name("released")


@pytest.fixture
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """A master and a node of the last release, with this checkout to upgrade to."""
    binds = {tmp_path_factory.mktemp("volumes"): "/var/lib/kybern/volumes"}
    with sites.booted(tmp_path_factory, "m1", "n1", binds=binds, ssh=True) as site:
        m1, n1 = site.values()
        earlier.install([m1, n1], earlier.LATEST)
        # The upgrade must cope with a folder of drop-in files among the units.
        sites.allow_audit_log(m1)
        m1(f"kybern init --name m1 --address {m1.address}")
        sites.join_with_bundle(m1, n1)
        n1("echo 'allowed_unsafe_sysctls: [net.core.somaxconn]' >>/etc/kybern/node.yaml")
        n1("systemctl restart kybern-node")
        sites.load_images(n1)
        until_serving(m1, 3)
        yield site


def installed_agent(host: Host) -> dict[str, bytes]:
    """The source of the node agent that a host has installed."""
    (folder,) = host.root.glob("opt/kybern/lib/python3.*/site-packages/node/agent")
    return {path.name: path.read_bytes() for path in folder.glob("*.py")}


def run_script(master: Host, name: str) -> None:
    """Run a script, which checks its own effects."""
    shutil.copytree(SCRIPTS, master.root / "srv/scripts", dirs_exist_ok=True)
    master.timed(f"cd /srv/scripts; bash {name}.sh", timeout=600)


def pod_states(master: Host) -> dict[str, object]:
    """What would change if a pod were replaced, evicted or restarted."""
    return {
        pod["metadata"]["uid"]: (
            pod["metadata"].get("deletionTimestamp"),
            pod["status"]["phase"],
            [(each["containerID"], each["restartCount"], each["ready"]) for each in pod["status"]["containerStatuses"]],
        )
        for pod in json.loads(master(ADMIN + "kubectl get pods --output json"))["items"]
    }


def start_site(master: Host, node: Host) -> list[str]:
    """Run a pod and its Service; returns the command of a visitor in that pod, which asks for the Service by name."""
    kubectl = "kubectl --namespace visited"
    master(f"""set -e; {ADMIN}kubectl create namespace visited
        {kubectl} wait serviceaccount/default --for=create
        {kubectl} run visited --image=kybern/hello:1 --overrides='{{"spec": {{"nodeName": "{node.name}"}}}}'
        {kubectl} expose pod/visited --port=80 --target-port=8080
        {kubectl} wait pod/visited --for=condition=Ready --timeout=4m""")
    pid = node(f"docker inspect --format '{{{{.State.Pid}}}}' {containers(node, 'visited')[0]}").strip()
    enter = ["nsenter", f"--net=/proc/{node.leader}/root/proc/{pid}/ns/net"]
    return [*enter, sys.executable, str(PROGRAM), "visited.visited.svc.cluster.local", CLUSTER_DNS]


def assert_next_upgrade_and_promotion_fail_no_request(master: Host, node: Host, visitor: list[str]) -> None:
    """Both restart the node's agent, which by then is one that hands its sockets over."""
    master(typed("sudo kybern store snapshot save before.snapshot"))
    with visited("the next upgrade", visitor) as upgrade:
        for host in (master, node):
            (host.root / CHECKOUT / "node/agent/added_next.py").touch()
            host.timed("kybern upgrade --here .", timeout=1000)
        # Three daemons and the virtual address.
        until_serving(master, 4)
    assert "added_next.py" in installed_agent(node)
    with visited("the promotion to master", visitor) as promotion:
        node.timed(join_line(master("kybern token create --master"), "master") + " --force")
        until_serving(master, 6)
    assert_installed(node, "store", "master", "node")
    assert (upgrade.failures, promotion.failures) == ([], [])


def test_an_upgrade_restarts_no_container_and_loses_no_byte(machines: Site) -> None:
    m1, n1 = machines["m1"], machines["n1"]

    def shell(pod: str, script: str) -> str:
        return m1(ADMIN + f"kubectl exec {pod} -- sh -ec '{script}'")

    shutil.copy(Path(__file__).with_name("upgraded.yaml"), m1.root / CHECKOUT)
    m1(ADMIN + "kubectl apply --filename upgraded.yaml")
    wait_for(lambda: len(containers(n1)) == 2 * len(PODS))
    m1(f"{WAIT} pods --all --for=condition=Ready")
    data = {pod: shell(pod, f"{FILL}; {DESCRIBE}") for pod in PODS}
    n1("mkdir -p /mnt/backup")
    m1("kybern config set volume_backup.destination=/mnt/backup && kybern backup volume run data-database-0")
    run_script(m1, earlier.LATEST)
    m1(ADMIN + "kubectl scale statefulset/archive --replicas=0")
    m1(f"{WAIT} pod/archive-0 --for=delete")
    # Its sandbox may outlast the Pod. A script may have left a pod running.
    pods = m1(ADMIN + "kubectl get pods --all-namespaces --output name").split()
    wait_for(lambda: len(containers(n1)) == 2 * len(pods))
    visitor = start_site(m1, n1)
    running, states = containers(n1), pod_states(m1)
    # The agent may not have changed since the latest release.
    agent = m1.root / CHECKOUT / "node/agent"
    (agent / "added.py").touch()
    current = {path.name: path.read_bytes() for path in agent.glob("*.py")}
    assert installed_agent(n1) != current

    with visited("the upgrade", visitor) as visits:
        m1.timed("kybern upgrade .", timeout=1000)
        until_serving(m1, 3)

    assert visits.failures == []
    assert installed_agent(m1) == installed_agent(n1) == current
    assert_installed(m1, "store", "master")
    assert_installed(n1, "node")
    assert m1("kybern config get trusted_networks") == "[]\n"
    assert m1("kybern config get image_keep_last") == "10\n"
    # The new agent has started a pod, so it has had its look at the old ones.
    m1(ADMIN + "kubectl scale statefulset/archive --replicas=1")
    until_ready(m1, "archive-0")
    assert {pod: shell(pod, DESCRIBE) for pod in PODS} == data
    # Backup tools find both claims, also that of the pod which has run all along.
    assert len(n1("ls /var/lib/kubelet/pods/*/volumes/kubernetes.io~local-volume/*/sub/rows").split()) == 2
    assert m1(ADMIN + "kubectl get pv --output 'jsonpath={.items[*].spec.hostPath}'") == ""
    assert set(running) <= set(containers(n1))
    after = pod_states(m1)
    assert {uid: after.get(uid) for uid in states} == states
    assert shell("unsafe-sysctl", "cat /proc/sys/net/core/somaxconn") == "777\n"

    shell("job/once", "echo $$ >/data/finish")
    m1(f"{WAIT} job/once --for=condition=Complete")
    m1(ADMIN + "kubectl delete pod/database-0")
    until_ready(m1, "database-0")
    assert shell("database-0", DESCRIBE) == data["database-0"]

    shell("database-0", "echo damaged >/data/sub/rows")
    assert "this cluster" in m1("kybern backup volume restore data-database-0 --overwrite 2>&1")
    # The restore has replaced the pod.
    until_ready(m1, "database-0")
    assert shell("database-0", DESCRIBE) == data["database-0"]
    for script in sorted(SCRIPTS.glob("[0-9]*.sh")):
        run_script(m1, script.stem)
    sites.assert_holds_virtual_address(m1)
    assert_next_upgrade_and_promotion_fail_no_request(m1, n1, visitor)
