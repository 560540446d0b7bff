"""Kybern on a freshly installed distribution, with the figures of docs/install.md. Run by hand, as root:

    .venv/bin/python -m tests.lab.machines.fresh [--suite trixie] [--python FOLDER] [--source wheel|git]

It bootstraps a minimal system with mmdebstrap and downloads packages into it, without installing them. The hosts have
no internet, so `deploy/install.sh` has to find out what is missing and installs it from there.
"""

from __future__ import annotations

import argparse
import re
import shutil
import subprocess
import sys
import tempfile
import time
import tomllib
from pathlib import Path

from kybern.cli.machine import DAEMONS
from lab.kubectl import ensure_kubectl
from lab.paths import kybern_home
from tests.lab.machines import packages
from tests.lab.machines.asking import answers, join_line, until_serving
from tests.lab.machines.hosts import ROOT, Host, hosts, wait_for
from tests.manual import typed

ADDRESSES = {"outside": "192.168.1.1", "m1": "192.168.1.11", "m2": "192.168.1.12"}
OFFERED = "python3-venv git docker.io '?exact-name(docker-cli)' iptables nftables conntrack busybox-static apparmor"
KUBECTL = "kubectl --kubeconfig /etc/kybern/admin.kubeconfig"
DENY = (
    '{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "deny"},'
    ' "spec": {"podSelector": {}}}'
)


def bootstrap(suite: str) -> Path:
    """A minimal system, kept for the next run."""
    root = kybern_home() / "systems" / suite
    if not root.exists():
        partly = root.with_suffix(".new")
        subprocess.run(["rm", "-rf", "--one-file-system", partly], check=True)
        partly.mkdir(parents=True)
        download = f"APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get -qq install -d --no-install-recommends {OFFERED}"
        options = ["--quiet", "--variant=apt", "--skip=cleanup/apt", '--aptopt=Acquire::Retries "0"']
        options += ["--include=systemd-sysv,dbus,python3,iproute2", f"--customize-hook={download}"]
        subprocess.run(["mmdebstrap", *options, suite, partly], check=True)
        shutil.copy(ensure_kubectl(), partly / "usr/local/bin")
        partly.rename(root)
    return root


def download(version: str, folder: Path) -> None:
    """The wheels that building and running Kybern need with that version of Python."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    wanted = [*project["project"]["dependencies"], *project["build-system"]["requires"]]
    pip, options = [sys.executable, "-m", "pip", "-qq"], [f"--constraint={ROOT}/constraints.txt", f"-f{folder}"]
    # It is published only as source, which pip does not download for another version of Python.
    subprocess.run([*pip, "wheel", *options, "-w", folder, "pysyncobj"], check=True)
    options += [f"--python-version={version}", "--only-binary=:all:"]
    subprocess.run([*pip, "download", *options, "-d", folder, *wanted], check=True)


def idle(host: Host, seconds: float = 30) -> None:
    """Print what the three daemons use while nothing happens."""

    def used(pid: str) -> int:
        return sum(map(int, host(f"cat /proc/{pid}/stat").split()[13:17]))

    pids = {name: host(f"systemctl show --property=MainPID --value {name}").strip() for name in DAEMONS}
    before = {name: used(pid) for name, pid in pids.items()}
    time.sleep(seconds)
    for name, pid in pids.items():
        sizes = re.findall(r"^(Rss|Pss): +(\d+)", host(f"cat /proc/{pid}/smaps_rollup"), re.MULTILINE)
        memory = ", ".join(f"{kind} {int(size) * 1024 / 1e6:.0f} MB" for kind, size in sizes)
        # The kernel counts in hundredths of a second.
        print(f"{name}: {(used(pid) - before[name]) / seconds:.1f} % of a core, {memory}")


def try_out(m1: Host, m2: Host, install: str) -> None:
    m1.timed(install, timeout=1500)
    print(m1("for p in /opt/kybern/bin/python docker iptables systemctl; do $p --version | head -n 1; done"))
    m1.timed(typed("sudo kybern up"))
    assert "hello 1" in m1.insist(f"{KUBECTL} exec deployment/hello -- wget -qO- http://hello")
    m1(f"{KUBECTL} logs deployment/hello && kybern why deployment/hello && kybern timeline deployment/hello")
    m1(f"echo '{DENY}' | {KUBECTL} apply --filename -")
    wait_for(lambda: not answers(m1))
    m1(f"{KUBECTL} delete networkpolicy deny")
    wait_for(lambda: answers(m1))
    print(m1("journalctl --unit 'kybern-*' --priority warning --output cat"))
    m1("kybern reset --yes && kybern up --no-example")
    time.sleep(10)
    idle(m1)
    m1("kybern reset --yes")
    packages.copy_program(m1, m2)
    said = m2.timed(f"kybern init --name m2 --address {m2.address}")
    m1.timed(join_line(said, "master"))
    m1.timed(join_line(said, "node") + " --force")
    until_serving(m1, 5)
    m1(typed("sudo deploy/uninstall.sh --purge"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--suite", default="bookworm", help="the release of Debian")
    parser.add_argument("--python", type=Path, help="the prefix of a self-contained Python, instead of the system's")
    parser.add_argument("--source", choices=("wheel", "git"), default="wheel")
    options = parser.parse_args()
    system = bootstrap(options.suite)
    with tempfile.TemporaryDirectory() as scratch, tempfile.TemporaryDirectory() as place:
        # Only the scripts: the installation must not depend on a checkout.
        given = Path(scratch) / "given"
        shutil.copytree(ROOT / "deploy", given / "deploy")
        if options.source == "git":
            # Not a shallow clone: pip's partial clone of one can start fetches without end.
            git = ["git", "-C", str(packages.checkout(given / "k.git")), "-c", "user.name=test", "-c", "user.email="]
            for words in ("init -q", "config uploadpack.allowFilter true", "add .", "commit -qm test"):
                subprocess.run([*git, *words.split()], check=True)
        else:
            shutil.copy(packages.build(packages.checkout(Path(scratch) / "source")), given)
        program = ((options.python or system / "usr") / "bin/python3").resolve()
        download(program.name.removeprefix("python"), given / "wheels")
        install = f"{typed('sudo deploy/install.sh --node')} "
        install += "git+file://$PWD/k.git" if options.source == "git" else "kybern-*.whl"
        with hosts(Path(place), ADDRESSES, given, system) as found:
            for host in found.values() if options.python else ():
                shutil.copytree(options.python, host.root / "opt/python", symlinks=True)
            python = "PYTHON=/opt/python/bin/python3" if options.python else ""
            try_out(found["m1"], found["m2"], f"{python} PIP_NO_INDEX=1 PIP_FIND_LINKS=$PWD/wheels {install}")


if __name__ == "__main__":
    main()
