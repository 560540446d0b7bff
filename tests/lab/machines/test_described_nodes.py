"""A cluster file with labels, taints and limits, from the first machine to a restore; and a scheduler plugin."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from typing import Any

import pytest
import yaml

from kybern.api.records.nodes.descriptions import text_of
from tests.lab.machines import packages
from tests.lab.machines.hosts import CHECKOUT, Site, admit, hosts, make_key
from tests.lab.machines.laptop import Laptop
from tests.lab.machines.sites import load_images
from tests.lab.machines.team import PATIENT, shown
from tests.manual import block_with, session, typed

pytestmark = [pytest.mark.lab, pytest.mark.timeout(1800)]

ADDRESSES = {"outside": "203.0.113.254", "m1": "203.0.113.1", "n1": "203.0.113.4", "laptop": "203.0.113.101"}
FILE = "kybern-cluster.yaml"
ROLE, REGION, TAINT = "node-role.kubernetes.io/database", "topology.kubernetes.io/region", "dedicated=db:NoSchedule"
# The manual's example, without its host and with it.
COMMON, _, N1 = block_with("docs/cluster.md", "max_pods").partition("hosts:\n")
N1 = N1.replace("admin@203.0.113.4:2222", "root@203.0.113.4")
SOMAXCONN = {"securityContext": {"sysctls": [{"name": "net.core.somaxconn", "value": "1000"}]}}
AGENTS = "kybern cluster exec --all -- systemctl show --property=InvocationID kybern-node"


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    folder = tmp_path_factory.mktemp
    source, key = packages.checkout(folder("checkout")), make_key(folder("key"))
    wheel = packages.build(source)
    with hosts(folder("hosts"), ADDRESSES, source, binds={folder("backup"): "/mnt/backup"}) as site:
        laptop = Laptop(site["laptop"])
        laptop.set_up(key)
        shutil.copy(wheel, laptop.home)
        laptop.install()
        laptop("echo 'StrictHostKeyChecking accept-new' >.ssh/config")
        for host in (site["m1"], site["n1"]):
            packages.prepare(host)
            admit(host, key)
        yield site


def described(laptop: Laptop, name: str) -> tuple[dict[str, str], list[str], str]:
    """A Node's labels and taints that the cluster does not set itself, and its number of pods."""
    node = json.loads(laptop(f"kubectl get node {name} --output json"))
    labels = {k: v for k, v in node["metadata"]["labels"].items() if "/" not in k or k in (ROLE, REGION)}
    taints = [text_of(taint) for taint in node["spec"].get("taints", ()) if "/" not in taint["key"]]
    return labels, taints, node["status"]["capacity"]["pods"]


def run_pod(laptop: Laptop, name: str, options: str = "", /, **spec: Any) -> None:
    laptop(f"kubectl run {name} --image=kybern/hello:1 {options} --overrides='{json.dumps({'spec': spec})}'")


def edit(laptop: Laptop, old: str, new: str) -> None:
    text = (laptop.home / FILE).read_text()
    assert old in text
    (laptop.home / FILE).write_text(text.replace(old, new))


def test_a_node_joins_with_its_taint_so_that_no_waiting_pod_lands_there(site: Site) -> None:
    laptop = Laptop(site["laptop"])
    laptop(f"touch {FILE}")
    (laptop.home / FILE).write_text(f"{COMMON}hosts:\n  m1:\n    ssh: root@203.0.113.1\n    max_pods: 40\n")
    shown(laptop, f"kybern cluster up {PATIENT} --set volume_backup.destination=/mnt/backup")
    assert described(laptop, "m1") == ({REGION: "fsn"}, [], "40")
    load_images(site["m1"])
    on_n1 = {"nodeSelector": {"kubernetes.io/hostname": "n1"}}
    run_pod(laptop, "stranger", **on_n1)
    run_pod(laptop, "database", **on_n1, **SOMAXCONN, tolerations=[{"key": "dedicated", "operator": "Exists"}])

    edit(laptop, "hosts:\n", f"hosts:\n{N1}")
    assert f"the taint {TAINT}, max_pods 30" in shown(laptop, typed("kybern cluster up --dry-run"))
    assert "changing node.yaml" not in shown(laptop, "kybern cluster up")
    load_images(site["n1"])
    assert described(laptop, "n1") == ({REGION: "fsn", ROLE: "true", "disk": "ssd"}, [TAINT], "30")
    laptop.wait_until("kubectl exec database -- grep 1000 /proc/sys/net/core/somaxconn")
    assert laptop("kubectl get pod stranger --output jsonpath={.spec.nodeName}") == ""
    laptop("kubectl delete pod stranger database --grace-period=1")


def test_an_unchanged_file_changes_nothing_and_an_edit_spares_what_others_have_set(site: Site) -> None:
    laptop = Laptop(site["laptop"])
    laptop("kubectl label node n1 theirs=1 && kubectl taint node n1 theirs:PreferNoSchedule")
    agents, text = laptop(AGENTS), (laptop.home / FILE).read_text()
    assert "nothing was changed" in shown(laptop, "kybern cluster up")
    assert (laptop(AGENTS), (laptop.home / FILE).read_text()) == (agents, text)

    edit(laptop, "disk: ssd", "disk: nvme")
    edit(laptop, "    max_pods: 30\n", "")
    preview = block_with("docs/cluster.md", "would be removing").partition("...\n")[2]
    assert shown(laptop, typed("kybern cluster up --dry-run")).endswith(preview)
    shown(laptop, "kybern cluster up")
    labels, taints, pods = described(laptop, "n1")
    assert labels == {REGION: "fsn", ROLE: "true", "disk": "nvme", "theirs": "1"}
    assert (set(taints), pods) == ({TAINT, "theirs:PreferNoSchedule"}, "110")


def test_a_deleted_node_registers_again_with_its_role_and_taint(site: Site) -> None:
    laptop = Laptop(site["laptop"])
    laptop("kubectl delete node n1 && kybern cluster exec n1 -- systemctl restart kybern-node")
    laptop.wait_until("kubectl get node n1")
    assert described(laptop, "n1") == ({REGION: "fsn", ROLE: "true", "disk": "nvme"}, [TAINT], "110")


def test_the_scheduler_plugin_of_the_manual_is_obeyed(site: Site) -> None:
    laptop, m1, page = Laptop(site["laptop"]), site["m1"], "docs/placement.md"
    (m1.root / CHECKOUT / "licences.py").write_text(block_with(page, "class Licences"))
    config = m1.root / "etc/kybern/master.yaml"
    added = yaml.safe_load(block_with(page, "licences:Licences"))
    config.write_text(yaml.safe_dump(yaml.safe_load(config.read_text()) | added))
    for command in session("docs/placement.md", "Write a scheduler plugin"):
        m1(command)
    laptop.wait_until("kubectl get nodes")
    run_pod(laptop, "cad", "--labels=licence=cad", tolerations=[{"key": "dedicated", "operator": "Exists"}])
    laptop.wait_until("kubectl describe pod cad | grep '0/2 nodes are available: 2 node(s) were ruled out by Licences'")
    laptop("kubectl label node n1 licence=cad")
    laptop.wait_until("kubectl get pod cad --output jsonpath={.spec.nodeName} | grep n1")
    laptop("kubectl delete pod cad --grace-period=1")


def test_a_restore_without_the_file_brings_the_description_back(site: Site) -> None:
    laptop = Laptop(site["laptop"])
    shown(laptop, "kybern backup run && kybern backup password >password")
    shown(laptop, f"kybern cluster destroy <<<kybern && rm -f {FILE} .kube/config")
    # New machines would not have the scheduler plugin, which the backup's master.yaml names.
    site["m1"]("rm -r /etc/kybern/plugins")
    machines = "root@203.0.113.1 root@203.0.113.4"
    shown(laptop, f"kybern cluster restore /mnt/backup {machines} --take-over --password-file password")
    assert described(laptop, "m1") == ({REGION: "fsn"}, [], "40")
    assert described(laptop, "n1") == ({REGION: "fsn", ROLE: "true", "disk": "nvme"}, [TAINT], "110")
    assert "nothing was changed" in shown(laptop, "kybern cluster up")
    assert TAINT in (laptop.home / FILE).read_text()
