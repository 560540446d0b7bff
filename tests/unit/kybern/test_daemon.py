"""What every daemon does before its own work."""

from __future__ import annotations

import asyncio
import errno
import os
import ssl
import subprocess
import sys
from pathlib import Path

import pytest

from kybern import command, daemon
from kybern.clock import run_virtual

_DAEMON = """
import resource
from kybern import daemon

async def main(process):
    print(resource.getrlimit(resource.RLIMIT_NOFILE))

resource.setrlimit(resource.RLIMIT_NOFILE, (100, 300))
raise SystemExit(daemon.run("test", main, log_level="info", log_format="text"))
"""

_JUMPING_DAEMON = """
import asyncio, datetime
from kybern import clock, clock_jumps, daemon

async def main(process):
    jumped = asyncio.Event()
    with clock_jumps.waking(jumped.set):
        await asyncio.sleep(0)
        clock.SystemClock.now = lambda self: datetime.datetime(2001, 1, 1, tzinfo=datetime.UTC)
        await asyncio.wait_for(jumped.wait(), 20)

clock_jumps.INTERVAL = 0.01
raise SystemExit(daemon.run("test", main, log_level="info", log_format="text"))
"""


_FIRST_OF_GRPC = """
import importlib, os, sys

class Watch:
    def find_spec(self, name, path=None, target=None):
        if name == "grpc":
            print(os.environ.get("GRPC_VERBOSITY"))
            sys.exit()

sys.meta_path.insert(0, Watch())
importlib.import_module(sys.argv[1])
"""


@pytest.mark.parametrize("module", ["store.main", "master.main", "node.main"])
def test_grpc_is_quiet_when_a_daemon_loads_it(module: str) -> None:
    environment = {name: value for name, value in os.environ.items() if name != "GRPC_VERBOSITY"}
    command = [sys.executable, "-c", _FIRST_OF_GRPC, module]
    result = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
    assert result.stdout == "ERROR\n"


def test_a_daemon_notices_a_jump_of_the_clock() -> None:
    result = subprocess.run([sys.executable, "-c", _JUMPING_DAEMON], capture_output=True, text=True, check=True)
    assert "the clock has jumped back by" in result.stderr


def test_a_daemon_raises_its_nofile_limit() -> None:
    result = subprocess.run([sys.executable, "-c", _DAEMON], capture_output=True, text=True, check=True)
    assert result.stdout == "(300, 300)\n"


@pytest.mark.parametrize(
    ("cause", "code"),
    [
        *(
            (OSError(number, ""), daemon.EXIT_FAILURE)
            for number in (errno.EIO, errno.EROFS, errno.ESTALE, errno.ENOMEM)
        ),
        (MemoryError(), daemon.EXIT_FAILURE),
        (OSError(errno.ENOTDIR, ""), daemon.EXIT_CONFIG),
        (ssl.SSLError(9, "not PEM"), daemon.EXIT_CONFIG),
        (ValueError(), daemon.EXIT_CONFIG),
    ],
)
def test_only_a_permanent_cause_stops_restarts(cause: Exception, code: int) -> None:
    error = daemon.StartupError("cannot start")
    error.__cause__ = cause
    assert daemon.fail("test", error) == code


def test_a_data_directory_on_a_disk_that_is_not_mounted_is_retried(tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(tmp_path / "disk/kybern")
    (tmp_path / "file").touch()
    for name, retry in (("link", True), ("link/store", True), ("file", False), ("file/store", False)):
        with pytest.raises(daemon.StartupError) as caught:
            daemon.lock_data_dir(tmp_path / name)
        assert caught.value.retry == retry, name


def test_sockets_are_not_kept_with_temporary_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RUNTIME_DIRECTORY", str(tmp_path))
    assert daemon.runtime_dir() == tmp_path
    monkeypatch.delenv("RUNTIME_DIRECTORY")
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    assert daemon.runtime_dir() in (Path("/run"), tmp_path)


def test_a_waiting_daemon_notifies_systemd(monkeypatch: pytest.MonkeyPatch) -> None:
    notifications: list[str] = []
    monkeypatch.setattr(daemon, "notify", notifications.append)

    async def start(seconds: float) -> None:
        async with daemon.Daemon("test").waiting("the store at 192.168.1.11:2379"):
            await asyncio.sleep(seconds)

    run_virtual(start(1))
    assert notifications == []
    run_virtual(start(3600))
    assert notifications == ["READY=1\nSTATUS=waits for the store at 192.168.1.11:2379"]


def test_survivors_of_a_long_collection_are_not_walked_again_until_a_thaw():
    # In a process of its own, because it changes the collector for good.
    script = """
import gc, weakref
from kybern import daemon
daemon._LONG_COLLECTION = -1
daemon.tune_gc()
class Cycle: pass
cycle = Cycle(); cycle.me = cycle; alive = weakref.ref(cycle)
gc.collect(); del cycle; gc.collect()
assert alive() is not None
daemon.thaw_gc(); gc.collect()
assert alive() is None
"""
    subprocess.run([sys.executable, "-c", script], check=True)


def test_a_shutdown_is_noticed_although_systemd_answers_slowly(monkeypatch: pytest.MonkeyPatch) -> None:
    def answer_after_ten_seconds(words: list[str], *, timeout: float, check: bool) -> command.CommandResult:
        if timeout < 10:
            raise command.CommandError(errno.ETIMEDOUT, f"{words} takes too long")
        return command.CommandResult(1, "stopping\n", "")

    monkeypatch.setattr(command, "run", answer_after_ten_seconds)
    assert daemon.host_is_shutting_down()
