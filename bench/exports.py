"""`kybern volume export` to a tar file, against tar through a TLS pipe on the same files; and its memory.

The data is random, in files of 20 MB. Both sides end with a sync of their file, and Kybern's time includes the start of
its command. The peaks of memory are those of the command, the master and the agent, for a tenth of the data, for all of
it, and for a tenth and all of some empty files.

    python -m bench.exports [--megabytes 2000] [--files 200000]
"""

from __future__ import annotations

import argparse
import os
import random
import re
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bench import report
from kybern import pki
from kybern.formats.tar import PACK, PIECE_BYTES
from lab.cluster import lifecycle
from lab.cluster.state import Lab
from lab.environment import environment
from lab.host.names import Names
from lab.progress import Progress

_FILE_MEGABYTES = 20


def through_tls(volume: Path, scratch: Path) -> float:
    """The seconds in which tar's output reaches a file through a TLS connection on loopback."""
    now, files = pki.utc_now(), (scratch / "tls.crt", scratch / "tls.key")
    authority = pki.new_ca("bench", now)
    authority.write(scratch / "ca.crt", scratch / "ca.key")
    pki.issue(authority, pki.Identity("bench"), now, hosts=["localhost"], server=True).write(*files)
    server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.create_default_context(cafile=scratch / "ca.crt")
    server.load_cert_chain(*files)

    def send() -> None:
        with (
            server.wrap_socket(listener.accept()[0], server_side=True) as connection,
            subprocess.Popen([*PACK, "--record-size=256K", "."], cwd=volume, stdout=subprocess.PIPE) as tar,
        ):
            while tar.stdout is not None and (piece := tar.stdout.read(PIECE_BYTES)):
                connection.sendall(piece)

    began = time.monotonic()
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as thread:
        sending, plain = thread.submit(send), socket.create_connection(listener.getsockname())
        with (
            client.wrap_socket(plain, server_hostname="localhost") as connection,
            (scratch / "piped").open("wb") as file,
        ):
            while data := connection.recv(PIECE_BYTES):
                file.write(data)
            file.flush()
            os.fsync(file.fileno())
        sending.result()
    seconds = time.monotonic() - began
    (scratch / "piped").unlink()
    return seconds


def measure(lab: Lab, scratch: Path, megabytes: int, files: int) -> None:
    """Print both times, their ratio, and the peaks of memory."""
    variables, kybern = os.environ | environment(lab), str(Path(sys.executable).with_name("kybern"))
    (scratch / "empty").mkdir()
    subprocess.run([kybern, "volume", "import", "data", scratch / "empty", "--to", "n1"], env=variables, check=True)
    volume = next(path for path in lab.folder.glob("volumes/*/[!.]*_default_data*") if path.is_dir())
    daemons = {name: lab.process(host, name) for host, name in (("m1", "master"), ("n1", "node"))}
    folders = {name: Path(f"/proc/{process.pid}") for name, process in daemons.items() if process is not None}

    def export(case: str) -> float:
        os.sync()
        for folder in folders.values():
            # This resets the peak.
            (folder / "clear_refs").write_text("5")
        began, command = time.monotonic(), [kybern, "volume", "export", "data", f"{scratch}/data.tar"]
        _, status, usage = os.wait4(os.posix_spawn(kybern, command, variables), 0)
        seconds = time.monotonic() - began
        if status:
            raise SystemExit("the export has failed")
        (scratch / "data.tar").unlink()
        report(f"memory/{case}/command", usage.ru_maxrss / 1024, "MiB")
        for name, folder in folders.items():
            peak = re.findall(r"VmHWM:\s*(\d+)", (folder / "status").read_text())[0]
            report(f"memory/{case}/{name}", int(peak) / 1024, "MiB")
        return seconds

    large, ours = megabytes // _FILE_MEGABYTES, 0.0
    for start, end in ((0, large // 10), (large // 10, large)):
        for number in range(start, end):
            (volume / str(number)).write_bytes(random.Random(number).randbytes(_FILE_MEGABYTES * 1_000_000))
        ours = export(f"{end * _FILE_MEGABYTES}-megabytes")
    report("export/tar-and-tls", alone := through_tls(volume, scratch), "s")
    report("export/kybern", ours, "s", ours / alone)
    for number in range(large):
        (volume / str(number)).unlink()
    for start, end in ((0, files // 10), (files // 10, files)):
        for number in range(start, end):
            (folder := volume / str(number // 1000)).mkdir(exist_ok=True)
            (folder / str(number)).touch()
        export(f"{end}-files")


def main() -> None:
    """Bring a lab up, measure, and take it down."""
    parser = argparse.ArgumentParser(description="What an export costs, against tar through a TLS pipe.")
    parser.add_argument("--megabytes", type=int, default=2000)
    parser.add_argument("--files", type=int, default=200_000)
    options = parser.parse_args()
    names, progress = Names(f"exp{os.getpid()}"), Progress()
    with tempfile.TemporaryDirectory() as scratch:
        try:
            measure(lifecycle.up(names, 1, 1, progress), Path(scratch), options.megabytes, options.files)
        finally:
            lifecycle.down(names, progress)


if __name__ == "__main__":
    main()
