"""A laptop for a lab of namespaces, whose hosts have neither sshd nor systemd.

Its `ssh` enters a host's namespaces. The hosts' `systemctl` asks threads of this process, which also restart a master's
daemon that has died.
"""

from __future__ import annotations

import base64
import contextlib
import os
import shlex
import signal
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import yaml

from cli.cluster.fleet.access import kubeconfig
from lab.cluster import daemons
from lab.cluster.state import Lab
from lab.errors import LabError
from lab.host import commands, network

_SSH = """#!/bin/bash
[ "$1" != -G ] || exit 0
host=${{@: -2:1}}
[ ! -e {folder}/$host.off ] || {{ echo "ssh: No route to host" >&2; exit 255; }}
# As with ssh, the remote command outlives this process.
exec 3<&0
exec cat < <(setsid {folder}/enter-$host "${{@: -1}}" <&3 2>&1)
"""
_SYSTEMCTL = """#!/bin/bash
[ "$1" = restart ] || exit 0
for unit in "${{@:2}}"; do
  touch {prefix}.$unit
  while [ -e {prefix}.$unit ]; do sleep 0.3; done
done
"""


class Laptop:
    """Has the cluster file, a kubeconfig, and the output of its last command."""

    def __init__(self, lab: Lab) -> None:
        self._lab = lab
        self.folder = lab.folder / "laptop"
        self.kubeconfig = self.folder / ".kube/config"
        self._output = self.folder / "output"
        self.folder.mkdir()
        hosts = {h: {"ssh": lab.address(h), "role": "node" if h in lab.file.nodes else "master"} for h in lab.hosts}
        (self.folder / "kybern-cluster.yaml").write_text(yaml.safe_dump({"name": lab.file.name, "hosts": hosts}))
        shared_key = (base64.b64encode(lab.admin_files()[name].read_bytes()).decode() for name in ("ca", "cert", "key"))
        servers = {"": f"https://{lab.address('m1')}:6443"}
        document = kubeconfig.merged({}, lab.file.name, kubeconfig.Credentials(*shared_key), servers)
        self.kubeconfig.parent.mkdir(exist_ok=True)
        kubeconfig.write(self.kubeconfig, document | {"current-context": lab.file.name})
        self._program("ssh", _SSH.format(folder=self.folder))
        for host in lab.hosts:
            enter = network.enter(lab.names, host, "sh", "-c")
            self._program(f"enter-{lab.address(host)}", f'#!/bin/sh\nexec {shlex.join(enter)} "$1"\n')
            systemctl = self._program(f"systemctl-{host}", _SYSTEMCTL.format(prefix=self.folder / host))
            links = {
                "/etc/kybern": lab.etc(host),
                "/usr/local/sbin/kybern": daemons.program("kybern"),
                "/usr/local/sbin/systemctl": systemctl,
            }
            for link, target in links.items():
                commands.run(*network.enter(lab.names, host, "ln", "-sT", str(target), link))

    @property
    def output(self) -> str:
        return self._output.read_text()

    def off_marker(self, host: str) -> Path:
        """While this file exists, ssh does not reach the host."""
        return self.folder / f"{self._lab.address(host)}.off"

    @contextlib.contextmanager
    def typing(self, *words: str) -> Iterator[subprocess.Popen[bytes]]:
        """A `kybern` command, which is killed when the block ends."""
        environment = os.environ | {"PATH": f"{self.folder}:{os.environ['PATH']}", "KUBECONFIG": str(self.kubeconfig)}
        # A job would get the shared key, and no user.
        environment |= {"HOME": str(self.folder), "CI": ""}
        print(f"$ kybern {' '.join(words)}", flush=True)
        with self._output.open("wb") as output:
            process = subprocess.Popen(
                [daemons.program("kybern"), *words], cwd=self.folder, env=environment,
                stdin=subprocess.DEVNULL, stdout=output, stderr=output,
            )  # fmt: skip
        try:
            yield process
        finally:
            process.kill()
            process.wait()
            print(self.output, end="", flush=True)

    def type(self, *words: str, check: bool = True) -> str:
        """The output of a `kybern` command."""
        with self.typing(*words) as process:
            assert process.wait(1200) == 0 or not check
        return self.output

    @contextlib.contextmanager
    def supervising(self) -> Iterator[None]:
        """Do systemd's part."""
        stop, file = threading.Event(), self._lab.file
        units = [(host, daemon) for host in file.masters for daemon in daemons.MASTER_DAEMONS]
        units += [(host, "node") for host in file.nodes]
        threads = [threading.Thread(target=self._supervise, args=(*unit, stop)) for unit in units]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            stop.set()
            for thread in threads:
                thread.join()

    def _supervise(self, host: str, daemon: str, stop: threading.Event) -> None:
        request = self.folder / f"{host}.kybern-{daemon}"
        while not stop.wait(0.3):
            process, requested = self._lab.process(host, daemon), request.exists()
            if requested or (daemon != "node" and not (process and process.state)):
                try:
                    daemons.stop(self._lab, host, daemon, signal.SIGTERM, 30)
                    daemons.start(self._lab, host, daemon)
                    daemons.wait_ready(self._lab, host, daemon)
                except LabError as error:
                    print(error, flush=True)
                if requested:
                    request.unlink()

    def _program(self, name: str, text: str) -> Path:
        path = self.folder / name
        path.write_text(text)
        path.chmod(0o755)
        return path
