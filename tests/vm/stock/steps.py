"""The steps of a run on stock Debian. Each goes on with the machine as the step before has left it."""

from __future__ import annotations

import json
import re
import shlex
import shutil
import time
from collections.abc import Callable, Sequence
from importlib import metadata
from pathlib import Path
from typing import TypeVar

from cli.cluster.fleet.upgrades import package
from kybern.formats.image_archive import config_of, image_archive
from kybern.host.example_images import images
from tests.lab.machines.packages import LIBRARY
from tests.manual import session
from tests.vm import debian, kernels
from tests.vm.machine import ADDRESS, HOST_NAME, NEIGHBOUR, VISITOR, Machine

T = TypeVar("T")
Step = Callable[[Machine], None]

_MANIFESTS = shlex.quote(str(Path(__file__).parent))
_RUNTIME_PACKAGES = ("docker.io", "containerd", "runc")
_VISIT = f"curl --fail --silent --show-error --cacert tls.crt --resolve web.test:443:{ADDRESS} https://web.test/"
# With Docker that is a slice. Debian's containerd does not use systemd for its control groups.
_PODS_CGROUP = "$(ls -d /sys/fs/cgroup/kybern*)"
_WAIT = "kubectl wait --timeout=25m"
_STACKING = "kernel.apparmor_restrict_unprivileged_unconfined"
_ENDINGS = ["hook begins", "hook ends", "web gets SIGTERM", "web exits", "critical gets SIGTERM"]


def run_steps(machine: Machine, steps: Sequence[Step]) -> None:
    """Run the steps that have not passed on this machine yet."""
    if (machine.folder / "passed").exists():
        machine.power_on()
    else:
        machine.remove()
        machine.plug_in()
    run_remaining(machine, machine.folder, steps)


def run_remaining(subject: T, folder: Path, steps: Sequence[Callable[[T], None]]) -> None:
    """Run the steps that the folder's file `passed` does not list, and add them to it."""
    record = folder / "passed"
    passed = record.read_text().split() if record.exists() else []
    for step in (step for step in steps if step.__name__ not in passed):
        print(f"==> {time.strftime('%X')} {step.__name__.replace('_', ' ')}", flush=True)
        step(subject)
        with record.open("a") as file:
            print(step.__name__, file=file)


def build_server(machine: Machine) -> None:
    """Boot a server whose ufw lets only ssh in."""
    with debian.installed(machine.suite) as system:
        system.install_packages("firewalld")
        system("systemctl --quiet disable firewalld")
        system.download_packages(*_RUNTIME_PACKAGES)
        prepare_for_cluster_up(machine, system)
        machine.write_disks(system)
    machine.power_on()


def build_fresh_server(machine: Machine, release: str = "") -> None:
    """Boot such a server without any container runtime. Its apt offers both Docker and containerd.

    With the commit of a `release`, the server and the client have that version of Kybern.
    """
    with debian.installed(machine.suite) as system:
        if release:
            system.offer_release(release)
        prepare_for_cluster_up(machine, system)
        system(f"apt-get -qq purge {' '.join(_RUNTIME_PACKAGES)} '^docker-cli$' >/dev/null; rm -rf /etc/docker")
        system.offer_only(*_RUNTIME_PACKAGES, *(["docker-cli", "crun"] if machine.suite == kernels.DEBIAN_13 else []))
        machine.write_disks(system)
    machine.power_on()


def prepare_for_cluster_up(machine: Machine, system: debian.System) -> None:
    # `cluster up` then finds its own wheel installed, and compiles nothing on the emulated processor.
    (source,) = (system.root / debian.WHEELS).glob("kybern-*.whl")
    shutil.copy(install_client(machine, source), system.root / debian.WHEELS)
    system(debian.INSTALL)
    system.compile_python()
    _enable_ufw(system)


def build_node(machine: Machine) -> None:
    """Boot a node that has joined while its disk was built. Its master runs beside it, which costs far less."""
    # The master's clock goes on while the node's falls behind.
    settings = "--set node_grace_period=900 --set leader_lease=120"
    machine.outside(f"""kybern init --name m1 --address {NEIGHBOUR} --dir etc --data-dir data {settings}
        kybern certs node {HOST_NAME} --address {ADDRESS} --dir etc --out bundle.tar
        cp etc/admin.kubeconfig kubeconfig""")
    with debian.installed(machine.suite) as system:
        shutil.copy(machine.folder / "bundle.tar", system.root)
        system("kybern join node --bundle /bundle.tar; systemctl --quiet enable kybern-node")
        system.compile_python("node.main", "node.runtime.docker.runtime", "node.proxy.ingress.server")
        # The unit of containerd 2 leaves systemd's default.
        system.write("etc/systemd/system/containerd.service.d/files.conf", "[Service]\nLimitNOFILE=1024:524288\n")
        system("ufw allow from 192.168.1.0/24; ufw allow from 10.244.0.0/16")
        _enable_ufw(system)
        machine.write_disks(system)
    for daemon in ("store", "master"):
        machine.outside(f"setsid --fork kybern-{daemon} --config etc/{daemon}.yaml >{daemon}.log 2>&1")
    machine.power_on()


def install_client(machine: Machine, source: Path) -> Path:
    """Install a wheel beside the machine, and return the wheel that this client sends to machines."""
    machine.outside("rm -f bin/kybern; python -m venv --clear --without-pip client")
    (library,) = machine.folder.glob("client/lib/*/site-packages")
    (library / "tested.pth").write_text(f"{LIBRARY}\n")
    machine.outside(f"client/bin/python -m pip install --no-deps -I --no-compile {shlex.quote(str(source))}")
    (machine.folder / "bin/kybern").symlink_to("../client/bin/kybern")
    (distribution,) = metadata.distributions(name="kybern", path=[str(library)])
    wheel = machine.folder / source.name
    wheel.write_bytes(package.repack(distribution).data)
    return wheel


def _enable_ufw(system: debian.System) -> None:
    # `ufw enable` would also load the rules, into this machine's kernel.
    system("ufw allow 22/tcp; sed -i s/ENABLED=no/ENABLED=yes/ /etc/ufw/ufw.conf")


def the_machine_is_stock(machine: Machine) -> None:
    assert machine("stat --file-system --format=%T /sys/fs/cgroup") == "cgroup2fs\n"
    machine("grep /dev/vdb /proc/swaps; grep Y /sys/module/apparmor/parameters/enabled")
    assert "-P INPUT DROP" in machine("iptables --list-rules INPUT")
    machine("systemctl is-system-running --wait")
    # This names each file of AppArmor's package that is missing or changed. Purging Docker removes one empty folder.
    assert machine("dpkg --verify apparmor | sed '\\|/etc/apparmor.d/disable$|d'") == ""
    if machine.suite == kernels.DEBIAN_13:
        machine("grep '^crun ' /sys/kernel/security/apparmor/profiles")


def docker_uses_apparmor(machine: Machine) -> None:
    machine("systemctl start docker; grep 'docker-default (enforce)' /sys/kernel/security/apparmor/profiles")


def apparmor_is_set_as_on_ubuntu_26_04(machine: Machine) -> None:
    machine(f"echo {_STACKING}=1 >/etc/sysctl.d/10-apparmor.conf; systemctl restart systemd-sysctl")


def cluster_up(machine: Machine) -> None:
    """With the manual's rules, except those for visitors. What the command prints is kept in cluster-up.log."""
    machine("; ".join(rule for rule in session("docs/firewall.md", "With ufw") if "80,443" not in rule))
    machine.set_clock()
    output = machine.outside(f"kybern cluster up root@{HOST_NAME} 2>&1")
    print(output)
    (machine.folder / "cluster-up.log").write_text(output)
    assert "The cluster kybern is up." in output


def the_node_has_got_containerd(machine: Machine) -> None:
    field = "jsonpath={.status.nodeInfo.containerRuntimeVersion}"
    assert machine.wait_outside(f"kubectl get node {HOST_NAME} --output {field} | grep .").startswith("containerd://")
    machine("test ! -e /usr/sbin/dockerd")


def crun_fails_its_trial_so_pods_run_with_runc(machine: Machine) -> None:
    assert oci_runtimes(machine) == {"runc"}
    if machine.suite == kernels.DEBIAN_13:
        machine("journalctl --unit kybern-node | grep 'trial with crun has failed.*cannot send signals.*//&crun'")


def oci_runtimes(machine: Machine) -> set[str]:
    """The programs that have started containerd's present containers."""
    names = machine("for file in /run/containerd/*.task/k8s.io/*/runtime; do echo $(cat $file); done")
    return {name or "runc" for name in names.splitlines()}


def an_image_is_loaded_into_docker(machine: Machine) -> None:
    machine.outside(f"ssh {HOST_NAME} docker load <{_write_image(machine)}")


def an_image_is_pushed(machine: Machine) -> None:
    machine.outside(f"kybern image push --archive {_write_image(machine)}")


def _write_image(machine: Machine) -> str:
    image = images()[-1]
    archive = image_archive([f"docker.io/{image.reference}"], image.layer, config_of(image.changes))
    (machine.folder / "image.tar").write_bytes(archive)
    return "image.tar"


def pods_start(machine: Machine) -> None:
    machine.wait_outside(f"{_WAIT} --for=condition=Ready node/{HOST_NAME}")
    # The certificate begins in the past, because the machine's clock is behind.
    machine.outside("""faketime -f -1d openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 \
            -subj /CN=web.test -addext subjectAltName=DNS:web.test -keyout tls.key -out tls.crt
        kubectl create secret tls web --cert tls.crt --key tls.key --dry-run=client --output yaml >secret.yaml""")
    # A new cluster refuses pods until it has made the default ServiceAccount.
    machine.wait_outside(f"kubectl apply --validate=false --filename secret.yaml --filename {_MANIFESTS}/pods.yaml")
    machine.wait_outside(f"{_WAIT} --for=condition=Ready pod/web pod/critical")


def an_early_oom_kill_ends_the_whole_container(machine: Machine) -> None:
    ended = "jsonpath={.status.containerStatuses[0].state.terminated}"
    state = json.loads(machine.wait_outside(f"kubectl get pod greedy --output {ended} | grep ."))
    assert (state["reason"], state["exitCode"]) == ("OOMKilled", 137)


def containers_may_open_many_files(machine: Machine) -> None:
    limits = machine(f"grep 'open files' /proc/$(head -n 1 {_cgroup_of(machine, 'web')}/cgroup.procs)/limits")
    assert 524288 <= int(limits.split()[3]) <= 1 << 20, limits


def a_hardened_container_can_send_signals(machine: Machine) -> None:
    machine.wait_outside("kubectl exec critical -- true")
    machine.outside("kubectl exec critical -- sh -c 'sleep 9 >/dev/null 2>&1 & kill $! && kill -CONT 1'")


def pods_are_confined(machine: Machine) -> None:
    status = machine.wait_outside("kubectl exec web -- cat /proc/1/status /proc/1/attr/current")
    assert "Seccomp:\t2" in status
    assert "(enforce)" in status
    assert "Seccomp:\t0" in machine.wait_outside("kubectl exec critical -- cat /proc/1/status")


def the_cure_that_cluster_up_has_named_lets_commands_send_signals(machine: Machine) -> None:
    """Debian's kernel shows Ubuntu's fault only if runc has no profile of its own, so that is unloaded meanwhile."""
    signal = "kubectl exec web -- sh -c 'cat /proc/self/attr/current; sleep 9 >/dev/null 2>&1 & kill $!'"
    machine("apparmor_parser --remove /etc/apparmor.d/runc")
    denied = machine.try_outside(signal)
    assert "//&unconfined" in denied.stdout, denied
    assert "Permission denied" in denied.stderr, denied
    cure = re.search(r"Ubuntu 26\.04.*run `(.*?)`", (machine.folder / "cluster-up.log").read_text())
    assert cure is not None
    # A boot applies the files of sysctl.d in the same way, so the cure has to win over Ubuntu's file.
    machine(f"{cure[1]}; systemctl restart systemd-sysctl")
    machine.outside(signal)
    machine("apparmor_parser --add /etc/apparmor.d/runc")


def a_deleted_pod_leaves_nothing(machine: Machine) -> None:
    traces = f"""ctr --namespace k8s.io containers list --quiet; ctr --namespace k8s.io snapshots list
        pidof containerd-shim-runc-v2 | wc -w; ls /sys/class/net /run/netns /var/log/pods
        find {_PODS_CGROUP} -type d; findmnt --list --output target"""
    machine.outside("kubectl delete pod greedy --ignore-not-found")
    machine.wait_until('[ "$(ctr --namespace k8s.io containers list --quiet | wc -l)" = 4 ]')
    machine.wait_until("! ls /var/log/pods | grep greedy")
    before = machine(traces).strip()
    machine.outside(f"""kubectl run brief --image kybern/busybox:1 --command -- hello
        {_WAIT} --for=condition=Ready pod/brief
        kubectl delete pod brief""")
    machine.wait_until(f'[ "$({traces})" = {shlex.quote(before)} ]')


def limits_survive_a_reload_of_systemd(machine: Machine) -> None:
    """The agent is frozen meanwhile, so that it repairs nothing."""
    web = _cgroup_of(machine, "web")
    values = machine(f"""systemctl kill --kill-whom=main --signal=STOP kybern-node
        trap 'systemctl kill --kill-whom=main --signal=CONT kybern-node' EXIT
        systemctl daemon-reload; sleep 1
        cat {web}/memory.oom.group {web}/memory.max {_PODS_CGROUP}/memory.swap.max""")
    assert values.split() == ["1", str(64 << 20), "0"]


def changed_settings_are_repaired(machine: Machine) -> None:
    changes = {
        f"{_cgroup_of(machine, 'critical')}/memory.oom.group": "0",
        f"{_PODS_CGROUP}/memory.swap.max": "max",
        f"{_PODS_CGROUP}/cpu.weight": "7",
        "/proc/sys/net/ipv4/ip_forward": "0",
    }
    read = f"cat {' '.join(changes)}; iptables --list-rules FORWARD 1"
    before = machine(read).strip()
    machine("; ".join([*(f"echo {value} >{file}" for file, value in changes.items()), "iptables --delete FORWARD 1"]))
    machine.wait_until(f'[ "$({read})" = {shlex.quote(before)} ]')


def https_works_once_ufw_is_opened_as_advised(machine: Machine) -> None:
    advice = _advice_for_closed_ingress(machine)
    # A node that has joined by hand is in no cluster file, so its advice is for the node itself.
    on_node = advice.replace(f"kybern cluster exec {HOST_NAME} --", "sudo")
    assert on_node in session("docs/firewall.md", "With ufw")
    (machine if advice == on_node else machine.outside)(advice)
    _wait_for_open_ingress(machine)


def pods_survive_an_upgrade_of_the_runtime(machine: Machine) -> None:
    """dpkg takes the same steps for a package of the same version as for a newer one."""
    daemons, processes = "pidof dockerd containerd", f"head -n 1 {_cgroup_of(machine, 'web')}/cgroup.procs"
    daemons_before, processes_before = machine(daemons).split(), machine(processes)
    machine(f"DEBIAN_FRONTEND=noninteractive apt-get -qq install --reinstall {' '.join(_RUNTIME_PACKAGES)}")
    # The packages restart containerd, and leave Docker to the administrator.
    machine("systemctl restart docker")
    assert set(machine(daemons).split()).isdisjoint(daemons_before)
    machine.wait_outside("kubectl exec web -- true")
    assert machine(processes) == processes_before
    _wait_for_open_ingress(machine)


def a_shutdown_ends_pods_in_order(machine: Machine) -> None:
    # The connection may break before the command has returned.
    machine.try_outside(f"ssh {HOST_NAME} 'rm -f /var/log/endings; systemctl reboot'")
    machine.wait_until_off()
    endings = machine.read_disk("/var/log/endings").splitlines()
    assert endings == _ENDINGS, endings
    assert "Waiting for process" not in machine.console.read_text(errors="replace")


def https_works_after_the_reboot(machine: Machine) -> None:
    machine.power_on()
    _wait_for_open_ingress(machine)


def a_backup_is_made_and_restored(machine: Machine) -> None:
    machine("mkdir -p /mnt/backup")
    machine.outside(f"""kubectl apply --validate=false --filename {_MANIFESTS}/volume.yaml
        {_WAIT} --for=condition=Ready pod/data
        kybern config set volume_backup.destination=/mnt/backup""")
    output = machine.outside("kybern backup run 2>&1")
    print(output)
    assert "cluster: backup " in output
    machine.outside("kybern backup volume restore copy --from data")
    assert machine("cat /var/lib/kybern/volumes/*_copy*/file") == "precious\n"


def firewalld_works_with_the_rules_of_the_manual(machine: Machine) -> None:
    machine("ufw disable; systemctl start firewalld; firewall-cmd --add-port=6443/tcp")
    assert "firewall-cmd --permanent --add-port=80/tcp --add-port=443/tcp" in _advice_for_closed_ingress(machine)
    machine("; ".join(session("docs/firewall.md", "With firewalld")))
    _wait_for_open_ingress(machine)
    machine.outside(f"setsid --fork busybox httpd -f -p {VISITOR}:8000 -h {_MANIFESTS} >/dev/null 2>&1")
    for url in ("web.default.svc.cluster.local:8080", f"{VISITOR}:8000/pods.yaml"):
        machine.wait_outside(f"kubectl exec critical -- wget -qO- http://{url}")


def _cgroup_of(machine: Machine, pod: str) -> str:
    """The folder of the cgroup of a pod's container."""
    field = "jsonpath={.status.containerStatuses[0].containerID}"
    container = machine.wait_outside(f"kubectl get pod {pod} --output {field} | grep .").strip()
    return machine(f"find {_PODS_CGROUP} -name '*{container.rpartition('/')[2]}*' | grep .").strip()


def _advice_for_closed_ingress(machine: Machine) -> str:
    """Wait until the node reports its firewall, and return the command that `kybern why` then recommends."""
    machine.wait_outside(f"kubectl get node {HOST_NAME} --output json | grep IngressPortClosed")
    assert machine.try_outside(f"{_VISIT} --connect-timeout 3").returncode != 0
    explanation = machine.wait_outside("kybern why ingress/web | grep --after-context=99 'not healthy.*firewall'")
    print(explanation)
    return explanation.partition("Next:")[2].splitlines()[1].strip()


def _wait_for_open_ingress(machine: Machine) -> None:
    assert machine.wait_outside(f"{_VISIT} --max-time 120") == "welcome\n"
    machine.wait_outside(f"! kubectl get node {HOST_NAME} --output json | grep IngressPortClosed")
    # The machine's clock may need attention.
    machine.wait_outside("kybern why ingress/web | grep -E 'is healthy|works, but needs attention'")


_WITH_PODS = (
    pods_start,
    an_early_oom_kill_ends_the_whole_container,
    containers_may_open_many_files,
    a_hardened_container_can_send_signals,
    limits_survive_a_reload_of_systemd,
    https_works_once_ufw_is_opened_as_advised,
)
SHORT: tuple[Step, ...] = (
    build_node,
    the_machine_is_stock,
    docker_uses_apparmor,
    an_image_is_loaded_into_docker,
    *_WITH_PODS,
    a_shutdown_ends_pods_in_order,
)
FRESH: tuple[Step, ...] = (
    build_fresh_server,
    the_machine_is_stock,
    apparmor_is_set_as_on_ubuntu_26_04,
    cluster_up,
    the_node_has_got_containerd,
    an_image_is_pushed,
    *_WITH_PODS,
    crun_fails_its_trial_so_pods_run_with_runc,
    pods_are_confined,
    the_cure_that_cluster_up_has_named_lets_commands_send_signals,
    a_deleted_pod_leaves_nothing,
    a_shutdown_ends_pods_in_order,
    https_works_after_the_reboot,
)
FULL: tuple[Step, ...] = (
    build_server,
    the_machine_is_stock,
    docker_uses_apparmor,
    cluster_up,
    an_image_is_loaded_into_docker,
    *_WITH_PODS,
    changed_settings_are_repaired,
    pods_survive_an_upgrade_of_the_runtime,
    a_shutdown_ends_pods_in_order,
    https_works_after_the_reboot,
    a_backup_is_made_and_restored,
    firewalld_works_with_the_rules_of_the_manual,
)
