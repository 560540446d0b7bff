"""Runs the node tests on cgroup v2 with the systemd driver, in an emulated Debian. Other arguments are for pytest.

The results are in .kybern/vm/results.
"""

from __future__ import annotations

import argparse
import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from xml.etree import ElementTree

from lab.kubectl import ensure_kubectl
from lab.paths import kybern_home
from tests.e2e import selection
from tests.lab.machines.hosts import ROOT
from tests.vm import debian, kernels
from tests.vm.debian import System, run
from tests.vm.machine import ADDRESS, HOST_NAME, Machine

_TESTS = ("tests/lab/agent", "tests/lab/runtime", "tests/lab/node")
_PACKAGES = ("containernetworking-plugins", "curl", "e2fsprogs", "etcd-client", "rsync")
_TOOLS = ("pytest", "pytest-asyncio", "pytest-timeout", "hypothesis")
_RUNTIMES = ("docker", "containerd")
_UNIT_PROPERTIES = ("Delegate=yes", "OOMPolicy=continue", "TasksMax=infinity")


def add_tests(system: System, arguments: Sequence[str]) -> None:
    """Put the tests into /kybern, with what they need."""
    system.install_packages(*_PACKAGES)
    system.download_wheels(*_TOOLS)
    sources = (ROOT / name for name in ("tests", "examples", "pyproject.toml"))
    run("rsync", "--archive", "--exclude=__pycache__", *sources, system.root / "kybern")
    shutil.copy(ensure_kubectl(), system.root / "usr/local/bin")
    # The tests start runtimes of their own. Collecting the tests compiles them, which is faster here.
    system(f"""systemctl --quiet disable docker.service containerd.service
        cd /kybern; mkdir -p .kybern/bin; ln -s /usr/local/bin/kubectl .kybern/bin
        /opt/kybern/bin/pip --quiet install {" ".join(_TOOLS)}
        /opt/kybern/bin/pytest --collect-only --quiet {shlex.join(arguments)} | tail -n 1""")
    system.compile_python()


def add_conformance(system: System, build: Path, runtimes: Sequence[str], focus: str) -> None:
    """Put Kubernetes' suite into /e2e, with Ginkgo's pattern for the tests of each runtime."""
    names = [case.get("name", "") for case in ElementTree.parse(build / "names/junit_01.xml").iter("testcase")]
    for runtime in runtimes:
        selected = selection.select(names, focus, "", selection.exclusions(runtime))
        pattern = selection.focus_on(name for name, exclusion in selected.items() if exclusion is None)
        system.write(f"e2e/{runtime}.focus", pattern)
    files = ("bin/e2e.test", "bin/kubectl", "debian/usr/bin/docker-registry", "registry")
    run("cp", "--archive", *(build / file for file in files), system.root / "e2e")


def passes(machine: Machine, *arguments: str) -> bool:
    """Run guest.sh in the machine, with its output on this terminal."""
    unit = ("systemd-run", "--quiet", "--pipe", *(f"--property={setting}" for setting in _UNIT_PROPERTIES))
    command = machine.in_network("ssh", HOST_NAME, shlex.join([*unit, "/kybern/tests/vm/guest.sh", *arguments]))
    return subprocess.run(command, stdin=subprocess.DEVNULL, check=False).returncode == 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.vm.node_tests", description=__doc__, allow_abbrev=False)
    parser.add_argument("--suite", choices=(kernels.DEBIAN_12, kernels.DEBIAN_13), default=kernels.DEBIAN_12)
    parser.add_argument("--e2e", type=Path, help="also run NodeConformance, from the folder of `make conformance`")
    parser.add_argument("--only-e2e", action="store_true", help="leave the node tests out")
    parser.add_argument("--runtime", choices=_RUNTIMES, help="run NodeConformance only on this runtime")
    parser.add_argument("--focus", default=r"\[NodeConformance\]", help="default: %(default)s")
    options, given = parser.parse_known_args()
    if os.geteuid() != 0:
        parser.error("this needs root")
    if (options.e2e or options.only_e2e) and not Path(options.e2e or "", "names/junit_01.xml").exists():
        parser.error("--e2e must name the folder that `make conformance` has built")
    arguments, runtimes = given or _TESTS, [options.runtime] if options.runtime else _RUNTIMES
    machine, results = Machine(f"node-tests-{os.getpid()}", options.suite), kybern_home() / "vm/results"
    shutil.rmtree(results, ignore_errors=True)
    try:
        machine.plug_in()
        with debian.installed(options.suite) as system:
            add_tests(system, arguments)
            if options.e2e:
                add_conformance(system, options.e2e, runtimes, options.focus)
            machine.write_disks(system)
        machine.power_on()
        outcomes = [] if options.only_e2e else [passes(machine, "node_tests", *arguments)]
        outcomes += [passes(machine, "conformance", runtime, ADDRESS) for runtime in runtimes if options.e2e]
        machine.outside(f"ssh {HOST_NAME} tar -C / -c results | tar -C {shlex.quote(str(results.parent))} -x")
    finally:
        machine.remove()
    return 0 if all(outcomes) else 1


if __name__ == "__main__":
    sys.exit(main())
