"""Kybern on a freshly installed distribution, with the time and memory that it takes. Run by hand, as root:

    .venv/bin/python -m tests.lab.machines.fresh [--suite trixie] [--python FOLDER] [--source wheel|git|bundle]

It bootstraps a minimal system with mmdebstrap and downloads packages into it, without installing them. The hosts have
no internet, so `deploy/install.sh` has to find out what is missing and installs it from there.
"""

from __future__ import annotations

import argparse
import json
import os
import platform
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
import tomllib
from pathlib import Path

from kybern.host.installer import DAEMONS, HostFacts, _is_restricted, missing_packages
from kybern.host.restic import ensure_restic
from lab.kubectl import ensure_kubectl
from lab.paths import kybern_home
from tests.lab.machines import packages
from tests.lab.machines.asking import answers, join_line, until_serving
from tests.lab.machines.hosts import ROOT, Host, hosts, wait_for
from tests.manual import session, typed

ADDRESSES = {"outside": "192.168.1.1", "m1": "192.168.1.11", "m2": "192.168.1.12"}
# What the installer may ask for on such a system, where the kernel has AppArmor and lacks WireGuard.
WANTED = missing_packages(HostFacts(programs=frozenset({"busybox", "ip"}), apparmor=True, wireguard=False), node=True)
OFFERED = f"python3-venv git '?exact-name(docker-cli)' ufw {' '.join(WANTED)}"
# Debian's installer brings busybox, and Ubuntu's brings needrestart.
INSTALLED = "systemd-sysv,dbus,python3,iproute2,busybox,needrestart,openssh-server,sudo"
KUBECTL = "kubectl --kubeconfig /etc/kybern/admin.kubeconfig"
# Not wget by name: before glibc 2.34 that needs libraries which the example's image lacks.
ANSWERS_A_POD = f"""set -e; ip=$({KUBECTL} get service hello --output jsonpath={{.spec.clusterIP}})
    {KUBECTL} exec deployment/hello -- nslookup hello.default.svc.cluster.local | grep $ip
    {KUBECTL} exec deployment/hello -- wget -qO- http://$ip | grep 'hello 1'"""
DENY = (
    '{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "deny"},'
    ' "spec": {"podSelector": {}}}'
)


def bootstrap(suite: str) -> Path:
    """A minimal system, kept for the next run."""
    root = kybern_home() / "systems" / suite
    if not root.exists():
        if shutil.which("mmdebstrap") is None:
            sys.exit("install mmdebstrap first: apt-get install mmdebstrap")
        partly = root.with_suffix(".new")
        subprocess.run(["rm", "-rf", "--one-file-system", partly], check=True)
        partly.mkdir(parents=True)
        download = f"APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get -qq install -d --no-install-recommends {OFFERED}"
        options = ["--quiet", "--variant=apt", "--skip=cleanup/apt", '--aptopt=Acquire::Retries "0"']
        options += [f"--include={INSTALLED}", f"--customize-hook={download}"]
        subprocess.run(["mmdebstrap", *options, suite, partly], check=True)
        shutil.copy(ensure_kubectl(), partly / "usr/local/bin")
        ensure_restic(partly / "usr/local/bin")
        partly.rename(root)
    return root


def download(version: str, folder: Path) -> None:
    """The wheels that building and running Kybern need with that version of Python."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    requirements = [*project["project"]["dependencies"], *project["build-system"]["requires"]]
    pip, options = [sys.executable, "-m", "pip", "-qq"], [f"--constraint={ROOT}/constraints.txt", f"-f{folder}"]
    # It is published only as source, which pip does not download for another version of Python.
    subprocess.run([*pip, "wheel", "--use-pep517", *options, "-w", folder, "pysyncobj"], check=True)
    options += [f"--python-version={version}", "--only-binary=:all:"]
    # The host's glibc may be older than this machine's.
    options += [f"--platform=manylinux_2_{minor}_{platform.machine()}" for minor in range(17, 29)]
    subprocess.run([*pip, "download", *options, "-d", folder, *requirements], check=True)


def idle(host: Host, seconds: float = 30) -> None:
    """Print the CPU and memory that the three daemons use while nothing happens, including their subprocesses' CPU.

    The installation is on a tmpfs, so the kernel cannot lower the figures by dropping its libraries' pages.
    """

    def ticks(pid: str) -> int:
        return sum(map(int, host(f"cat /proc/{pid}/stat").split()[13:17]))

    time.sleep(10)
    pids = {name: host(f"systemctl show --property=MainPID --value {name}").strip() for name in DAEMONS}
    before = {name: ticks(pid) for name, pid in pids.items()}
    time.sleep(seconds)
    rows = {}
    for name, pid in pids.items():
        sizes = re.findall(r"^(?:Rss|Pss|Anonymous): +(\d+)", host(f"cat /proc/{pid}/smaps_rollup"), re.MULTILINE)
        # A tick is a hundredth of a second.
        rows[name] = [(ticks(pid) - before[name]) / seconds, *(int(size) * 1024 / 1e6 for size in sizes)]
    rows["all three"] = [sum(column) for column in zip(*rows.values(), strict=True)]
    for name, (cpu, rss, pss, anonymous) in rows.items():
        print(f"{name}: {cpu:.1f} % of a core; RSS {rss:.0f} MB, PSS {pss:.0f} MB, anonymous {anonymous:.0f} MB")


def provide(given: Path, source: str, python: Path) -> str:
    """Fill the folder that the hosts get, which is not a checkout; returns the SOURCE to install from it."""
    checkout = packages.checkout(given.with_name("source"))
    if source == "bundle":
        subprocess.run(
            shlex.split(typed("deploy/bundle.sh FOLDER", FOLDER=shlex.quote(str(given)))), cwd=checkout, check=True
        )
        return ""
    shutil.copytree(ROOT / "deploy", given / "deploy")
    download(python.resolve().name.removeprefix("python"), given / "wheels")
    if source == "wheel":
        shutil.copy(packages.build(checkout), given)
        return "kybern-*.whl"
    # Not a shallow clone: pip's partial clone of one can start fetches without end.
    git = ["git", "-C", str(checkout.rename(given / "k.git")), "-c", "user.name=test", "-c", "user.email="]
    for words in ("init -q", "config uploadpack.allowFilter true", "add .", "commit -qm test"):
        subprocess.run([*git, *words.split()], check=True)
    return "git+file://$PWD/k.git"


def install(host: Host, source: str, options: argparse.Namespace) -> None:
    settings = "export PIP_NO_INDEX=1 PIP_FIND_LINKS=$PWD/wheels" if source else "true"
    if options.python:
        shutil.copytree(options.python, host.root / "opt/python", symlinks=True)
        settings += "; export PYTHON=/opt/python/bin/python3"
    if options.like_docker_29 or options.venv:
        host("mkdir -p /var/lib/containerd && mount -t tmpfs tmpfs /var/lib/containerd")
    if options.like_docker_29:
        host(f"""set -e; mkdir -p /etc/docker
            echo '{json.dumps({"features": {"containerd-snapshotter": True}})}' >/etc/docker/daemon.json
            systemctl set-environment DOCKER_MIN_API_VERSION=1.44""")
    if options.venv:
        host(f"""set -e; {settings}; apt-get -qq install --no-install-recommends python3-venv git
            ${{PYTHON:-python3}} -m venv {options.venv}; {options.venv}/bin/pip install {source}""")
        return
    script = f"{settings}; {typed('sudo deploy/install.sh --node')} {source}"
    print(host(f"{script} --dry-run"))
    # A bundle must do without the packages that were downloaded beforehand.
    hidden = "" if source else "mount -t tmpfs tmpfs /var/cache/apt; trap 'umount /var/cache/apt' EXIT; "
    host.timed(hidden + script, timeout=1500)


def run_the_example(host: Host, prefix: str, runtime: str) -> None:
    host.timed(f"{prefix}/bin/{typed('sudo kybern up').removeprefix('sudo ')}")
    print(host(f"for p in {prefix}/bin/python {runtime} iptables nft systemctl; do $p --version | head -n 1; done"))
    assert f"{runtime}://" in host(f"{KUBECTL} get nodes --output wide")
    if runtime == "docker":
        print(host("docker info --format '{{.Driver}}'; docker version --format 'API from {{.Server.MinAPIVersion}}'"))
    host(f"{KUBECTL} exec deployment/hello -- grep 'Seccomp:.2' /proc/1/status")
    host.wait_until(ANSWERS_A_POD)
    host(f"{KUBECTL} logs deployment/hello && kybern why deployment/hello && kybern timeline deployment/hello")
    shutil.copy(ROOT / "examples/hello.yaml", host.root / "root")
    host(f"{KUBECTL} apply --filename /root/hello.yaml")
    wait_for(lambda: answers(host))
    host(f"echo '{DENY}' | {KUBECTL} apply --filename -")
    wait_for(lambda: not answers(host))
    host(f"{KUBECTL} delete networkpolicy deny")
    wait_for(lambda: answers(host))
    print(host("journalctl --unit 'kybern-*' --priority warning --output cat"))


def measure(host: Host) -> None:
    for replicas in (0, 4):
        host(f"{KUBECTL} scale deployment/hello --replicas={replicas}")
        print(f"with {replicas} pods:")
        idle(host)


def grow_behind_a_firewall(m1: Host, m2: Host, prefix: str) -> None:
    m1("NEEDRESTART_SUSPEND=1 apt-get -qq install --no-install-recommends ufw && ufw logging off && ufw --force enable")
    m1(" && ".join(session("docs/firewall.md", "With ufw")))
    # Through /proc, since /tmp is mounted only inside the hosts.
    one, other = (Path(f"/proc/{host.leader}/root") for host in (m1, m2))
    copied = [path[1:] for path in (prefix, "/opt/python") if (one / path[1:]).exists()]
    subprocess.run(["cp", "--archive", "--parents", *copied, other], cwd=one, check=True)
    m2(f"{prefix}/bin/kybern install")
    m2.timed(join_line(m1("kybern token create --master"), "master"))
    until_serving(m2, 5)
    m2.wait_until(ANSWERS_A_POD)
    wait_for(lambda: answers(m1))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--suite", default="bookworm", help="the release of Debian; for a bundle, this machine's")
    parser.add_argument("--python", type=Path, help="the prefix of a self-contained Python, instead of the system's")
    parser.add_argument("--source", choices=("wheel", "git", "bundle"), default="wheel")
    parser.add_argument("--venv", metavar="FOLDER", help="install with pip into this folder, without install.sh")
    parser.add_argument("--like-docker-29", action="store_true", help="containerd's image store, and API 1.44 or later")
    parser.add_argument("--idle", action="store_true", help="measure the idle daemons")
    options = parser.parse_args()
    # A cached wheel would hide a build that fails on a new machine.
    os.environ["PIP_NO_CACHE_DIR"] = "1"
    system, prefix = bootstrap(options.suite), options.venv or "/opt/kybern"
    with tempfile.TemporaryDirectory() as scratch, tempfile.TemporaryDirectory() as place:
        given = Path(scratch) / "given"
        source = provide(given, options.source, (options.python or system / "usr") / "bin/python3")
        with hosts(Path(place), ADDRESSES, given, system) as by_name:
            install(by_name["m1"], source, options)
            # The script installs Docker. Without it, the machine has no runtime when its cluster is created.
            run_the_example(by_name["m1"], prefix, "containerd" if options.venv and not _is_restricted() else "docker")
            if options.idle:
                measure(by_name["m1"])
            grow_behind_a_firewall(by_name["m1"], by_name["m2"], prefix)
            print(by_name["m1"](f"KYBERN_PREFIX={prefix} {typed('sudo deploy/uninstall.sh --purge')}"))


if __name__ == "__main__":
    main()
