"""What the benchmarks of volumes' data share: tar through a TLS pipe as their peer, and the cost of a command."""

from __future__ import annotations

import compileall
import os
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from bench import require
from lab.cluster.state import Lab

KYBERN = str(Path(sys.executable).with_name("kybern"))
DAEMONS = (("m1", "master"), ("n1", "node"))
FILE_MEGABYTES = 20

_BUFFER_BYTES = 256 << 10
_CERTIFY = ("openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=pipe", "-keyout", "-")


@dataclass(frozen=True)
class Cost:
    """What a command has taken."""

    seconds: float
    cpu_seconds: float
    peak_megabytes: float


def prepare() -> None:
    """Check for the programs that measure, and compile the source."""
    require("time", "openssl", "tar")
    compile_source()


def compile_source() -> None:
    """Compile Kybern, as pip does."""
    # With PYTHONDONTWRITEBYTECODE, each start of the command would compile the source.
    for package in ("kybern", "master", "node", "cli"):
        compileall.compile_dir(Path(__file__).parents[1] / package, quiet=1)


def timed(command: Sequence[str | Path], folder: Path, variables: Mapping[str, str]) -> tuple[float, float]:
    """The seconds and CPU seconds of a command with further environment variables. Its failure ends the benchmark."""
    began, environment = time.monotonic(), {**os.environ, **variables}
    with subprocess.Popen(
        command, cwd=folder, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    ) as process:
        output = process.stdout.read() if process.stdout else b""
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        sys.exit(f"{' '.join(map(str, command))} has failed:\n{output.decode(errors='replace')}")
    return time.monotonic() - began, usage.ru_utime + usage.ru_stime


def cost_of(command: Sequence[str | Path], folder: Path, variables: Mapping[str, str]) -> Cost:
    """As `timed`, with the memory."""
    # The peak memory of a direct child would include that of this process.
    with tempfile.NamedTemporaryFile() as kibibytes:
        times = timed(["time", "--format=%M", f"--output={kibibytes.name}", *command], folder, variables)
        return Cost(*times, int(kibibytes.read()) * 1024 / 1e6)


def peak_megabytes(lab: Lab, host: str, daemon: str, *, reset: bool = False) -> float:
    """The most memory that a daemon has had. With `reset`, that counts from this call."""
    if (process := lab.process(host, daemon)) is None:
        sys.exit(f"the {daemon} of {host} has ended")
    if reset:
        Path(f"/proc/{process.pid}/clear_refs").write_text("5")
    return int(Path(f"/proc/{process.pid}/status").read_text().partition("VmHWM:")[2].split()[0]) * 1024 / 1e6


def _send(source: Path, address: tuple[str, int], certificate: Path) -> None:
    context = ssl.create_default_context(cafile=certificate)
    with (
        context.wrap_socket(socket.create_connection(address), server_hostname="pipe") as connection,
        subprocess.Popen(["tar", "--create", "."], cwd=source, stdout=subprocess.PIPE) as tar,
    ):
        while tar.stdout is not None and (data := tar.stdout.read(_BUFFER_BYTES)):
            connection.sendall(data)


def through_pipe(
    source: Path, scratch: Path, *, unpack: bool = True, sender: Sequence[str] = (), address: str = "127.0.0.1"
) -> float:
    """The seconds that tar takes through TLS, with a process at each end, until the files are on the disk.

    Without `unpack`, the archive is written to a file. `sender` precedes the command that connects to `address`.
    """
    certificate, target = scratch / "pipe.pem", scratch / "piped"
    certificate.write_bytes(subprocess.run(_CERTIFY, check=True, capture_output=True).stdout)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    # A sender that closes with an unread ticket resets the connection.
    context.num_tickets = 0
    target.mkdir()
    send = [*sender, sys.executable, "-m", __name__, str(source), str(certificate), address]
    with (
        socket.create_server((address, 0)) as server,
        subprocess.Popen([*send, str(server.getsockname()[1])], cwd=Path(__file__).parents[1]) as sending,
    ):
        server.settimeout(60)
        accepted, began = server.accept()[0], time.monotonic()
        with context.wrap_socket(accepted, server_side=True) as connection, connection.makefile("rb") as stream:
            if unpack:
                with subprocess.Popen(["tar", "--extract"], cwd=target, stdin=subprocess.PIPE) as tar:
                    while tar.stdin is not None and (data := stream.read(_BUFFER_BYTES)):
                        tar.stdin.write(data)
            else:
                with (target / "archive").open("wb") as file:
                    shutil.copyfileobj(stream, file, _BUFFER_BYTES)
        if sending.wait():
            sys.exit("the sender of the archive has failed")
        subprocess.run(["sync", "--file-system", target], check=True)
        seconds = time.monotonic() - began
    shutil.rmtree(target)
    return seconds


if __name__ == "__main__":
    _send(Path(sys.argv[1]), (sys.argv[3], int(sys.argv[4])), Path(sys.argv[2]))
