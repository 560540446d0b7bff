"""The time of day on hosts with systemd, moved with libfaketime. This machine's own clock stays as it is.

Services, ssh sessions and the laptop's commands follow it. Monotonic clocks, the times of files, systemd's timers and
programs in Go (Docker, kubectl, restic) keep the real time.
"""

from __future__ import annotations

import sysconfig
import time
from collections.abc import Iterable
from datetime import UTC, datetime
from pathlib import Path

from tests.fault.store import clocks
from tests.lab.machines.hosts import Host

_FILE = "etc/clock-offset"
# With moved times of files, Python would take all its bytecode for stale.
_VARIABLES = clocks.environment(Path("/", _FILE)) | {
    "NO_FAKE_STAT": "1",
    "FAKETIME_DISABLE_SHM": "1",
    "FAKETIME_FORCE_MONOTONIC_FIX": "0",
}
ASSIGNMENTS = " ".join(f"{name}={value}" for name, value in _VARIABLES.items())
# libfaketime 0.9.10 answers EINVAL to the system call behind Python's time.sleep.
_SLEEP = "import select, time\ntime.sleep = lambda seconds: select.select([], [], [], seconds) and None\n"


def install(host: Host) -> None:
    """Let Kybern's units and the sessions of ssh follow `set_to`."""
    clocks.jump(host.root / _FILE, 0)
    for name, text in {
        "etc/systemd/system/kybern-.service.d/clock.conf": f"[Service]\nEnvironment={ASSIGNMENTS}\n",
        "etc/ssh/sshd_config.d/clock.conf": f"SetEnv {ASSIGNMENTS}\n",
        f"{sysconfig.get_path('stdlib')[1:]}/sitecustomize.py": _SLEEP,
    }.items():
        (host.root / name).parent.mkdir(exist_ok=True)
        # It may be a link, which would lead out of the host.
        (host.root / name).unlink(missing_ok=True)
        (host.root / name).write_text(text)


def set_to(moment: datetime, hosts: Iterable[Host]) -> None:
    """Set the clocks of hosts, which may be off. They run on from there."""
    offset = round((moment - datetime.now(UTC)).total_seconds())
    for host in hosts:
        clocks.jump(host.root / _FILE, offset)
    time.sleep(clocks.SETTLES)
