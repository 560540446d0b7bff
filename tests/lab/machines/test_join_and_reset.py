"""A story: a cluster on one machine grows to three, is reset, is made again with containerd, and is uninstalled."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.lab.machines import packages, sites
from tests.lab.machines.asking import (
    ADMIN,
    answers,
    assert_installed,
    join_line,
    until_ready,
    until_serving,
)
from tests.lab.machines.hosts import CHECKOUT, Site, wait_for
from tests.lab.machines.packages import WHEEL
from tests.manual import typed

pytestmark = [pytest.mark.lab, pytest.mark.timeout(1200)]


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """Three hosts without Kybern."""
    with sites.booted(tmp_path_factory, "m1", "n1", "n2") as site:
        sites.add_wheel(site["n1"], site["n2"])
        yield site


def test_a_cluster_on_one_machine_grows(site: Site) -> None:
    m1, n2 = site["m1"], site["n2"]
    packages.prepare(n2)
    assert "nothing is in the way" in n2(typed("sudo deploy/install.sh --node") + " --dry-run")
    n2(f"{typed('sudo deploy/install.sh --node')} {WHEEL}", timeout=600)
    n2.timed(typed("sudo kybern up"))
    assert not answers(n2)
    n2(ADMIN + "kubectl apply --filename examples/hello.yaml")
    packages.copy_program(n2, m1)
    m1.timed(join_line(n2(typed("kybern token create --master")), "master"))
    until_serving(m1, 5)
    assert_installed(n2, "store", "master", "node")
    wait_for(lambda: answers(n2))


def test_a_new_machine_joins_with_one_line(site: Site) -> None:
    m1, n1 = site["m1"], site["n1"]
    packages.copy_program(m1, n1)
    n1("kybern install --node")
    sites.load_images(n1)
    n1.timed(join_line(m1(typed("sudo kybern token create")), "node"))
    wait_for(lambda: answers(n1))
    assert_installed(n1, "node")
    token = m1(typed("sudo kybern token list")).splitlines()[-1].split()[0]
    m1(typed("sudo kybern token delete ID", ID=token))
    until_serving(m1, 6)


def test_a_version_that_does_not_start_is_rolled_back(site: Site) -> None:
    m1, n1 = site["m1"], site["n1"]
    packages.broken(next((n1.root / CHECKOUT).glob(WHEEL)), n1.root / CHECKOUT)
    m1(ADMIN + """kubectl run drained --image=kybern/hello:1 --overrides='{"spec": {"nodeName": "n1"}}'""")
    done = n1.run(typed("sudo kybern upgrade --here .").removesuffix(".") + "--drain kybern-*.whl", timeout=600)
    assert (done.returncode, "the old version is running again" in done.stderr) == (1, True), done.stderr
    until_serving(m1, 6)
    output = m1(ADMIN + "kubectl get nodes,pods")
    assert "drained" not in output
    assert "SchedulingDisabled" not in output


def test_a_reset_drains_the_node_first(site: Site) -> None:
    m1, n1, n2 = site["m1"], site["n1"], site["n2"]
    m1(ADMIN + """kubectl run evicted --image=kybern/hello:1 --overrides='{"spec": {"nodeName": "n1"}}'""")
    until_ready(m1, "evicted")
    output = n1("echo n1 | " + typed("sudo kybern reset"))
    assert "pods evicted" in output
    assert output.splitlines()[-1] == "Next, where kubectl works: kubectl delete node n1"
    assert m1(ADMIN + "kubectl get pods --all-namespaces --field-selector spec.nodeName=n1") == ""
    m1(ADMIN + typed("kubectl delete node NODE", NODE="n1"))
    wait_for(lambda: answers(n2))
    assert "drain: skipped" in n2(typed("sudo kybern reset") + " --yes")
    m1(typed("sudo kybern reset") + " --yes")


def test_the_same_machines_become_a_new_cluster(site: Site) -> None:
    m1, n1 = site["m1"], site["n1"]
    n1(f"{typed('sudo deploy/install.sh --node --runtime containerd')} {WHEEL}")
    n1("apt-get install --no-install-recommends --no-upgrade wireguard-tools wireguard-go")
    output = m1.timed(typed("sudo kybern init --name m1 --address 192.168.1.11"))
    n1.timed(join_line(output, "node") + " --cri unix:///run/containerd/containerd.sock")
    until_serving(m1, 3)
    assert_installed(m1, "store", "master")
    assert "containerd://" in m1(ADMIN + "kubectl get nodes --output wide")


def test_nothing_is_left_in_the_end(site: Site) -> None:
    sites.assert_purge_leaves_nothing(site)
