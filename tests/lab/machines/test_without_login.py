"""A laptop sets the reserves of machines of the last release, follows the master to a new address, and uninstalls."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
import yaml

from tests.lab.machines import earlier
from tests.lab.machines.hosts import Site
from tests.lab.machines.laptop import Laptop
from tests.lab.machines.released_laptop import cluster_of
from tests.lab.machines.team import shown
from tests.manual import typed

pytestmark = [pytest.mark.lab, pytest.mark.history, pytest.mark.timeout(1800)]

NEW = "192.168.1.21"


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with cluster_of(earlier.LATEST, tmp_path_factory) as site:
        yield site


def test_reserves_reach_the_nodes_and_stay(site: Site) -> None:
    laptop = Laptop(site["laptop"])
    assert "too little" in shown(laptop, "kybern cluster up --reserve memory=512Ti", fails=True)
    shown(laptop, typed("kybern cluster up --reserve memory=512Mi --reserve n1:memory=1Gi"))
    assert "nothing was changed" in laptop("kybern cluster up")
    for name, amount in (("m1", "512Mi"), ("n1", "1Gi")):
        assert yaml.safe_load(site[name]("cat /etc/kybern/node.yaml"))["reserved"] == {"memory": amount}
    assert len(set(laptop("kubectl get nodes --output jsonpath={..allocatable.memory}").split())) == 2


def test_the_only_master_gets_a_new_address_and_its_node_follows(site: Site) -> None:
    laptop, m1 = Laptop(site["laptop"]), site["m1"]
    laptop("kubectl create configmap kept")
    m1(f"ip address del {m1.address}/24 dev eth0; ip address add {NEW}/24 dev eth0")
    command = typed("kybern cluster up m1=root@NEW", NEW=NEW)
    assert "would be moving the master" in shown(laptop, f"{command} --dry-run")
    assert "kubeconfigs of colleagues and CI" in shown(laptop, command)
    laptop("kubectl get configmap kept")
    site["n1"].wait_until(f"systemctl is-active kybern-node && grep -F {NEW} /var/lib/kybern/node/masters.json")
    site["n1"]("kybern certs renew")
    laptop.wait_until("kybern cluster status")
    assert "nothing was changed" in laptop("kybern cluster up")


def test_uninstalling_leaves_only_the_volumes_that_are_kept(site: Site) -> None:
    laptop, m1, n1 = Laptop(site["laptop"]), site["m1"], site["n1"]
    n1("mkdir -p /var/lib/kybern/volumes/pvc-1; echo rows >/var/lib/kybern/volumes/pvc-1/data")
    shown(laptop, typed("kybern cluster remove n1 --uninstall") + " --yes")
    shown(laptop, typed("kybern cluster destroy --uninstall") + " --yes")
    left = "ls -d /opt/kybern* /etc/kybern /var/lib/kybern /etc/systemd/system/kybern* /usr/local/bin/kybern*"
    assert (m1.run(left).stdout, n1.run(left).stdout) == ("", "/var/lib/kybern\n")
    n1("grep -r rows /var/lib/kybern/volumes")
