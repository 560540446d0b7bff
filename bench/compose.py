"""Moving a Compose project's data against tar through a TLS pipe, and an apply that changes nothing against Compose.

The data is random, in files of 20 MB. Both copies end with a sync. Kybern's time is that of the whole first apply, with
the start of the command and the inspection of the image. The command, the master and the node share this machine.
The two copies take turns for three rounds, so the disk needs room for five times the data.

    python -m bench.compose [--megabytes 2000] [--program DOCKER_COMPOSE]
"""

from __future__ import annotations

import argparse
import compileall
import json
import os
import random
import shutil
import socket
import ssl
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from multiprocessing import get_context
from pathlib import Path

from bench import report
from bench.pods.usage import cpu_seconds
from lab.cluster import daemons, lifecycle
from lab.cluster.state import DOCKER, Lab
from lab.environment import environment
from lab.host.names import Names
from lab.progress import Progress
from tests.compare.compose.__main__ import install_compose
from tests.compare.control_planes import ROOT

_FILE_MEGABYTES = 20
_BUFFER_BYTES = 256 << 10
_MOVE_ROUNDS = 3
_UNCHANGED_ROUNDS = 5
_DAEMONS = (("m1", "master"), ("n1", "node"))
_APPLY = (str(Path(sys.executable).with_name("kybern")), "apply", "--compose", ".")
_SERVICE = {"image": "kybern/busybox:1", "command": "sleep 900", "restart": "always", "stop_grace_period": "1s"}
_CERTIFY = ("openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=pipe", "-keyout", "-")


@dataclass(frozen=True)
class Cost:
    """What a command has taken."""

    seconds: float
    cpu_seconds: float
    peak_mebibytes: float


def run(lab: Lab, folder: Path, *command: str) -> Cost:
    """Run a command in a project's folder. The node's engine is also this computer's Docker."""
    variables = os.environ | environment(lab) | {"DOCKER_HOST": f"unix://{daemons.socket_path(lab, 'n1', DOCKER)}"}
    # The peak memory of a direct child would include that of this process.
    timed = ["time", "--format=%U %S %M", *command]
    began = time.monotonic()
    done = subprocess.run(timed, cwd=folder, env=variables, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(done.stderr)
    user, system, kibibytes = map(float, done.stderr.split()[-3:])
    return Cost(time.monotonic() - began, user + system, kibibytes / 1024)


def _send(source: Path, address: tuple[str, int], certificate: Path) -> None:
    context = ssl.create_default_context(cafile=certificate)
    with (
        context.wrap_socket(socket.create_connection(address), server_hostname="pipe") as connection,
        subprocess.Popen(["tar", "--create", "."], cwd=source, stdout=subprocess.PIPE) as tar,
    ):
        while tar.stdout is not None and (data := tar.stdout.read(_BUFFER_BYTES)):
            connection.sendall(data)


def through_pipe(source: Path, scratch: Path) -> float:
    """The seconds that tar takes through TLS on loopback, with a process at each end."""
    certificate, target = scratch / "pipe.pem", scratch / "piped"
    certificate.write_bytes(subprocess.run(_CERTIFY, check=True, capture_output=True).stdout)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    # A sender that closes with an unread ticket resets the connection.
    context.num_tickets = 0
    target.mkdir()
    with socket.create_server(("127.0.0.1", 0)) as server, ProcessPoolExecutor(1, get_context("spawn")) as pool:
        sending = pool.submit(_send, source, server.getsockname(), certificate)
        accepted, began = server.accept()[0], time.monotonic()
        with (
            context.wrap_socket(accepted, server_side=True) as connection,
            connection.makefile("rb") as stream,
            subprocess.Popen(["tar", "--extract"], cwd=target, stdin=subprocess.PIPE) as tar,
        ):
            while tar.stdin is not None and (data := stream.read(_BUFFER_BYTES)):
                tar.stdin.write(data)
        sending.result()
        subprocess.run(["sync", "--file-system", target], check=True)
        seconds = time.monotonic() - began
    shutil.rmtree(target)
    return seconds


def _peak_mebibytes(lab: Lab, host: str, daemon: str) -> float:
    if (process := lab.process(host, daemon)) is None:
        sys.exit(f"the {daemon} of {host} has ended")
    return int(Path(f"/proc/{process.pid}/status").read_text().partition("VmHWM:")[2].split()[0]) / 1024


def _move_once(lab: Lab, data: Path, project: str) -> tuple[float, Cost, list[float]]:
    """The seconds of tar, the cost of a new project's apply, and the CPU seconds of each daemon during that apply."""
    os.sync()
    alone = through_pipe(data, data.parents[1])
    os.sync()
    before = [cpu_seconds(lab, *daemon) for daemon in _DAEMONS]
    ours = run(lab, data.parent, *_APPLY, f"--project-name={project}")
    spent = [cpu_seconds(lab, *daemon) - cpu for daemon, cpu in zip(_DAEMONS, before, strict=True)]
    # The start of the service must not slow the next round's tar down.
    run(lab, data.parent, *_APPLY, f"--project-name={project}", "--wait")
    return alone, ours, spent


def measure_move(lab: Lab, scratch: Path, megabytes: int) -> None:
    """Print the medians of both times and of each process's CPU time, with its tar, and the memory of all rounds."""
    data = scratch / "move" / "data"
    data.mkdir(parents=True)
    project = {"services": {"db": {**_SERVICE, "volumes": ["./data:/data"]}}}
    data.with_name("compose.yaml").write_text(json.dumps(project))
    content = random.Random(0).randbytes(_FILE_MEGABYTES * 1_000_000)
    for number in range(megabytes // _FILE_MEGABYTES):
        (data / str(number)).write_bytes(content)
    peaks = [_peak_mebibytes(lab, *daemon) for daemon in _DAEMONS]
    tars, costs, spent = zip(*(_move_once(lab, data, f"move-{number}") for number in range(_MOVE_ROUNDS)), strict=True)
    for number, (tar, cost) in enumerate(zip(tars, costs, strict=True), start=1):
        report(f"move/round-{number}/kybern", cost.seconds, "s", cost.seconds / tar)
    alone, ours = statistics.median(tars), statistics.median(cost.seconds for cost in costs)
    report("move/tar", alone, "s")
    report("move/kybern", ours, "s", ours / alone)
    report("move/command/cpu", statistics.median(cost.cpu_seconds for cost in costs), "s")
    report("move/command/peak-memory", max(cost.peak_mebibytes for cost in costs), "MiB")
    for (host, daemon), peak, cpu in zip(_DAEMONS, peaks, zip(*spent, strict=True), strict=True):
        report(f"move/{daemon}/cpu", statistics.median(cpu), "s")
        report(f"move/{daemon}/peak-memory-growth", _peak_mebibytes(lab, host, daemon) - peak, "MiB")


def measure_unchanged(lab: Lab, scratch: Path, compose: Path) -> None:
    """Print the median times for a project of three services that runs already."""
    folder = scratch / "unchanged"
    folder.mkdir()
    (folder / "web.conf").write_text("setting")
    services = {
        "db": {**_SERVICE, "volumes": ["db:/data"], "environment": {"PASSWORD": "word"}},
        "app": {**_SERVICE, "depends_on": ["db"]},
        "web": {**_SERVICE, "depends_on": ["app"], "volumes": ["./web.conf:/web.conf:ro"]},
    }
    (folder / "compose.yaml").write_text(json.dumps({"services": services, "volumes": {"db": None}}))
    up = (str(compose), "up", "--detach", "--pull=never")
    run(lab, folder, *_APPLY, "--wait")
    run(lab, folder, *up)
    rounds = [(run(lab, folder, *up), run(lab, folder, *_APPLY)) for _ in range(_UNCHANGED_ROUNDS)]
    alone, ours = (statistics.median(cost.seconds for cost in side) for side in zip(*rounds, strict=True))
    report("unchanged/compose", alone, "s")
    report("unchanged/kybern", ours, "s", ours / alone)
    report("unchanged/command/cpu", statistics.median(cost.cpu_seconds for _, cost in rounds), "s")
    report("unchanged/command/peak-memory", max(cost.peak_mebibytes for _, cost in rounds), "MiB")


def main() -> None:
    """Bring a lab up, measure, and take it down."""
    parser = argparse.ArgumentParser(description="What an apply costs, against tar and Docker Compose.")
    parser.add_argument("--megabytes", type=int, default=2000)
    parser.add_argument("--program", type=Path, help="Docker Compose (default: install it from conda-forge)")
    options = parser.parse_args()
    if shutil.which("time") is None:
        parser.error("install GNU time, which is Debian's package `time`")
    compose = (options.program or install_compose()).resolve()
    # As pip does. With PYTHONDONTWRITEBYTECODE, each start of the command would compile the source.
    for package in ("kybern", "master", "node"):
        compileall.compile_dir(ROOT / package, quiet=1)
    names, progress = Names(f"mov{os.getpid()}"), Progress()
    with tempfile.TemporaryDirectory() as scratch:
        try:
            lab = lifecycle.up(names, 1, 1, progress, runtime=DOCKER)
            measure_unchanged(lab, Path(scratch), compose)
            measure_move(lab, Path(scratch), options.megabytes)
        finally:
            lifecycle.down(names, progress)


if __name__ == "__main__":
    main()
