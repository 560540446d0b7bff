"""A story: three machines, each a master and a node, lose their power in turn, and nobody types a command to help.

A site with two replicas gets 20 requests a second at a machine that stays on. `pytest -s` prints the figures.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.lab import visitors
from tests.lab.machines import packages, sites
from tests.lab.machines.asking import until_serving
from tests.lab.machines.hosts import Host, Site, admit, hosts, make_key, wait_for
from tests.lab.machines.laptop import Laptop

pytestmark = [pytest.mark.lab, pytest.mark.timeout(1800)]

MACHINES = ("m1", "m2", "m3")
ADDRESSES = {name: sites.ADDRESSES[name] for name in ("outside", *MACHINES)} | {"laptop": "192.168.1.2"}
PROJECT = """
name: shop
services:
  web:
    image: kybern/hello:1
    restart: always
    expose: [8080]
    environment: {VERSION: "${VERSION:-1}"}
    healthcheck: {test: [CMD, busybox, "true"], interval: 2s}
    stop_grace_period: 2s
    deploy: {replicas: 2}
"""
# A watch picks its master at random. With so many, the lost master has none in one of 130 runs.
WATCHES = 12
WATCHER = f"""
apiVersion: v1
kind: Pod
metadata: {{name: watcher}}
spec:
  nodeName: NODE
  terminationGracePeriodSeconds: 0
  containers:
    - name: watcher
      image: kybern/busybox:1
      command:
        - sh
        - -c
        - for i in $(seq {WATCHES}); do
            while true; do /kubectl get configmaps --watch --output name >>/seen/$i; sleep 0.2; done &
          done; wait
      volumeMounts: [{{name: kubectl, mountPath: /kubectl}}, {{name: seen, mountPath: /seen}}]
  volumes:
    - {{name: kubectl, hostPath: {{path: /usr/local/bin/kubectl}}}}
    - {{name: seen, hostPath: {{path: /var/seen}}}}
"""
DEPLOY = "VERSION=2 kybern compose -n default up --wait 2>&1"
EXEC = "kybern compose -n default exec -T web busybox"
COMMANDS = (
    "kybern compose -n default ps",
    "kybern compose -n default --kubeconfig ci.kubeconfig ps",
    "kybern logs pod/watcher --no-follow",
    # A lost machine is a finding, which makes the exit code 1.
    "kybern status --output json | grep --invert-match 'Nothing is checked'",
    # These run on a master, and use gRPC with its keys.
    "sudo kybern token list",
    "sudo kybern status | grep Serving",
)
# Two commands begin with the power cut. More would wait for each other's CPU time.
AT_ONCE = (COMMANDS[0], COMMANDS[-1])


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """The cluster with its site, and a laptop that has its own kubeconfig and a CI job's."""
    source = packages.checkout(tmp_path_factory.mktemp("checkout"))
    key = make_key(tmp_path_factory.mktemp("key"))
    wheel = packages.build(source)
    with hosts(tmp_path_factory.mktemp("hosts"), ADDRESSES, source) as site:
        laptop = Laptop(site["laptop"])
        laptop.set_up(key)
        shutil.copy(wheel, laptop.home)
        laptop.install()
        for name in MACHINES:
            admit(site[name], key)
            packages.prepare(site[name])
            packages.add_clients(site[name])
        destinations = " ".join(f"root@{ADDRESSES[name]}" for name in MACHINES)
        laptop(f"kybern cluster up {destinations} --accept-host-keys", timeout=900)
        for name in MACHINES:
            sites.load_images(site[name])
        (laptop.home / "compose.yaml").write_text(PROJECT)
        laptop("""set -e; kybern compose -n default up --detach
            kubectl create ingress shop --rule '/*=web:8080'
            kubectl label --overwrite namespace default pod-security.kubernetes.io/enforce=privileged
            kubectl create rolebinding watcher --clusterrole view --serviceaccount default:default
            kybern user add ci --role edit --namespace default --out ci.kubeconfig""")
        yield site


def test_the_first_master_loses_its_power(site: Site) -> None:
    lose_power(site, "m1")


def test_the_second_master_loses_its_power_during_a_deploy(site: Site) -> None:
    lose_power(site, "m2", during_deploy=True)


def test_the_third_master_loses_its_power(site: Site) -> None:
    lose_power(site, "m3")


def lose_power(site: Site, name: str, *, during_deploy: bool = False) -> None:
    laptop, lost = Laptop(site["laptop"]), site[name]
    bystander = site[MACHINES[MACHINES.index(name) - 1]]
    kubectl = f"kubectl --context kybern/{bystander.name} --request-timeout 3s"
    prepare(laptop, lost, bystander)
    usual = {command: seconds_for(command, laptop, bystander) for command in COMMANDS}
    leads = [line.split()[0] for line in lost.run("kybern status").stdout.splitlines() if leads_at(line, name)]
    print(f"\n{name} leads {leads}; load {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores")

    visitor = lost.outside(sys.executable, str(visitors.PROGRAM), bystander.address)
    with visitors.visited(name, visitor) as visits, ThreadPoolExecutor() as pool:
        session = pool.submit(laptop.run, f"{EXEC} sleep 299")
        wait_for(lambda: any(site[each].run("pgrep --full --exact 'busybox sleep 299'").stdout for each in MACHINES))
        generation = f"{kubectl} get deployment web --output jsonpath={{.metadata.generation}}"
        before = int(laptop(generation))
        deploy = pool.submit(laptop, DEPLOY, 600) if during_deploy else None
        if deploy is not None:
            laptop.wait_until(f"test $({generation}) -gt {before}")
            assert not deploy.done()
        began = cut_power(lost)
        at_once = {command: pool.submit(seconds_for, command, laptop, bystander) for command in AT_ONCE}
        laptop.wait_until(f"{kubectl} create configmap without-{name} || {kubectl} get configmap without-{name}")
        wait_for(lambda: all_watches_saw(bystander, f"without-{name}"))
        print(f"{name}: all watches from a pod have seen a change after {time.time() - began:.1f} s")
        if deploy is not None:
            print(f"{deploy.result()}{name}: the deploy has finished after {time.time() - began:.1f} s")
        laptop.wait_until(f"{kubectl} get pods --field-selector spec.nodeName={name} >left && ! grep Running left")
        laptop.wait_until(f"{kubectl} rollout status deployment/web")
        # A deploy may replace the session's pod before the power is cut.
        assert "outcome is unknown" in session.result().stderr or during_deploy
        laptop(f"{EXEC} true")
        first = {command: f"{took.result():.1f} s right after the cut, " for command, took in at_once.items()}
        later = {command: seconds_for(command, laptop, bystander) for command in COMMANDS}
        repaired = time.time()
        time.sleep(2)
    print(f"{name}: requests succeed again after {max(visits.troubled_until - began, 0):.1f} s")
    for each in COMMANDS:
        figures = f"{usual[each]:.1f} s as usual, {first.get(each, '')}{later[each]:.1f} s later"
        print(f"{name}: {each.partition(' |')[0]}: {figures}")
    assert not [failure for failure in visits.failures if failure > time.strftime("%X", time.localtime(repaired + 1))]

    advice = laptop.run("kybern compose -n default ps").stderr.rpartition("For kubectl: ")[2]
    laptop(f"{advice.strip()} && kubectl get nodes")
    lost.switch_on()
    wait_for(lost.booted)
    until_serving(lost, 9)
    assert "Crashes" not in laptop.run("kybern status").stdout


def prepare(laptop: Laptop, lost: Host, bystander: Host) -> None:
    """Make the kubeconfigs lead to the machine that will be lost, and give it a replica and some of the watches."""
    (laptop.home / "watcher.yaml").write_text(WATCHER.replace("NODE", bystander.name))
    laptop(f"""set -e; kubectl config use-context kybern/{lost.name}
        kubectl --kubeconfig ci.kubeconfig config set-cluster kybern --server https://{lost.address}:6443
        kubectl delete pods --all""")
    bystander("mkdir -p /var/seen")
    laptop.wait_until("kubectl get endpointslice kubernetes --output jsonpath={..addresses} | wc -w | grep -x 3")
    laptop(f"""set -e; kubectl wait node --all --for condition=Ready --timeout 2m
        kubectl cordon {bystander.name}; kubectl delete pods --all; kubectl rollout status deployment/web
        kubectl uncordon {bystander.name}
        kubectl get pods --output jsonpath={{..nodeName}} | grep {lost.name}
        kubectl create --filename watcher.yaml; kubectl create configmap before-{lost.name}""")
    wait_for(lambda: all_watches_saw(bystander, f"before-{lost.name}"))


def cut_power(host: Host) -> float:
    """Returns the time of day. The cable goes first, because this kernel would close the host's connections."""
    subprocess.run(["ip", "-n", host.outside_space, "link", "set", host.name, "down"], check=True)
    began = time.time()
    host.switch_off()
    return began


def all_watches_saw(host: Host, config_map: str) -> bool:
    return sum(config_map in log.read_text() for log in (host.root / "var/seen").iterdir()) == WATCHES


def leads_at(row: str, name: str) -> bool:
    """Whether a row of `kybern status` is that of a leader on this machine."""
    return row.split()[1:2] == [name] and "yes" in row.split()


def seconds_for(command: str, laptop: Laptop, master: Host) -> float:
    began = time.monotonic()
    (master if command.startswith("sudo ") else laptop)(command)
    return time.monotonic() - began
