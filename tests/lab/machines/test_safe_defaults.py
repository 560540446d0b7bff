"""Three machines behind ufw run two projects, a site with TLS, a tenant and a database, with no setting for safety.

The cluster is new, or the latest release has made it and it is upgraded under load. Then a stranger looks at it.
"""

from __future__ import annotations

import base64
import contextlib
import json
import secrets
import shutil
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.lab.machines import earlier, packages, stand_ins
from tests.lab.machines.asking import containers
from tests.lab.machines.hosts import admit, hosts, make_key, wait_for
from tests.lab.machines.laptop import Laptop
from tests.lab.machines.team import PATIENT, shown
from tests.lab.visitors import CLUSTER_DNS, PROGRAM, visited
from tests.manual import session

pytestmark = [pytest.mark.lab, pytest.mark.history, pytest.mark.timeout(3000)]

MASTERS = {"m1": "192.168.1.11", "m2": "192.168.1.12", "m3": "192.168.1.13"}
ADDRESSES = {"outside": "192.168.1.1", "laptop": "192.168.1.2", **MASTERS}
LOOKING = Path(__file__).with_name("looking.py")
PASSWORD = f"planted-{secrets.token_hex(8)}"
SHOP = """
services:
  web:
    image: 'hello:1'
    ports: ['8001:8080']
    restart: always
    deploy: {placement: {constraints: [node.hostname == m1]}}
  cache: {image: 'hello:1', restart: always, deploy: {placement: {constraints: [node.hostname == m2]}}}
  db:
    image: 'postgres:17'
    environment: {POSTGRES_PASSWORD: $DB_PW, PGDATA: /data/pg, ALSO: $DB_PW}
    volumes: ['rows:/data']
    restart: always
    deploy: {placement: {constraints: [node.hostname == m3]}}
volumes: {rows: {}}
"""
BLOG = "services: {web: {image: 'hello:1', restart: always}}"
READER = """--overrides='{"spec": {"volumes": [{"name": "host", "hostPath": {"path": "/"}}]}}'"""
SECRETS = "kubectl get secrets --all-namespaces --output json"


@pytest.fixture(params=[earlier.LATEST, "new"])
def world(request, tmp_path_factory):
    """A laptop with the client that has made the cluster, the machines, and this checkout's wheel."""
    source, key = packages.checkout(tmp_path_factory.mktemp("checkout")), make_key(tmp_path_factory.mktemp("key"))
    wheel = packages.build(source)
    first = wheel if request.param == "new" else earlier.wheel(request.param, tmp_path_factory.mktemp("released"))
    binds = {tmp_path_factory.mktemp("backup"): "/mnt/backup"}
    with hosts(tmp_path_factory.mktemp("hosts"), ADDRESSES, source, binds=binds) as machines:
        site = dict(machines)
        laptop = Laptop(site.pop("laptop"))
        laptop.set_up(key)
        shutil.copy(first, laptop.home)
        laptop.install()
        laptop("echo 'StrictHostKeyChecking accept-new' >.ssh/config")
        for host in site.values():
            packages.prepare(host)
            admit(host, key)
            enable_ufw(host)
        shown(laptop, f"kybern cluster up {' '.join(f'root@{address}' for address in MASTERS.values())} {PATIENT}")
        yield laptop, site, wheel if first != wheel else None


def enable_ufw(host):
    """The manual's rules for a network that strangers share. The node ports are open, so that a needless one shows."""
    _, *rules = session("docs/firewall.md", "With ufw")
    rules += ["ufw allow 22/tcp", "ufw allow 30000:32767/tcp", *(f"ufw allow from {each}" for each in MASTERS.values())]
    host(" && ".join(["ufw logging off", *rules, "ufw --force enable"]))


def deploy(laptop, *, is_new):
    (laptop.home / "hello.tar").write_bytes(stand_ins.build_of("hello:1", 100))
    (laptop.home / "postgres.tar").write_bytes(stand_ins.postgres())
    laptop("kybern image push --archive hello.tar && kybern image push --archive postgres.tar", timeout=900)
    for name, text in (("shop", SHOP), ("blog", BLOG)):
        laptop(f"mkdir {name}; cd {name}; echo DB_PW={PASSWORD} >.env; cat >compose.yaml <<'END'\n{text}\nEND")
        said = shown(laptop, f"cd {name}; kybern compose up --wait")
        if is_new and name == "shop":
            assert "ufw allow 8001/tcp" in said
            laptop("kybern cluster exec --all -- ufw allow 8001/tcp")
    laptop(f"""set -e; kubectl create namespace site; kubectl create namespace team
        openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=site.example -keyout key -out crt 2>/dev/null
        kubectl -n site create secret tls site --cert=crt --key=key
        kubectl -n site create secret generic planted --from-literal=password={PASSWORD}
        kubectl -n site create deployment web --image=hello:1 --port=8080; kubectl -n site expose deployment/web
        kubectl -n site create ingress web '--rule=site.example/*=web:8080,tls=site'
        kybern user add ada --role edit --namespace team
        kubectl --kubeconfig ada.kubeconfig create deployment own --image=hello:1
        kubectl wait deployments --all --all-namespaces --for=condition=Available --timeout=5m
        kybern config set volume_backup.destination=/mnt/backup""")
    laptop.wait_until(sql("create table rows (n int)"))


def sql(statement):
    return f"cd shop; kybern compose exec -T db psql -U postgres -Atc '{statement}'"


def pods_in(laptop, namespace=""):
    where = f"--namespace {namespace}" if namespace else "--all-namespaces"
    return json.loads(laptop(f"kubectl get pods {where} --output json"))["items"]


def running(laptop):
    statuses = ((pod["metadata"]["uid"], pod["status"]["containerStatuses"]) for pod in pods_in(laptop))
    return {uid: [(each["containerID"], each["restartCount"]) for each in containers] for uid, containers in statuses}


def in_network_of(laptop, site, project, service="web"):
    """The beginning of a command line that runs in the network of a service's pod."""
    (pod,) = (each for each in pods_in(laptop, project) if each["metadata"]["name"].startswith(service))
    node = site[pod["spec"]["nodeName"]]
    pid = node(f"docker inspect --format '{{{{.State.Pid}}}}' {containers(node, pod['metadata']['name'])[0]}").strip()
    return ["nsenter", f"--net=/proc/{node.leader}/root/proc/{pid}/ns/net"]


@contextlib.contextmanager
def repeated(command):
    """Run a command five times a second. Yields the list of its results."""
    results, done = [], threading.Event()

    def repeat():
        while not done.wait(0.2):
            results.append(subprocess.run(command, capture_output=True, text=True, check=False))

    with ThreadPoolExecutor() as pool:
        repeating = pool.submit(repeat)
        try:
            yield results
        finally:
            done.set()
        repeating.result()


def curl(host, url):
    places = [f"--resolve=site.example:{port}:{host.address}" for port in (80, 443)]
    options = [word for place in places for word in place.split("=")]
    return host.outside("curl", "-sSk", "--noproxy", "*", "-m", "20", "-w", "%{http_code}", *options, url)


def upgrade_under_load(laptop, site, wheel):
    laptop("mv .local released")
    shutil.copy(wheel, laptop.home)
    laptop.install()
    notes = " ".join(shown(laptop, "kybern cluster upgrade --dry-run").split())
    assert "(team)" in notes
    assert "site/web" in notes
    before, web = running(laptop), in_network_of(laptop, site, "shop")
    (db,) = (pod["status"]["podIP"] for pod in pods_in(laptop, "shop") if pod["metadata"]["name"].startswith("db"))
    insert = [
        *web,
        "psql",
        f"postgresql://postgres:{PASSWORD}@{db}?connect_timeout=20",
        "-c",
        "insert into rows values (1)",
    ]
    with contextlib.ExitStack() as stack:
        commands = {
            f"port 8001 of {h.name}": h.outside(sys.executable, str(PROGRAM), f"{h.address}:8001")
            for h in site.values()
        }
        commands["the cache"] = [*web, sys.executable, str(PROGRAM), "cache.shop.svc.cluster.local:8080", CLUSTER_DNS]
        visits = [stack.enter_context(visited(what, command)) for what, command in commands.items()]
        pages = stack.enter_context(repeated(curl(site["m2"], "https://site.example/")))
        commits = stack.enter_context(repeated(insert))
        shown(laptop, "kybern cluster upgrade")
        # The nodes change their paths, and the masters their objects, a moment after the command.
        laptop.wait_until("kubectl get namespace team --show-labels | grep baseline && sleep 30")
    print(f"{len(pages)} requests over TLS, and {len(commits)} commits")
    assert [failure for each in visits for failure in each.failures] == []
    assert {page.stdout + page.stderr for page in pages} == {"hello:1200"}
    assert [commit.stderr for commit in commits if commit.returncode] == []
    assert int(laptop(sql("select count(*) from rows"))) == len(commits)
    for name in ("shop", "blog"):
        shown(laptop, f"cd {name}; kybern compose up --wait")
    assert running(laptop) == before


def assert_only_what_was_asked_for_answers(laptop, site):
    def scan(where, addresses):
        return json.loads(subprocess.check_output([*where, sys.executable, LOOKING, "scan", *addresses]))

    assert scan(site["m1"].outside(), MASTERS.values()) == {
        each: [22, 80, 443, 6443, 8001] for each in MASTERS.values()
    }
    shop = {pod["metadata"]["name"].partition("-")[0]: pod["status"]["podIP"] for pod in pods_in(laptop, "shop")}
    assert scan(in_network_of(laptop, site, "shop"), [shop["cache"]]) == {shop["cache"]: [8080]}
    found = scan(in_network_of(laptop, site, "blog"), shop.values())
    assert found == {address: [] for address in shop.values()}
    assert subprocess.check_output(curl(site["m1"], "http://site.example/"), text=True).endswith("308")
    refused = laptop.run(f"kubectl --kubeconfig ada.kubeconfig run reader --image=hello:1 {READER}")
    assert "violates PodSecurity" in refused.stderr


def assert_the_password_shows_nowhere(laptop, site):
    patterns = f"-e {PASSWORD} -e {base64.b64encode(PASSWORD.encode()).decode()}"
    laptop("kybern store snapshot save new.snapshot")
    assert laptop.run(f"grep -alF {patterns} new.snapshot").returncode == 1
    for host in site.values():
        folders = "$(ls -d /var/lib/kybern/{store,store-copies,before-upgrade} 2>/dev/null)"
        assert host(f"grep -ralF {patterns} {folders}; [ $? = 1 ]") == ""
    (cache,) = (
        pod["status"]["podIP"] for pod in pods_in(laptop, "shop") if pod["metadata"]["name"].startswith("cache")
    )
    ask = [*in_network_of(laptop, site, "shop"), "curl", "-s", "--noproxy", "*", f"http://{cache}:8080/?{PASSWORD}"]
    command = site["m1"].outside(sys.executable, str(LOOKING), "capture", "m1", PASSWORD)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as capture:
        assert capture.stdout is not None
        assert capture.stdout.readline() == "listening\n"
        assert {subprocess.check_output(ask) for _ in range(20)} == {b"hello:1"}
        laptop(f"kubectl -n site create secret generic again --from-literal=password={PASSWORD}")
        seen = json.loads(capture.communicate()[0])
    assert (seen["packets"] > 100, seen["with_text"]) == (True, 0)


def secrets_of(laptop):
    items = json.loads(laptop(SECRETS))["items"]
    own = (each for each in items if each["metadata"]["namespace"] != "kube-system")
    return {(each["metadata"]["namespace"], each["metadata"]["name"]): each.get("data") for each in own}


def assert_a_restore_brings_every_secret_back(laptop, site):
    laptop("kybern backup run", timeout=900)
    before = secrets_of(laptop)
    for host in site.values():
        host.switch_off()
    spare = site["m3"]
    spare.address = "192.168.1.22"
    spare.switch_on(new=True)
    wait_for(spare.booted)
    packages.prepare(spare)
    laptop("ssh-keygen -y -f .ssh/id_ed25519 >.ssh/id_ed25519.pub")
    admit(spare, laptop.home / ".ssh/id_ed25519")
    (restore,) = session("docs/tutorial.md", "Lose all machines")
    shown(laptop, restore)
    laptop("kubectl config use-context $(kubectl config get-contexts --output name | grep -m1 'kybern-2$')")
    assert secrets_of(laptop) == before
    assert ("site", "planted") in before


def test_nothing_is_open_or_readable_that_nobody_has_asked_for(world):
    laptop, site, wheel = world
    deploy(laptop, is_new=wheel is None)
    if wheel is not None:
        upgrade_under_load(laptop, site, wheel)
    assert_only_what_was_asked_for_answers(laptop, site)
    assert_the_password_shows_nowhere(laptop, site)
    assert_a_restore_brings_every_secret_back(laptop, site)
