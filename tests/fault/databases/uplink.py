"""A slow backup destination: an SFTP server that takes only so many bytes a second on each connection.

As a program, this copies its input to its output at the rate in its argument.
"""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path


@contextlib.contextmanager
def sftp_server(folder: Path, address: str, rate: int) -> Iterator[str]:
    """Yield the destination. `folder` gets the backups, and the files `ssh-privatekey` and `known_hosts`."""
    for name in ("host", "ssh-privatekey"):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / name], check=True)
    with socket.create_server((address, 0)) as probe:
        port = probe.getsockname()[1]
    (folder / "known_hosts").write_text(f"[{address}]:{port} {(folder / 'host.pub').read_text()}")
    serve = f"{sys.executable} -IS {__file__} {rate} | /usr/lib/openssh/sftp-server"
    (folder / "config").write_text(
        f"ListenAddress {address}:{port}\nHostKey {folder}/host\nAuthorizedKeysFile {folder}/ssh-privatekey.pub\n"
        "PidFile none\nStrictModes no\nUsePAM no\nAuthenticationMethods publickey\nDisableForwarding yes\n"
        f"KexAlgorithms curve25519-sha256\nSubsystem sftp internal-sftp\nForceCommand {serve}\n"
    )
    # It needs the folder /run/sshd, which the machine need not have.
    script = 'mount -t tmpfs tmpfs /run && mkdir -m 755 /run/sshd && exec /usr/sbin/sshd -D -E /dev/null -f "$0"'
    with subprocess.Popen(["unshare", "--mount", "sh", "-c", script, folder / "config"]) as server:
        try:
            yield f"sftp://root@{address}:{port}/{folder}/backups"
        finally:
            server.terminate()


if __name__ == "__main__":
    while data := os.read(0, 1 << 16):
        sys.stdout.buffer.write(data)
        sys.stdout.buffer.flush()
        time.sleep(len(data) / int(sys.argv[1]))
