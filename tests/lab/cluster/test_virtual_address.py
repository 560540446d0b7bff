"""The manual's virtual address, on the lab's cluster."""

import signal

import pytest

from lab.cluster import faults
from master.virtual_address.keeper import is_certified
from tests.lab.cluster.commands import on_host, shell
from tests.manual import typed

pytestmark = [pytest.mark.lab, pytest.mark.timeout(900)]


@pytest.mark.failover
def test_the_virtual_address_is_certified_and_leaves_a_master_that_hangs(cluster):
    address = cluster.lab.subnet.host("m1").rpartition(".")[0] + ".230"
    pki = cluster.lab.etc("m1") / "pki"
    curl = f"curl --fail --silent --noproxy '*' --max-time 5 --cacert {pki}/ca.crt https://{address}:6443/readyz"

    def holders():
        return [m for m in cluster.lab.file.masters if f"{address}/32" in on_host(cluster, m, "ip address").stdout]

    def served_by_one(besides=""):
        found[:] = holders()
        return len(found) == 1 and found != [besides] and on_host(cluster, "n1", curl).stdout == "ok"

    def all_certified():
        return all(is_certified(cluster.lab.etc(m) / "pki/master.crt", address) for m in cluster.lab.file.masters)

    found: list[str] = []
    try:
        shell(cluster, typed("kybern config set virtual_address=192.168.1.10", **{"192.168.1.10": address}))
        # Only m1 has the CA's key: once it hangs, the others get no certificate.
        cluster.until(all_certified, "every master has a certificate for the address")
        cluster.until(served_by_one, "one master serves at the address, with a certificate for it")
        hung = found[0]
        faults.kill(cluster.lab, hung, "master", signal.SIGSTOP)
        cluster.until(lambda: served_by_one(besides=hung), "another master serves there")
    finally:
        cluster.repair()
        shell(cluster, "kybern config unset virtual_address")
    cluster.until(lambda: not holders(), "no master has the address")
    kubeconfig = cluster.lab.etc("m1") / "admin.kubeconfig"
    cluster.until(lambda: address not in kubeconfig.read_text(), "the kubeconfig does not name it")
