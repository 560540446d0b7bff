"""The commands of a laptop work with what macOS has: none of the libraries or interfaces that only Linux gets."""

from __future__ import annotations

import subprocess
import sys
import tomllib
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement

ROOT = Path(__file__).parents[3]
# Run in a new interpreter, with the names of the missing libraries as its arguments.
PROGRAM = """
import asyncio, importlib, os, pkgutil, select, signal, socket, sys, time

for library in sys.argv[1:]:
    sys.modules[library] = None
for module, names in {
    os: "O_PATH O_TMPFILE O_DIRECT O_NOATIME memfd_create pidfd_open eventfd fdatasync posix_fadvise posix_fallocate "
    "getxattr setxattr listxattr sched_getaffinity splice pipe2 setns unshare",
    select: "epoll",
    signal: "pidfd_send_signal",
    socket: "AF_NETLINK AF_PACKET SO_PEERCRED SO_MARK SO_BINDTODEVICE SOCK_CLOEXEC TCP_KEEPIDLE TCP_USER_TIMEOUT",
    time: "CLOCK_BOOTTIME",
}.items():
    for name in names.split():
        module.__dict__.pop(name, None)

from kybern import pki
from cli.main import application, run
from kybern.client.kubeconfig import Access
from kybern.client.rest import context_of
from kybern.clock import SystemClock

application()
# These are imported only once a command runs.
commands = ("cli.util", "cli.compose", "cli.cluster.fleet", "cli.data.backups", "cli.data.volumes")
for package in (*commands, "kybern.client", "kybern.explain", "kybern.images"):
    for module in pkgutil.walk_packages(importlib.import_module(package).__path__, f"{package}."):
        importlib.import_module(module.name)
assert run(["compose", "up", "-o", "yaml"]) == 0
assert SystemClock().monotonic() > 0
ca = pki.new_ca("test", pki.utc_now())
context_of(Access("https://localhost", certificate=ca.cert_pem, key=ca.key_pem))
"""


def test_the_commands_of_a_laptop_import_nothing_that_only_linux_has(tmp_path: Path) -> None:
    requirements = map(Requirement, tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"])
    left_out = {r.name for r in requirements if "linux" in str(r.marker)}
    assert {"pyroute2", "uvloop"} <= left_out
    files = (file for name in left_out for file in metadata.files(name) or () if file.name == "__init__.py")
    (tmp_path / "compose.yaml").write_text("services: {web: {image: nginx, ports: ['80:80']}}")
    command = [sys.executable, "-c", PROGRAM, *{file.parts[0] for file in files}]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert "kind: Deployment" in done.stdout
