"""Only the end of standard input ends a command's input."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

# It copies its input, and says when a read has found nothing.
COPY = """
import asyncio, contextlib, os
from cli.util.local_streams import local_streams

def read(*arguments, real=os.read):
    try:
        return real(*arguments)
    except BlockingIOError:
        os.write(2, b"empty\\n")
        raise

async def copy():
    os.read = read
    streams = local_streams(contextlib.ExitStack(), interactive=True, terminal=False)
    async for data in streams.stdin:
        streams.stdout(data)

asyncio.run(copy())
"""
COMMAND = (sys.executable, "-c", COPY)


def test_a_pause_in_a_non_blocking_pipe_is_not_the_end() -> None:
    reading, writing = os.pipe()
    os.set_blocking(reading, False)
    with subprocess.Popen(COMMAND, stdin=reading, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        with os.fdopen(writing, "wb") as pipe:
            assert process.stderr is not None
            assert process.stderr.readline() == b"empty\n"
            pipe.write(b"late rows")
        os.close(reading)
        assert process.communicate()[0] == b"late rows"


def test_an_input_that_cannot_be_read_is_an_error() -> None:
    # Nothing is mapped at the address 0, so a read fails as on a broken disk.
    with Path("/proc/self/mem").open("rb") as broken:
        done = subprocess.run(COMMAND, stdin=broken, capture_output=True, check=False)
    assert b"UserError: standard input cannot be read" in done.stderr


def test_the_input_that_nohup_leaves_is_empty() -> None:
    with Path(os.devnull).open("wb") as unreadable:
        assert subprocess.run(COMMAND, stdin=unreadable, capture_output=True, check=True).stdout == b""
