"""Three hosts with systemd become a cluster with the commands of docs/install.md, and are reset to nothing."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.lab.machines import packages
from tests.lab.machines.asking import answers, join_line, listing, until_serving
from tests.lab.machines.hosts import hosts, wait_for
from tests.manual import session, typed

pytestmark = [pytest.mark.lab, pytest.mark.timeout(900)]

ADDRESSES = {"outside": "192.168.1.1", "m1": "192.168.1.11", "m2": "192.168.1.12", "n1": "192.168.1.101"}


def test_hosts_become_a_cluster_and_are_reset(tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> None:
    with hosts(tmp_path, ADDRESSES, packages.checkout(tmp_path_factory.mktemp("checkout"))) as found:
        m1, m2, n1 = found["m1"], found["m2"], found["n1"]
        before = listing(n1)
        packages.prepare(n1)
        n1(typed("sudo deploy/install.sh --node"), timeout=600)
        for master in (m1, m2):
            packages.copy_program(n1, master)
        said = m1.timed(typed("sudo kybern init --name m1 --address 192.168.1.11"))
        m2.timed(join_line(said, "master"))
        n1.timed(join_line(said, "node"))
        until_serving(m2, 5)
        n1(typed("sudo /opt/kybern/bin/python -m lab.images"))
        packages.add_clients(m1)
        m1.insist("kubectl --kubeconfig /etc/kybern/admin.kubeconfig apply -f examples/hello.yaml")
        wait_for(lambda: answers(n1) and len(n1("docker ps --quiet").split()) == 8)
        m1.insist(" && ".join(session("docs/troubleshooting.md", "Ask a daemon directly")))
        # A daemon that hangs is started again, and the pods have not noticed.
        pods, agent = n1("docker ps --quiet --no-trunc"), n1("systemctl show --property=MainPID --value kybern-node")
        n1(f"kill -STOP {agent}")
        m1(typed("sudo kybern store snapshot save now.snapshot"))
        assert "can be restored" in m1(typed("sudo kybern backup verify") + " now.snapshot")
        wait_for(lambda: n1("systemctl show --property=MainPID --value kybern-node") not in (agent, "0\n"))
        wait_for(lambda: n1.run("systemctl is-active kybern-node").stdout.strip() == "active")
        assert n1("docker ps --quiet --no-trunc") == pods
        last = n1(typed("sudo kybern reset") + " --yes").splitlines()[-1]
        assert last == "Next, where kubectl works: kubectl delete node n1"
        # Once more on containerd, for which the agent writes other files.
        n1(join_line(said, "node") + " --name n2 --cri unix:///run/containerd/containerd.sock")
        wait_for((n1.root / "etc/cni/net.d/00-kybern.conflist").exists)
        n1(typed("sudo deploy/uninstall.sh --purge"))
        assert sorted(set(listing(n1)) - set(before)) == []
