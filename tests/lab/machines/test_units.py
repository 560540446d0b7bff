"""The systemd units allow all that the daemons do. The tests share a master and a node, and each runs alone."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import stat
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.machines import sites
from tests.lab.machines.asking import (
    ADMIN,
    assert_installed,
    containers,
    until_ready,
    until_serving,
)
from tests.lab.machines.hosts import CHECKOUT, Site, wait_for

pytestmark = [pytest.mark.lab, pytest.mark.timeout(1200)]

# As `setcap cap_net_bind_service+ep` and `setfacl -m u:1234:r` write them.
CAPABILITY = struct.pack("<5I", 0x2000001, 1 << 10, 0, 0, 0)
ACL = struct.pack("<I" + "HHi" * 5, 2, 1, 7, -1, 2, 4, 1234, 4, 5, -1, 16, 5, -1, 32, 5, -1)


@pytest.fixture(scope="module")
def volumes(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The node's local volumes. They are on a disk, which has all kinds of extended attributes."""
    return tmp_path_factory.mktemp("volumes")


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory, volumes: Path) -> Iterator[Site]:
    """A master and a node."""
    with sites.booted(tmp_path_factory, "m1", "n1", binds={volumes: "/var/lib/kybern/volumes"}) as site:
        m1, n1 = site.values()
        sites.install(n1, m1)
        sites.allow_audit_log(m1)
        m1(f"kybern init --name m1 --address {m1.address}")
        sites.join_with_bundle(m1, n1)
        until_serving(m1, 3)
        yield site


@pytest.fixture(scope="module")
def web(machines: Site) -> None:
    """The objects of under_units.yaml, and a master with a worker, an audit log and a port below 1024."""
    m1 = machines["m1"]
    m1("""set -e; cd /etc/kybern; sed -i '/^api_workers:/d; /^audit:/d' master.yaml
        echo 'rules: [{level: Metadata, resources: [{resources: [pods/exec]}]}]' >audit-policy.yaml
        echo 'audit: {policy: audit-policy.yaml, log: /var/log/kybern/audit.log}' >>master.yaml
        echo 'api_workers: 1' >>master.yaml
        sed -i '/^join_address:/s/6445/445/' master.yaml
        systemctl restart kybern-master""")
    until_serving(m1, 3)
    shutil.copy(Path(__file__).with_name("under_units.yaml"), m1.root / CHECKOUT)
    m1(ADMIN + "kubectl apply --filename under_units.yaml")
    until_ready(m1, "web")


def test_a_node_that_joins_with_a_bundle_is_installed_like_any_other(machines: Site) -> None:
    m1, n1 = machines["m1"], machines["n1"]
    n1("systemctl disable --now kybern-node kybern-renew.timer; rm -r /etc/kybern/* /etc/systemd/system/kybern-*")
    sites.join_with_bundle(m1, n1)
    assert_installed(n1, "node")
    until_serving(m1, 3)


@pytest.mark.usefixtures("web")
def test_volumes_exec_logs_and_api_workers_work_under_the_units(machines: Site) -> None:
    m1 = machines["m1"]
    script = "touch /data/a /memory/a; stat -c %u:%g /data/a /memory/a; cat /www/index.html"
    output = m1(ADMIN + f"kubectl exec web -- sh -ec '{script}'")
    assert output.split() == ["1000:2000", "1000:2000", "welcome"]
    assert m1(ADMIN + "kubectl logs web") == "started\n"
    m1.wait_until("grep /pods/web/exec /var/log/kybern/audit.log")
    # The worker asks the main process for this.
    assert m1("find /tmp/*kybern-master* /var/tmp/*kybern-master* -type s") == ""
    m1.wait_until(ADMIN + "kubectl get --raw /apis/metrics.k8s.io/v1beta1/nodes | grep n1")
    assert "n1" in m1(ADMIN + "kubectl top nodes")


@pytest.mark.usefixtures("web")
def test_a_restore_under_the_unit_gives_every_attribute_back(machines: Site, volumes: Path) -> None:
    m1 = machines["m1"]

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
    machines["n1"]("mkdir -p /mnt/backup")
    m1("kybern backup volume run files && kybern backup volume restore copy --from files")
    (copy,) = volumes.glob("*_copy*/sub")
    assert attributes(copy) == attributes(original)


def test_the_commands_behind_the_dashboard_s_buttons_run_under_the_unit(machines: Site) -> None:
    m1 = machines["m1"]
    token = m1("kybern dashboard").splitlines()[2]

    def press(action: str, **fields: object) -> str:
        body = shlex.quote(json.dumps({"action": action, "namespace": "wiki", **fields}))
        headers = f"--header 'Authorization: Bearer {token}' --header 'Content-Type: application/json'"
        url = f"https://{m1.address}:6443/kybern/v1/actions"
        output = m1(f"curl --silent --cacert /etc/kybern/pki/ca.crt {headers} --data {body} {url}")
        assert json.loads(output.splitlines()[-1]) == {"succeeded": True}, output
        return output

    def apply(version: int) -> None:
        service = {"image": f"kybern/hello:{version}", "stop_grace_period": "1s", "volumes": ["pages:/data"]}
        project = json.dumps({"services": {"web": service}, "volumes": {"pages": {}}})
        m1(f"mkdir -p wiki; echo '{project}' >wiki/compose.yaml; kybern compose -f wiki up --no-data --wait")

    in_web = ADMIN + "kubectl --namespace wiki exec web-0 -- "
    m1("kybern config set volume_backup.destination=/mnt/backup")
    machines["n1"]("mkdir -p /mnt/backup")
    apply(1)
    m1(in_web + "touch /data/saved")
    (backup,) = re.findall(r"backup (\w{8}) is in", press("backup", claim="pages"))
    m1(in_web + "mv /data/saved /data/later")
    apply(2)
    press("rollback", project="wiki")
    assert m1(ADMIN + "kubectl --namespace wiki get pod web-0 -o jsonpath={..spec..image}") == "kybern/hello:1"
    press("restore", claim="pages", backup=backup, overwrite=True)
    m1.wait_until(in_web + "test -e /data/saved")
    (entry,) = re.findall(r"(\S+) +wiki/pages", m1("kybern volume trash -n wiki"))
    press("undelete", claim="pages", entry=entry, overwrite=True)
    m1.wait_until(in_web + "test -e /data/later")


@pytest.mark.usefixtures("web")
def test_the_ingress_proxy_guards_reloads_and_outlives_its_agent_under_the_unit(machines: Site) -> None:
    m1, n1 = machines["m1"], machines["n1"]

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


@pytest.mark.parametrize("verb", ["restart", "kill --kill-whom=main --signal=KILL"])
def test_a_slow_restart_of_an_agent_costs_no_pod(machines: Site, verb: str) -> None:
    m1, n1 = machines["m1"], machines["n1"]
    m1(ADMIN + "kubectl delete pod kept --ignore-not-found --now")
    m1.wait_until(ADMIN + "kubectl --namespace kube-node-lease get lease n1 --output yaml | grep 'grace-period: 8s'")
    m1(ADMIN + """kubectl run kept --image=kybern/hello:1 --overrides='{"spec": {"nodeName": "n1"}}'""")
    wait_for(lambda: len(containers(n1, "kept")) == 2)
    before = containers(n1, "kept")
    # Longer than the grace period.
    n1("""set -e; d=/run/systemd/system/kybern-node.service.d; mkdir $d
        printf '[Service]\\nExecStartPre=/bin/sleep 12\\n' >$d/slow.conf; systemctl daemon-reload""")
    agent = n1("systemctl show --value --property=MainPID kybern-node").strip()
    losses = ADMIN + "kubectl get events --field-selector reason=NodeNotReady --output jsonpath={..resourceVersion}"
    lost = m1(losses)
    n1(f"systemctl {verb} kybern-node")
    n1.wait_until(f"! test -e /proc/{agent} && systemctl is-active kybern-node")
    n1("rm -r /run/systemd/system/kybern-node.service.d; systemctl daemon-reload")
    assert m1(losses) == lost
    assert m1(ADMIN + "kubectl get pod kept --output jsonpath={.metadata.deletionTimestamp}") == ""
    assert containers(n1, "kept") == before


def test_an_agent_that_is_stopped_asks_for_time_to_come_back(machines: Site) -> None:
    m1, n1 = machines["m1"], machines["n1"]
    lease = ADMIN + "kubectl --namespace kube-node-lease get lease n1"
    # An agent that has fully started replaces the grace period that the agent before it asked for.
    m1.wait_until(lease + " --output yaml | grep 'grace-period: 8s'")
    n1("systemctl stop kybern-node")
    seconds = m1(lease + " --output jsonpath={.spec.leaseDurationSeconds}")
    n1("systemctl start kybern-node")
    assert seconds == "60"


def test_ports_on_localhost_outlast_a_restart_of_the_unit_and_are_free_after_its_stop(machines: Site) -> None:
    m1, n1 = machines["m1"], machines["n1"]
    ports = [{"containerPort": 8080, "hostPort": 8097, "hostIP": "127.0.0.1"}]
    spec = {"nodeName": "n1", "containers": [{"name": "local", "image": "kybern/hello:1", "ports": ports}]}
    m1(ADMIN + f"kubectl run local --image=kybern/hello:1 --overrides='{json.dumps({'spec': spec})}'")
    socket = 'awk \'$2 == "0100007F:1FA1" && $4 == "0A" {print $10}\' /proc/net/tcp'
    n1.wait_until(socket + " | grep .")
    before = n1(socket)
    n1("systemctl restart kybern-node")
    assert n1(socket) == before
    left = n1(f"systemctl stop kybern-node; {socket}; systemctl start kybern-node")
    assert left == ""
    n1.wait_until(socket + " | grep .")


def test_the_helper_s_unit_holds_the_virtual_address(machines: Site) -> None:
    sites.assert_holds_virtual_address(machines["m1"])


def test_the_renewal_unit_renews_and_tries_again_when_no_master_answers(machines: Site) -> None:
    m1, n1 = machines["m1"], machines["n1"]
    sites.carry_bundle(m1, n1, "-300d")
    n1("kybern certs renew --bundle n1.tar")
    m1("systemctl stop kybern-master; faketime --exclude-monotonic -f -300d kybern certs renew")
    due = "kybern certs renew --due"
    m1("systemctl start kybern-renew")
    assert "nothing was renewed" in m1(due)
    n1("""set -e; d=/run/systemd/system/kybern-renew.service.d; mkdir $d
        printf '[Service]\\nRestartSec=3\\n' >$d/soon.conf; systemctl daemon-reload""")
    before = n1("cat /etc/kybern/pki/node.crt")
    n1("systemctl start --no-block kybern-renew")
    n1.wait_until("journalctl --unit kybern-renew | grep 'no master renewed'")
    m1("systemctl start kybern-master")
    wait_for(lambda: n1("cat /etc/kybern/pki/node.crt") != before)
    assert "nothing was renewed" in n1(due)
