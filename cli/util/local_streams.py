"""Connects this process's standard streams and terminal to a process in a container."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import errno
import os
import select
import signal
import sys
import termios
import threading
import tty
from collections.abc import AsyncIterator
from functools import partial
from typing import TextIO

from kybern.client.remote_command import Streams
from kybern.errors import UserError

_CHUNK_BYTES = 256 * 1024


def has_terminal() -> bool:
    """Whether somebody types the input and sees the output."""
    return sys.stdin.isatty() and sys.stdout.isatty()


def local_streams(stack: contextlib.ExitStack, *, interactive: bool, terminal: bool) -> Streams:
    """The streams. A terminal becomes raw when the input is first read, and `stack` restores it."""
    stdin = _input(stack, raw=terminal) if interactive else None
    return Streams(partial(write, sys.stdout), partial(write, sys.stderr), stdin, _sizes() if terminal else None)


def write(stream: TextIO, data: bytes) -> None:
    """Write bytes at once, after any text before them."""
    stream.flush()
    stream.buffer.write(data)
    stream.buffer.flush()


async def _input(stack: contextlib.ExitStack, *, raw: bool) -> AsyncIterator[bytes]:
    if raw:
        stack.callback(termios.tcsetattr, 0, termios.TCSADRAIN, termios.tcgetattr(0))
        tty.setraw(0, termios.TCSADRAIN)
    loop, chunks = asyncio.get_running_loop(), asyncio.Queue[bytes | OSError](4)

    def read() -> None:
        # The command may end before its input does.
        with contextlib.suppress(RuntimeError, concurrent.futures.CancelledError):
            while True:
                chunk = _read_chunk()
                asyncio.run_coroutine_threadsafe(chunks.put(chunk), loop).result()
                if isinstance(chunk, OSError) or not chunk:
                    return

    # An event loop cannot watch a regular file, and it would wait for a thread of its own executor at the exit.
    threading.Thread(target=read, daemon=True).start()
    while chunk := await chunks.get():
        if isinstance(chunk, OSError):
            raise UserError(f"standard input cannot be read, so the command has not got all of it: {chunk.strerror}")
        yield chunk


def _read_chunk() -> bytes | OSError:
    """The next bytes of standard input, which are empty only at its end. Blocks."""
    # If the input was closed at the start, its descriptor now belongs to another file.
    while sys.__stdin__ is not None:
        try:
            return os.read(0, _CHUNK_BYTES)
        except BlockingIOError:
            # Programs such as ssh and Node.js leave a pipe that they share in non-blocking mode.
            select.select([0], [], [])
        except OSError as error:
            # nohup replaces a terminal with a file that is open only for writing.
            return b"" if error.errno == errno.EBADF else error
    return b""


async def _sizes() -> AsyncIterator[tuple[int, int]]:
    changed = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGWINCH, changed.set)
    while True:
        changed.clear()
        columns, rows = os.get_terminal_size(1)
        yield columns, rows
        await changed.wait()
