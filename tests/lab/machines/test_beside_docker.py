"""A story: Kybern comes to a Swarm's manager and to a host of plain containers, and goes again. Both keep working.

The Swarm's worker never gets Kybern. Its service does without the routing mesh, which needs a kernel with IPVS.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from kybern.host import example_images
from tests.lab.machines import packages, sites
from tests.lab.machines.asking import ADMIN, answers, containers, join_line
from tests.lab.machines.hosts import TIMEOUT, Host, Site, wait_for
from tests.lab.machines.packages import WHEEL
from tests.manual import typed
from tests.waiting import eventually

pytestmark = [pytest.mark.lab, pytest.mark.timeout(900)]

OWN_SETTINGS = {"log-driver": "local"}
LIVE_RESTORE = "docker info --format '{{.LiveRestoreEnabled}}'"
# A container asks the service `web` by its name, on their network.
ASKS_WEB = "docker exec $(docker ps --quiet --filter name=client) timeout 3 wget -qO- web:8080 | grep 'hello 2'"
CLIENT = "kybern/busybox:1 sleep 9000"


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """The manager m1 and the worker n1, and n2 with the containers and the network that Compose would make."""
    with sites.booted(tmp_path_factory, "m1", "n1", "n2") as site:
        m1, n1, n2 = site.values()
        (n2.root / "etc/docker").mkdir(exist_ok=True)
        (n2.root / "etc/docker/daemon.json").write_text(json.dumps(OWN_SETTINGS))
        for host in site.values():
            example_images.load(Path(f"/proc/{host.leader}/root/run/docker.sock"))
        m1(f"docker swarm init --advertise-addr {m1.address}")
        n1(f"docker swarm join --token {m1('docker swarm join-token --quiet worker').strip()} {m1.address}")
        create = "docker service create --detach --no-resolve-image --network back --endpoint-mode dnsrr"
        create += " --stop-grace-period 1s --restart-delay 1s"
        m1(f"""set -e; docker network create --driver overlay back
            {create} --name web --constraint node.role==manager --publish mode=host,published=8090,target=8080 \
                kybern/hello:2
            {create} --name client --constraint node.role==worker {CLIENT}""")
        run = "docker run --detach --restart always --stop-timeout 1 --network shop_default"
        n2(f"""set -e; docker network create shop_default
            {run} --name web --publish 8090:8080 kybern/hello:2; {run} --name client {CLIENT}""")
        until_docker_serves(site)
        yield site


def until_docker_serves(site: Site) -> None:
    """Wait until visitors reach both published ports, and both clients their service; one does so across hosts."""
    wait_for(lambda: is_published(site["m1"]) and is_published(site["n2"]), 90)
    eventually(
        lambda: site["n1"](ASKS_WEB) and site["n2"](ASKS_WEB), timeout=90, interval=1, retry_on=(AssertionError,)
    )


def is_published(host: Host) -> bool:
    ask = host.outside("curl", "--silent", "--noproxy", "*", "--max-time", "2", f"http://{host.address}:8090/")
    return b"hello 2" in subprocess.run(ask, capture_output=True, check=False).stdout


def reboot(*hosts: Host) -> None:
    for host in hosts:
        host.run("systemctl poweroff")
    for host in hosts:
        assert host.process is not None
        host.process.wait(TIMEOUT)
        host.switch_off()
        host.switch_on()
    wait_for(lambda: all(host.booted() for host in hosts))


def test_installing_leaves_the_containers_running_and_reachable(site: Site) -> None:
    m1, n2 = site["m1"], site["n2"]
    before = [containers(host, "web") for host in (m1, n2)]
    sites.add_wheel(m1)
    packages.prepare(m1)
    assert "is in a Swarm" in m1(f"{typed('sudo deploy/install.sh --node')} {WHEEL} 2>&1", timeout=600)
    print(m1(typed("sudo kybern up") + f" --no-example --address {m1.address} 2>&1"))
    m1(ADMIN + "kubectl apply --filename examples/hello.yaml")
    packages.copy_program(m1, n2)
    print(n2(join_line(m1(typed("sudo kybern token create")), "node") + " 2>&1"))
    wait_for(lambda: answers(m1) and answers(n2))
    until_docker_serves(site)
    assert [containers(host, "web") for host in (m1, n2)] == before
    assert [host(LIVE_RESTORE).strip() for host in (m1, n2)] == ["false", "true"]


def test_after_a_reboot_both_the_services_and_a_pod_answer(site: Site) -> None:
    reboot(site["n2"], site["m1"])
    wait_for(lambda: answers(site["m1"]) and answers(site["n2"]))
    until_docker_serves(site)


def test_a_node_that_has_the_swarms_port_admits_the_trusted_machines(site: Site) -> None:
    m1, n1 = site["m1"], site["n1"]
    m1("kybern config set vxlan_port=4789 && systemctl restart kybern-node")
    wait_for(lambda: n1.run(ASKS_WEB).returncode != 0, 60)
    m1(f"kybern config set trusted_networks={n1.address}/32")
    until_docker_serves(site)


def test_uninstalling_gives_docker_its_settings_back(site: Site) -> None:
    m1, n2 = site["m1"], site["n2"]
    before = [containers(host, "web") for host in (m1, n2)]
    for host in (n2, m1):
        host(typed("sudo deploy/uninstall.sh --purge"))
    assert {path.name: json.loads(path.read_text()) for path in n2.root.glob("etc/docker/*daemon*")} == {
        "daemon.json": OWN_SETTINGS
    }
    assert not (m1.root / "etc/docker/daemon.json").exists()
    until_docker_serves(site)
    assert [containers(host, "web") for host in (m1, n2)] == before
    # With it, the running engine would refuse to join a Swarm.
    assert n2(LIVE_RESTORE).strip() == "false"


def test_after_another_reboot_the_services_answer(site: Site) -> None:
    reboot(site["n2"], site["m1"])
    until_docker_serves(site)
    assert not any(containers(site[name]) for name in ("m1", "n2"))
