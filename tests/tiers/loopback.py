"""Runs a command in a network that has only loopback: `python -m tests.tiers.loopback COMMAND...`."""

from __future__ import annotations

import contextlib
import functools
import os
import subprocess
import sys

# This is `ip link set lo up`, which a machine with only Python lacks: SIOCSIFFLAGS with IFF_UP.
_BRING_UP = """\
import fcntl, os, socket, struct, sys
fcntl.ioctl(socket.socket(), 0x8914, struct.pack("16sH22x", b"lo", 1))
os.execvp(sys.argv[1], sys.argv[1:])
"""


@functools.cache
def loopback_only() -> list[str]:
    """The words to put before the command. Where the system allows no namespace there are none."""
    bring_up = [sys.executable, "-c", _BRING_UP]
    words = ["unshare", "--net", *bring_up]
    if os.geteuid() != 0:
        # The capabilities are dropped again: with them, tests would get past the permissions of files.
        drop = ["setpriv", "--inh-caps=-all", "--ambient-caps=-all"]
        words = ["unshare", "--net", "--map-current-user", "--keep-caps", *bring_up, *drop]
    with contextlib.suppress(OSError):
        if subprocess.run([*words, "true"], capture_output=True, check=False).returncode == 0:
            return words
    return []


if __name__ == "__main__":
    command = [*loopback_only(), *sys.argv[1:]]
    os.execvp(command[0], command)
