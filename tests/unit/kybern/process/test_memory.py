"""What a daemon loads at its start, and that it gives back what it has freed."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.unit.kybern.imports import modules_after

# Libraries of a megabyte or more. The rest of pyroute2 comes with `pyroute2.iproute`.
HEAVY = {
    "acme", "aiohttp", "apprise", "cel_expr_python", "cryptography", "dns", "docker", "grpc", "lexicon", "numpy",
    "pyroute2.iproute", "requests", "rich", "sqlite3", "typer", "unittest",
}  # fmt: skip

_FREE_IN_A_THREAD = """
import asyncio, hashlib
from pathlib import Path
from kybern import daemon
from kybern.process import memory

def size():
    return int(Path("/proc/self/status").read_text().partition("RssAnon:")[2].split()[0]) // 1024

class Rounds:
    passed = asyncio.Queue()

    def tidy(self):
        self.passed.put_nowait(None)
        yield

async def main(_):
    before, rounds = size(), Rounds()
    # The second buffer comes from an arena, because the first has raised glibc's threshold for mmap.
    for _ in range(2):
        await asyncio.to_thread(hashlib.scrypt, b"", salt=b"", n=1 << 14, r=8, p=1)
    memory.register(rounds)
    for _ in range(2):
        await rounds.passed.get()
    print(size() - before)

memory.TIDY_INTERVAL = 0.01
daemon.run("test", main, log_level="error", log_format="text")
"""


def output_of(program: str) -> str:
    return subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout


@pytest.mark.parametrize(
    ("daemon", "loaded"),
    [
        ("store", {"cryptography", "grpc"}),
        ("master", {"aiohttp", "cryptography", "grpc", "numpy"}),
        ("node", {"cryptography", "grpc"}),
    ],
)
def test_a_daemon_starts_with_only_the_heavy_libraries_that_it_always_needs(daemon: str, loaded: set[str]) -> None:
    assert HEAVY.intersection(modules_after(f"import {daemon}.main")) == loaded


def test_a_daemon_does_not_keep_the_megabytes_that_a_thread_has_freed() -> None:
    assert int(output_of(_FREE_IN_A_THREAD)) < 8
