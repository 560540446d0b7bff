"""A cluster of the latest release, with data in volumes, is upgraded by that release's own `kybern upgrade`.

The later tests use its daemons under the units that the upgrade has brought, so run the whole file.
"""

from __future__ import annotations

import json
import os
import shutil
import stat
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.machines import earlier, packages
from tests.lab.machines.asking import ADMIN, assert_installed, containers, until_serving
from tests.lab.machines.hosts import CHECKOUT, Host, admit, hosts, make_key, wait_for
from tests.manual import typed

pytestmark = [pytest.mark.lab, pytest.mark.timeout(1200)]

ADDRESSES = {"outside": "192.168.1.1", "m1": "192.168.1.11", "n1": "192.168.1.101"}
PODS = ("database-0", "archive-0", "bare", "unsafe-sysctl", "job/once")
FILL = "mkdir -p /data/sub; head -c 2000000 /dev/urandom >/data/sub/rows; date >/data/.hidden"
# Contents and owners.
DESCRIBE = 'cd /data; sha256sum sub/rows .hidden; stat -c "%n %u" sub sub/rows .hidden'
# As `setcap cap_net_bind_service+ep` and `setfacl -m u:1234:r` write them.
CAPABILITY = struct.pack("<5I", 0x2000001, 1 << 10, 0, 0, 0)
ACL = struct.pack("<I" + "HHi" * 5, 2, 1, 7, -1, 2, 4, 1234, 4, 5, -1, 16, 5, -1, 32, 5, -1)


@pytest.fixture(scope="module")
def release() -> str:
    """The commit to upgrade from."""
    return earlier.LATEST


@pytest.fixture(scope="module")
def volumes(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The node's local volumes. They are on a disk, which has all kinds of extended attributes."""
    return tmp_path_factory.mktemp("volumes")


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory, volumes: Path, release: str) -> Iterator[dict[str, Host]]:
    """A master and a node of a release, with this checkout to upgrade to."""
    key = make_key(tmp_path_factory.mktemp("key"))
    source = packages.checkout(tmp_path_factory.mktemp("checkout"))
    binds = {volumes: "/var/lib/kybern/volumes"}
    with hosts(tmp_path_factory.mktemp("hosts"), ADDRESSES, source, binds=binds) as by_name:
        m1, n1 = by_name["m1"], by_name["n1"]
        for host in (m1, n1):
            admit(host, key)
        packages.add_clients(m1)
        earlier.install([m1, n1], release)
        # The manual's step for an audit log.
        m1("""set -e; d=/etc/systemd/system/kybern-master.service.d; mkdir $d
            printf '[Service]\\nLogsDirectory=kybern\\n' >$d/override.conf""")
        m1(f"systemctl daemon-reload; kybern init --name m1 --address {m1.address}")
        join_with_bundle(m1, n1)
        if release == earlier.LATEST:
            n1("echo 'allowed_unsafe_sysctls: [net.core.somaxconn]' >>/etc/kybern/node.yaml")
            n1("systemctl restart kybern-node")
        n1("cd /; /opt/kybern/bin/python -m lab.images")
        yield by_name


def carry_bundle(master: Host, node: Host, clock: str = "+0") -> None:
    """Give a node the file n1.tar, which a master issues with its clock moved."""
    master(
        f"faketime --exclude-monotonic -f {clock} kybern certs node n1 --address {node.address} --out n1.tar --force"
    )
    shutil.copy(master.root / CHECKOUT / "n1.tar", node.root / CHECKOUT)


def join_with_bundle(master: Host, node: Host) -> None:
    """Join, and type the command that this prints."""
    carry_bundle(master, node)
    node(node(typed("kybern join node --bundle n1.tar")).rpartition("Next: ")[2])


def installed_agent(host: Host) -> dict[str, bytes]:
    """The source of the node agent that a host has installed."""
    (folder,) = host.root.glob("opt/kybern/lib/python3.*/site-packages/node/agent")
    return {path.name: path.read_bytes() for path in folder.glob("*.py")}


def pod_states(master: Host) -> dict[str, object]:
    """What would change if a pod were replaced, evicted or restarted."""
    return {
        pod["metadata"]["uid"]: (
            pod["metadata"].get("deletionTimestamp"),
            pod["status"]["phase"],
            [(each["containerID"], each["restartCount"], each["ready"]) for each in pod["status"]["containerStatuses"]],
        )
        for pod in json.loads(master.insist(ADMIN + "kubectl get pods --output json"))["items"]
    }


def test_an_upgrade_restarts_no_container_and_loses_no_byte(site: dict[str, Host], release: str) -> None:
    m1, n1 = site["m1"], site["n1"]

    def shell(pod: str, script: str) -> str:
        return m1.insist(ADMIN + f"kubectl exec {pod} -- sh -ec '{script}'")

    shutil.copy(Path(__file__).with_name("upgraded.yaml"), m1.root / CHECKOUT)
    m1.insist(ADMIN + "kubectl apply --filename upgraded.yaml")
    wait_for(lambda: len(containers(n1)) == 2 * len(PODS))
    m1.insist(ADMIN + "kubectl wait pods --all --for=condition=Ready")
    data = {pod: shell(pod, f"{FILL}; {DESCRIBE}") for pod in PODS}
    if has_backups := release == earlier.LATEST:
        n1("mkdir -p /mnt/backup")
        m1("kybern config set volume_backup.destination=/mnt/backup && kybern volume backup data-database-0")
    m1(ADMIN + "kubectl scale statefulset/archive --replicas=0")
    m1.insist(ADMIN + "kubectl wait pod/archive-0 --for=delete")
    # Its sandbox may outlast the Pod.
    wait_for(lambda: len(containers(n1)) == 2 * (len(PODS) - 1))
    running, states = containers(n1), pod_states(m1)
    current = {path.name: path.read_bytes() for path in (m1.source / "node/agent").glob("*.py")}
    assert installed_agent(n1) != current

    m1.timed("kybern upgrade .", timeout=1000)

    until_serving(m1, 3)
    assert installed_agent(m1) == installed_agent(n1) == current
    assert_installed(m1, "store", "master")
    assert_installed(n1, "node")
    assert "kybern config set trusted_networks=" in m1.run("kybern status").stdout
    # The new agent has started a pod, so it has had its look at the old ones.
    m1(ADMIN + "kubectl scale statefulset/archive --replicas=1")
    m1.insist(ADMIN + "kubectl wait pod/archive-0 --for=condition=Ready")
    assert {pod: shell(pod, DESCRIBE) for pod in PODS} == data
    # Backup tools find both claims, also that of the pod which has run all along.
    assert len(n1("ls /var/lib/kubelet/pods/*/volumes/kubernetes.io~local-volume/*/sub/rows").split()) == 2
    assert m1.insist(ADMIN + "kubectl get pv --output 'jsonpath={.items[*].spec.hostPath}'") == ""
    assert set(running) <= set(containers(n1))
    after = pod_states(m1)
    assert {uid: after.get(uid) for uid in states} == states
    assert shell("unsafe-sysctl", "cat /proc/sys/net/core/somaxconn") == "777\n"

    shell("job/once", "touch /data/finish")
    m1.insist(ADMIN + "kubectl wait job/once --for=condition=Complete")
    m1(ADMIN + "kubectl delete pod/database-0")
    m1.insist(ADMIN + "kubectl wait pod/database-0 --for=condition=Ready")
    assert shell("database-0", DESCRIBE) == data["database-0"]

    if has_backups:
        shell("database-0", "echo damaged >/data/sub/rows")
        assert "version 0.2.0" in m1("kybern volume restore data-database-0 --overwrite 2>&1")
        assert shell("database-0", DESCRIBE) == data["database-0"]


@pytest.fixture(scope="module")
def web(machines: dict[str, Host]) -> None:
    """The objects of under_units.yaml, and a master with a worker, an audit log and a port below 1024."""
    m1 = machines["m1"]
    m1("""set -e; cd /etc/kybern; sed -i '/^api_workers:/d; /^audit:/d' master.yaml
        echo 'rules: [{level: Metadata, resources: [{resources: [pods/exec]}]}]' >audit-policy.yaml
        echo 'audit: {policy: audit-policy.yaml, log: /var/log/kybern/audit.log}' >>master.yaml
        echo 'api_workers: 1' >>master.yaml
        sed -i '/^join_address:/s/6445/445/' master.yaml
        systemctl restart kybern-master""")
    shutil.copy(Path(__file__).with_name("under_units.yaml"), m1.root / CHECKOUT)
    m1.insist(ADMIN + "kubectl apply --filename under_units.yaml")
    m1.insist(ADMIN + "kubectl wait pod/web --for=condition=Ready")


@pytest.mark.usefixtures("web")
def test_volumes_exec_logs_and_api_workers_work_under_the_units(site: dict[str, Host]) -> None:
    m1 = site["m1"]
    script = "touch /data/a /memory/a; stat -c %u:%g /data/a /memory/a; cat /www/index.html"
    output = m1.insist(ADMIN + f"kubectl exec web -- sh -ec '{script}'")
    assert output.split() == ["1000:2000", "1000:2000", "welcome"]
    assert m1.insist(ADMIN + "kubectl logs web") == "started\n"
    m1.insist("grep /pods/web/exec /var/log/kybern/audit.log")
    # The worker asks the main process for this.
    assert m1("find /tmp /var/tmp -path '*kybern-master*' -type s") == ""
    assert "n1" in m1.insist(ADMIN + "kubectl top nodes")


@pytest.mark.usefixtures("web")
def test_a_restore_under_the_unit_gives_every_attribute_back(site: dict[str, Host], volumes: Path) -> None:
    m1 = site["m1"]

    def attributes(folder: Path) -> dict[str, object]:
        return {
            path.name: (
                (status := path.lstat()).st_mode,
                (status.st_uid, status.st_gid, status.st_rdev),
                {name: os.getxattr(path, name) for name in os.listxattr(path)},
            )
            for path in folder.iterdir()
        }

    (original,) = volumes.glob("*_files*/sub")
    tool = original / "tool"
    tool.write_text("text")
    os.chown(tool, 1001, 1002)
    for name, value in {"security.capability": CAPABILITY, "system.posix_acl_access": ACL, "user.a": b"b"}.items():
        os.setxattr(tool, name, value)
    tool.chmod(0o6755)
    os.mknod(original / "null", stat.S_IFCHR | 0o600, os.makedev(1, 3))
    os.mkfifo(original / "pipe")

    m1("kybern config set volume_backup.destination=/mnt/backup")
    site["n1"]("mkdir -p /mnt/backup")
    m1("kybern volume backup files && kybern volume restore copy --from files")
    (copy,) = volumes.glob("*_copy*/sub")
    assert attributes(copy) == attributes(original)


@pytest.mark.usefixtures("web")
def test_the_ingress_proxy_guards_reloads_and_outlives_its_agent_under_the_unit(site: dict[str, Host]) -> None:
    m1, n1 = site["m1"], site["n1"]

    def status(host: str, *options: str) -> str:
        ask = ["curl", "--silent", "--noproxy", "*", "--max-time", "30", "--output", "/dev/null", *options]
        line = n1.outside(*ask, "--write-out", "%{http_code}", "--header", f"Host: {host}", f"http://{n1.address}/")
        return subprocess.run(line, capture_output=True, text=True, check=False).stdout

    wait_for(lambda: status("guarded.test", "--user", "guest:secret") == "200")
    assert status("guarded.test") == "401"
    n1("systemctl stop kybern-node")
    assert status("guarded.test", "--user", "guest:secret") == "200"
    n1("systemctl start kybern-node")
    m1(ADMIN + "kubectl create ingress open --rule='open.test/*=web:8080'")
    wait_for(lambda: status("open.test") == "200")
    assert status("guarded.test") == "401"


def test_the_helper_s_unit_holds_the_virtual_address(site: dict[str, Host]) -> None:
    m1 = site["m1"]
    m1.insist(typed("kybern config set virtual_address=192.168.1.10"))
    m1.insist(ADMIN + "kubectl config view --minify | grep https://192.168.1.10:6443 && kubectl get nodes")
    assert "running" in m1("systemctl list-units 'kybern-address@*'")


def test_the_renewal_unit_renews_and_tries_again_when_no_master_answers(site: dict[str, Host]) -> None:
    m1, n1 = site["m1"], site["n1"]
    carry_bundle(m1, n1, "-300d")
    n1("kybern certs renew --bundle n1.tar")
    m1("systemctl stop kybern-master; faketime --exclude-monotonic -f -300d kybern certs renew")
    due = "kybern certs renew --due"
    m1("systemctl start kybern-renew")
    assert "nothing was renewed" in m1(due)
    n1("""set -e; d=/run/systemd/system/kybern-renew.service.d; mkdir $d
        printf '[Service]\\nRestartSec=3\\n' >$d/soon.conf; systemctl daemon-reload""")
    before = n1("cat /etc/kybern/pki/node.crt")
    n1("systemctl start --no-block kybern-renew")
    n1.insist("journalctl --unit kybern-renew | grep 'no master renewed'")
    m1("systemctl start kybern-master")
    wait_for(lambda: n1("cat /etc/kybern/pki/node.crt") != before)
    assert "nothing was renewed" in n1(due)


def test_a_node_that_joins_with_a_bundle_is_installed_like_any_other(site: dict[str, Host]) -> None:
    m1, n1 = site["m1"], site["n1"]
    n1("systemctl disable --now kybern-node kybern-renew.timer; rm -r /etc/kybern/* /etc/systemd/system/kybern-*")
    join_with_bundle(m1, n1)
    assert_installed(n1, "node")


def test_a_missing_commit_fails_instead_of_upgrading_this_version_to_itself(tmp_path: Path) -> None:
    with pytest.raises(earlier.MissingCommitError, match="git fetch --unshallow"):
        earlier.export("0" * 40, tmp_path)
