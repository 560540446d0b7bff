"""Prepares a lab's hosts for the suite, and runs it on the first master: no host has a route out of the lab."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

from lab.cluster.state import Lab
from lab.errors import LabError
from lab.host import network, processes
from lab.host.commands import run
from tests.e2e import images, nxdomain
from tests.e2e.selection import focus_on

_REGISTRY = "localhost:5000"
_REPOSITORIES = (
    "gcAuthenticatedRegistry", "dockerLibraryRegistry", "e2eRegistry", "e2eVolumeRegistry", "promoterE2eRegistry",
    "buildImageRegistry", "gcRegistry", "sigStorageRegistry", "gcrReleaseRegistry", "privateRegistry",
    "sampleRegistry", "dockerGluster",
)  # fmt: skip
_TMP = Path("/tmp")


@dataclass(frozen=True)
class Suite:
    """`home` is what `build.sh` has filled, `out` takes logs and JUnit files."""

    lab: Lab
    home: Path
    out: Path

    def prepare(self) -> None:
        """Start what the tests expect around a cluster. It all ends with the lab."""
        if any(path.resolve().is_relative_to(_TMP) for path in (self.lab.folder, self.home, Path(sys.prefix))):
            raise LabError("the nodes get a /tmp of their own, so neither the checkout nor the suite may lie there")
        repositories = "".join(f"{name}: {_REGISTRY}/e2e\n" for name in _REPOSITORIES)
        (self.out / "repositories.yaml").write_text(repositories + "invalidRegistry: localhost:1/invalid\n")
        (self.lab.folder / "registry.yaml").write_text(
            "version: 0.1\nlog: {level: error, accesslog: {disabled: true}}\nhttp: {addr: '127.0.0.1:5000'}\n"
            f"storage: {{filesystem: {{rootdirectory: '{self.home / 'registry'}'}},"
            " maintenance: {readonly: {enabled: true}}}\n"
        )
        servers = re.findall(r"^nameserver\s+([\d.]+)\s*$", Path("/etc/resolv.conf").read_text(), re.MULTILINE)
        for host in self.lab.hosts:
            # Some tests look up names that do not exist, and must not wait for a server that cannot be reached.
            for address in set(servers):
                self._on(host, "ip", "address", "replace", f"{address}/32", "dev", "lo", "scope", "host")
                self._start(host, "nxdomain", sys.executable, nxdomain.__file__, address)
        for host in self.lab.file.nodes:
            program = str(self.home / "debian/usr/bin/docker-registry")
            registry = self._start(host, "registry", program, "serve", str(self.lab.folder / "registry.yaml"))
            self._on(host, "ln", "-sf", f"../proc/{registry.pid}/ns/mnt", images.HOST_MOUNTS)
            # Tests of hostPath and local volumes write there, and a lab's hosts share the machine's.
            self._on(host, "sh", "-c", "mkdir -p -m 1777 /var/log/e2e-tmp && mount --bind /var/log/e2e-tmp /tmp")

    def names(self) -> list[str]:
        """The full names of all tests."""
        folder = self.home / "names"
        if not (folder / "junit_01.xml").exists():
            command = (str(self.home / "bin/e2e.test"), "-ginkgo.dryRun", f"-report-dir={self.out}")
            self._on(self.lab.file.masters[0], "env", "KUBECONFIG=/dev/null", *command)
            folder.mkdir(exist_ok=True)
            (folder / "junit_01.xml").write_bytes((self.out / "junit_01.xml").read_bytes())
            (self.out / "junit_01.xml").unlink()
        return [case.get("name", "") for case in ElementTree.parse(folder / "junit_01.xml").iter("testcase")]

    def run(self, title: str, names: list[str], *, parallel: int, minutes: int) -> str:
        """Run these tests and no others; returns the log."""
        tools, kubeconfig = self.home / "bin", str(self.lab.kubeconfig)
        server = f"https://{self.lab.subnet.host(self.lab.file.masters[0])}:6443"
        command = (
            str(tools / "ginkgo"), f"-nodes={parallel}", "-noColor", f"-timeout={minutes}m",
            "-slowSpecThreshold=0.001", f"-focus={focus_on(names)}", str(tools / "e2e.test"), "--",
            "--provider=skeleton", f"--kubeconfig={kubeconfig}", f"--host={server}",
            f"--kubectl-path={tools / 'kubectl'}", f"--report-dir={self.out}", f"--report-prefix={title}-",
            f"--num-nodes={len(self.lab.file.nodes)}", "--disable-log-dump",
            # Service accounts have had no token Secret since 1.24, so the suite must not wait for one.
            "--e2e-verify-service-account=false",
        )  # fmt: skip
        environment = {
            "PATH": f"{tools}:{os.environ['PATH']}",
            "HOME": str(self.out),
            "KUBECONFIG": kubeconfig,
            "KUBE_TEST_REPO_LIST": str(self.out / "repositories.yaml"),
        }
        log = self.out / f"{title}.log"
        with log.open("wb") as file:
            line = network.enter(self.lab.names, self.lab.file.masters[0], *command)
            subprocess.run(line, env=environment, stdin=subprocess.DEVNULL, stdout=file, stderr=file, check=False)
        return log.read_text(errors="replace")

    def _on(self, host: str, *command: str) -> None:
        run(*network.enter(self.lab.names, host, *command), timeout=600)

    def _start(self, host: str, name: str, *command: str) -> processes.Process:
        return processes.start(self.lab.names, command, self.lab.log(host, name), host=host)
