"""Linux's numbers do not depend on the client's system, and no code needs a name that some builds of Python lack."""

from __future__ import annotations

import ast
import errno
import fcntl
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from kybern import linux
from kybern.formats.tar import widen

ROOT = Path(__file__).parents[3]
# What conda-forge's Python 3.12.3 lacks, of the names that a program like ours may use.
LACKING = {
    "fcntl": "F_SETPIPE_SZ F_GETPIPE_SZ F_ADD_SEALS F_OFD_SETLK F_OFD_SETLKW",
    "os": "O_PATH O_TMPFILE SEEK_DATA SEEK_HOLE P_PIDFD RWF_DSYNC RWF_NOWAIT memfd_create pidfd_open copy_file_range "
    "getrandom",
    "resource": "prlimit",
    "signal": "pidfd_send_signal",
    "socket": "TCP_USER_TIMEOUT TCP_NOTSENT_LOWAT TCP_FASTOPEN IP_BIND_ADDRESS_NO_PORT",
    "time": "CLOCK_BOOTTIME",
}
# The numbers of Darwin's signal.h and errno.h.
ON_A_MAC = """
import enum, errno, signal, sys
signal.Signals = enum.IntEnum("Signals", {"SIGINT": 2, "SIGBUS": 10, "SIGTERM": 15, "SIGINFO": 29, "SIGUSR1": 30})
errno.EDQUOT = 69
from pathlib import Path
from tests.unit.cli.compose.converted import converted
for given in ("10", "SIGPWR", "SIGINFO"):
    project = converted(Path(sys.argv[1]), "services: {a: {image: a, stop_signal: %s}}" % given)
    [container] = project.workloads[0].document["spec"]["template"]["spec"]["containers"]
    print(container.get("lifecycle", {}).get("stopSignal"))
from kybern.explain.control_plane import _disk
from unittest.mock import Mock
print(next(_disk("m1", Mock(disk_errno=122, data_dir="/data"), alone=False)).reason)
"""


def test_signals_and_error_numbers_are_linuxs_on_a_mac(tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-c", ON_A_MAC, tmp_path], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert done.stdout.split() == ["SIGUSR1", "SIGPWR", "None", "StoreDiskFull"], done.stderr


def test_a_mac_does_not_explain_linuxs_error_by_its_own_table(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "platform", "darwin")
    assert [linux.describe_errno(number) for number in (30, 74)] == [os.strerror(errno.EROFS), "Linux's error 74"]


def test_our_numbers_are_those_of_this_linux() -> None:
    assert {each.value: each.name for each in signal.Signals} == linux.SIGNALS
    for module, name in ((os, "O_PATH"), (os, "O_TMPFILE"), (fcntl, "F_SETPIPE_SZ"), (errno, "EDQUOT")):
        assert getattr(module, name, getattr(linux, name)) == getattr(linux, name)
    assert time.monotonic() <= linux.seconds_since_boot() < time.time() - 86400


def test_a_pipe_is_widened_without_pythons_constant(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(fcntl, "F_SETPIPE_SZ", raising=False)
    reader, writer = os.pipe()
    with os.fdopen(reader, "rb"), os.fdopen(writer, "wb"):
        widen(reader)
        get_pipe_size = 1032
        assert fcntl.fcntl(reader, get_pipe_size) == 1 << 20


def test_a_name_that_some_pythons_lack_is_used_only_by_a_module_that_checks_for_it() -> None:
    unchecked = []
    for path in (
        path for package in ("kybern", "master", "node", "store", "cli") for path in (ROOT / package).rglob("*.py")
    ):
        text = path.read_text()
        used = [(module, name) for module, names in LACKING.items() for name in names.split() if name in text]
        for node in ast.walk(ast.parse(text)) if used else ():
            if isinstance(node, ast.Attribute) and (pair := (getattr(node.value, "id", ""), node.attr)) in used:
                unchecked += [] if 'hasattr({}, "{}")'.format(*pair) in text else [f"{path}:{node.lineno}"]
    assert not unchecked, "use kybern.linux"
