"""A running cluster moves into a cloud, gets a load balancer, and loses machines. The steps run in order.

n1 is in use before the switch, under a name that the cloud does not know. The hosts n2 and n3 join later, under the
names of their instances. KYBERN_CLOUD_BUILD names a folder in which the controller is built, or has been.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from kybern.api.helpers.cloud import CLOUD_SHUTDOWN
from kybern.api.types.cluster import CLOUD_UNINITIALIZED
from lab.cluster import faults, state
from lab.host import network
from lab.host.names import Names
from lab.kubectl import ensure_kubectl
from lab.paths import kybern_home
from tests import csi_driver
from tests.lab.cloud.aws import ZONE, Aws, aws_for, running
from tests.lab.cluster.clusters import Cluster
from tests.lab.cluster.commands import kybern, shell
from tests.lab.labs import LabCommand
from tests.manual import ROOT, typed
from tests.pebble import pebble_in

pytestmark = pytest.mark.timeout(1800)

HERE = Path(__file__).parent
HOST = "shop.example"
# Answers with the visitor's address.
SITE = """
mkdir -p /www/cgi-bin; printf '#!/bin/sh\\necho; echo $HTTP_X_REAL_IP\\n' >/www/cgi-bin/me; chmod +x /www/cgi-bin/me
exec httpd -f -p 8080 -h /www
"""
# Each start writes rows of its own, five in a second.
WRITER = "start=$(cat /proc/sys/kernel/random/uuid); while echo $start >>/data/rows; do sleep 0.2; done"


@dataclass
class Site:
    """The lab and its cloud."""

    cluster: Cluster
    aws: Aws
    folder: Path
    stack: contextlib.ExitStack
    # By the lab's hosts.
    instances: dict[str, str] = field(default_factory=dict)
    names: dict[str, str] = field(default_factory=dict)

    def rent(self, host: str, name: str = "") -> None:
        self.instances[host], known_as = self.aws.rent(self.cluster.lab.subnet.host(host))
        self.names[host] = name or known_as

    def join(self, host: str, name: str = "") -> None:
        self.rent(host, name)
        self.cluster.command("add", "--as", self.names[host])
        self.cluster.lab = state.open_lab(self.cluster.lab.names)
        self.cluster.until(lambda: self.names[host] in self.cluster.ready_nodes(), f"{host} is ready")

    def identify(self, host: str) -> None:
        """What the guide says for a node whose name the cloud does not know."""
        patch = json.dumps({"spec": {"providerID": f"aws:///{ZONE}/{self.instances[host]}"}})
        self.cluster.kubectl("patch", "node", self.names[host], "--patch", patch)

    def node(self, host: str) -> Any:
        return self.cluster.get("node", self.names[host])

    def taints(self, host: str) -> dict[str, str]:
        return {taint["key"]: taint["effect"] for taint in self.node(host)["spec"].get("taints", ())}

    def findings(self, reason: str) -> list[Any]:
        status = json.loads(shell(self.cluster, "kybern status --output json", check=False).stdout)
        return [each for each in status["findings"] if each["reason"] == reason]

    def apply(self, *documents: Any) -> None:
        self.cluster.kubectl("apply", "-f", "-", stdin="\n".join(map(json.dumps, documents)))

    def stop(self, host: str) -> None:
        faults.power_off(self.cluster.lab, host)
        self.aws.change("Stop", self.instances[host])

    def start(self, host: str) -> None:
        self.aws.change("Start", self.instances[host])
        faults.power_on(self.cluster.lab, host)
        self.cluster.until(lambda: not self.taints(host), f"{host} is back in service")

    def start_driver(self, host: str) -> None:
        program = (sys.executable, "-m", "tests.lab.cloud.disk", str(self.folder / "disks"))
        command = network.enter(self.cluster.lab.names, host, *program)
        self.stack.enter_context(running(*command, log=self.folder / "drivers.log"))

    def visit(self, *options: str, scheme: str = "http") -> str:
        """The answer of the site through the load balancer; empty if there is none."""
        places = (f"--resolve={HOST}:{port}:{self.aws.address}" for port in (80, 443))
        command = ["curl", "--silent", "--fail", "--noproxy", "*", "--max-time", "2"]
        command += [*(word for place in places for word in place.split("=")), *options]
        url = f"{scheme}://{HOST}/cgi-bin/me"
        return subprocess.run([*command, url], capture_output=True, text=True, check=False).stdout.strip()

    def disk_node(self) -> str:
        """Do the work of the driver's attacher; returns the node on which the pod with the disk is ready, if any."""
        for attachment in self.cluster.get("volumeattachments")["items"]:
            if not attachment.get("status", {}).get("attached"):
                options = ("--subresource=status", "--type=merge", '--patch={"status": {"attached": true}}')
                self.cluster.kubectl("patch", "volumeattachment", attachment["metadata"]["name"], *options)
        return next(iter(self.cluster.placed("app=disk")), "")

    def host_of(self, node: str) -> str:
        return next(host for host, name in self.names.items() if name == node)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    build, folder = (
        Path(os.environ.get("KYBERN_CLOUD_BUILD") or kybern_home() / "e2e"),
        tmp_path_factory.mktemp("cloud"),
    )
    subprocess.run(["bash", HERE / "build.sh", build], check=True)
    shutil.copy(build / "bin/cloud-controller-manager", folder)
    command = LabCommand(f"cloud{os.getpid()}")
    with contextlib.ExitStack() as stack:
        stack.callback(command, "down")
        command("up", "--masters", "1", "--nodes", "1", "--runtime", "containerd", timeout=300)
        cluster = Cluster(command, state.open_lab(Names(command.name)), ensure_kubectl())
        stack.callback(_save_state, cluster, folder)
        yield Site(cluster, stack.enter_context(aws_for(cluster.lab, folder)), folder, stack)


def _save_state(cluster: Cluster, folder: Path) -> None:
    objects = cluster.attempt("get", "nodes,pods,services,ingresses,events", "--all-namespaces", "--output=wide")
    log = cluster.attempt("logs", "--namespace=kube-system", "deployment/cloud-controller-manager")
    (folder / "state.log").write_text(f"{objects}\n{log}")
    print(f"logs are in {folder}")


def database(name: str, **claim: Any) -> Any:
    container: dict[str, Any] = {"name": name, "image": "kybern/busybox:1", "command": ["sh", "-c", WRITER]}
    container["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
    template = {"metadata": {"labels": {"app": name}}, "spec": {"containers": [container]}}
    wanted = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}, **claim}
    spec = {"selector": {"matchLabels": {"app": name}}, "template": template}
    spec["volumeClaimTemplates"] = [{"metadata": {"name": "data"}, "spec": wanted}]
    return {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name}, "spec": spec}


def starts_in(rows: Path) -> list[str]:
    """The starts that have written the rows, in order. One that occurs twice has run beside another."""
    return [start for start, _ in itertools.groupby(rows.read_text().split())]


def test_the_switch_keeps_pods_and_addresses(site: Site) -> None:
    cluster = site.cluster
    site.rent("n1", "n1")
    cluster.kubectl("create", "deployment", "shop", "--image=kybern/busybox:1", "--", "sh", "-c", SITE)
    cluster.kubectl("expose", "deployment", "shop", "--port=8080", "--type=LoadBalancer")
    cluster.until(lambda: cluster.live("app=shop"), "the site runs")
    pod, status = cluster.live("app=shop")[0]["metadata"]["uid"], cluster.get("service", "shop")["status"]
    assert status["loadBalancer"]["ingress"]

    shell(cluster, typed("kybern config set cloud_provider=external"))
    cluster.until(lambda: site.taints("n1") == {CLOUD_UNINITIALIZED: "PreferNoSchedule"}, "n1 waits for the cloud")
    cluster.kubectl("scale", "deployment", "shop", "--replicas=2")
    cluster.until(lambda: len(cluster.live("app=shop")) == 2, "n1 still takes pods")
    assert pod in {each["metadata"]["uid"] for each in cluster.live("app=shop")}
    assert cluster.get("service", "shop")["status"] == status


def test_the_controller_starts_on_nodes_that_wait_and_initializes_them(site: Site) -> None:
    cluster = site.cluster
    for host in ("n2", "n3"):
        site.join(host)
        assert site.taints(host)[CLOUD_UNINITIALIZED] == "NoSchedule"
    cluster.kubectl("cordon", "n1")
    config = f"--from-literal=aws.conf={site.aws.controller_config()}"
    cluster.kubectl("create", "configmap", "aws", "--namespace=kube-system", config)
    manifest = (HERE / "controller.yaml").read_text().replace("PROGRAM_FOLDER", str(site.folder))
    cluster.kubectl("apply", "-f", "-", stdin=manifest)
    cluster.until(lambda: not site.taints("n2") and not site.taints("n3"), "the new nodes are initialized")
    cluster.kubectl("uncordon", "n1")

    listed = shell(cluster, typed("kubectl get nodes -o custom-columns=NAME:.metadata.name,ID:.spec.providerID"))
    assert f"aws:///{ZONE}/{site.instances['n2']}" in listed.stdout
    assert site.node("n2")["metadata"]["labels"]["topology.kubernetes.io/zone"] == ZONE
    cluster.until(lambda: "InternalDNS" in str(site.node("n2")["status"]["addresses"]), "n2 has the cloud's addresses")


def test_a_node_that_the_cloud_cannot_find_is_reported_and_never_deleted(site: Site) -> None:
    cluster = site.cluster
    cluster.until(lambda: site.findings("NodeAwaitsCloud"), "n1 is reported")
    cluster.command("cut", "n1")
    log = ("logs", "--namespace=kube-system", "deployment/cloud-controller-manager")
    cluster.until(lambda: "has not identified this node" in cluster.kubectl(*log), "the deletion of n1 is refused")
    cluster.command("heal", "n1")
    site.identify("n1")
    cluster.until(lambda: not site.taints("n1"), "n1 is initialized by its provider ID", 400)
    cluster.until(lambda: not site.findings("NodeAwaitsCloud"), "the finding has ended")


def test_a_service_gets_a_load_balancer_and_gives_it_back(site: Site) -> None:
    cluster = site.cluster
    cluster.until(site.aws.load_balancers, "the cloud has a load balancer")
    name = site.aws.load_balancers()[0].name
    cluster.until(lambda: name in str(cluster.get("service", "shop")["status"]), "the Service has its name")
    cluster.kubectl("delete", "service", "shop")
    assert not site.aws.load_balancers()


def test_one_load_balancer_serves_the_sites_with_the_visitors_address(site: Site) -> None:
    cluster, subnet = site.cluster, site.cluster.lab.subnet
    cluster.kubectl("expose", "deployment", "shop", "--port=8080")
    shell(cluster, f"cd {ROOT}/examples && " + typed("kubectl apply -f cloud-load-balancer.yaml"))
    cluster.kubectl("create", "ingress", "shop", f"--rule={HOST}/*=shop:8080")
    trust = typed("kybern config set ingress.proxy_protocol_from=10.0.0.0/24")
    # The machine that plays the visitor is in the lower half of the lab's network, and the load balancer in the upper.
    shell(cluster, trust.replace("10.0.0.0/24", str(max(subnet.network.subnets()))))
    cluster.until(lambda: [each for each in site.aws.load_balancers() if len(each.instances) == 3], "it has all nodes")
    (balancer,) = site.aws.load_balancers()
    cluster.until(
        lambda: balancer.name in shell(cluster, typed("kubectl get ingress -A")).stdout, "the Ingress has its name"
    )
    site.stack.enter_context(site.aws.carrying(site.aws.load_balancers()[0], site.folder))
    cluster.until(lambda: {site.visit() for _ in range(9)} == {subnet.machine}, "the site sees the visitor's address")


def test_a_proxy_header_from_outside_the_load_balancer_is_refused(site: Site) -> None:
    request = f"PROXY TCP4 192.0.2.7 192.0.2.8 1 80\r\nGET /cgi-bin/me HTTP/1.0\r\nHost: {HOST}\r\n\r\n"
    for port in (80, site.aws.load_balancers()[0].listeners[80]):
        with socket.create_connection((site.cluster.lab.subnet.host("n2"), port), timeout=10) as connection:
            connection.sendall(request.encode())
            assert b" 400 " in connection.recv(100)


def test_a_certificate_is_issued_and_renewed_through_the_load_balancer(site: Site) -> None:
    cluster, address = site.cluster, site.aws.address
    with pebble_in(site.folder, site.aws.enter, address, address, lifetime=60) as pebble:
        kybern(cluster, "config", "set", *pebble.pairs)
        trusting = ("--cacert", str(pebble.root))
        cluster.until(lambda: site.visit(*trusting, scheme="https") == cluster.lab.subnet.machine, "HTTPS works")
        # The first certificate has expired by then.
        time.sleep(61)
        cluster.until(lambda: site.visit(*trusting, scheme="https"), "HTTPS works with a later certificate", 300)
        kybern(cluster, "config", "unset", "acme")


def test_a_csi_volume_moves_only_when_the_cloud_reports_its_machine_as_off(site: Site) -> None:
    cluster, rows = site.cluster, site.folder / "disks/disk-1/rows"
    for host in site.names:
        site.start_driver(host)
    source = {"driver": csi_driver.NAME, "volumeHandle": "disk-1"}
    spec = {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Mi"}, "storageClassName": "disk", "csi": source}
    volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "disk"}, "spec": spec}
    site.apply(volume, database("disk", storageClassName="disk"))
    cluster.until(site.disk_node, "the database runs")
    first = site.disk_node()
    host = site.host_of(first)

    cluster.command("cut", host)
    cluster.until(lambda: "node.kubernetes.io/unreachable" in site.taints(host), "its node is lost")
    time.sleep(20)
    assert site.disk_node() == ""
    site.stop(host)
    cluster.until(site.disk_node, "the database runs again after the machine has stopped")
    assert site.disk_node() != first
    assert CLOUD_SHUTDOWN in site.taints(host)
    cluster.until(lambda: all(site.visit() for _ in range(9)), "the site answers")
    site.start(host)
    site.start_driver(host)
    assert len(starts_in(rows)) == 2


def test_a_local_volume_waits_for_its_stopped_machine(site: Site) -> None:
    cluster = site.cluster
    host = site.host_of(site.disk_node())
    manifest = database("local")
    manifest["spec"]["template"]["spec"]["nodeSelector"] = {"kubernetes.io/hostname": site.names[host]}
    site.apply(manifest)
    cluster.until(lambda: cluster.live("app=local"), "the database runs")
    (rows,) = (cluster.lab.folder / "volumes" / host).glob("*/rows")
    site.stop(host)
    written = rows.read_text()
    cluster.until(lambda: site.disk_node() not in ("", site.names[host]), "the CSI volume has moved from a power cut")
    site.start(host)
    site.start_driver(host)
    cluster.until(lambda: len(starts_in(rows)) == 2, "the local database runs again")
    assert rows.read_text().startswith(written)


def test_a_terminated_machine_frees_its_csi_volume_and_no_empty_local_one_starts(site: Site) -> None:
    cluster = site.cluster
    name = cluster.live("app=local")[0]["spec"]["nodeName"]
    host = site.host_of(name)
    others = [other for other in site.names.values() if other != name]
    cluster.kubectl("cordon", *others)
    cluster.kubectl("delete", "pod", "disk-0")
    cluster.until(lambda: site.disk_node() == name, "both databases are on one machine")
    # The controller dies with that machine too.
    cluster.kubectl("rollout", "restart", "--namespace=kube-system", "deployment/cloud-controller-manager")
    cluster.kubectl("rollout", "status", "--namespace=kube-system", "deployment/cloud-controller-manager")
    cluster.kubectl("uncordon", *others)

    faults.power_off(cluster.lab, host)
    site.aws.change("Terminate", site.instances[host])
    cluster.until(lambda: site.disk_node() in others, "the CSI volume has moved from a terminated machine")
    assert name not in cluster.kubectl("get", "nodes")
    starts = starts_in(site.folder / "disks/disk-1/rows")
    assert len(starts) == len(set(starts))
    cluster.until(lambda: site.findings("VolumeNodeDeleted"), "the local volume is reported")
    print(shell(cluster, "kybern status", check=False).stdout)

    site.join("n4", name)
    site.identify("n4")
    cluster.until(lambda: site.findings("VolumeDataMissing"), "the empty disk under the same name is refused", 300)
    assert not list((cluster.lab.folder / "volumes/n4").glob("*/rows"))
