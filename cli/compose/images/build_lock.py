"""Lets this user's commands take turns at building an image of a given name, by locking an empty file in the cache.

With containerd's image store, a build's result is found by its tag. Two commands that deploy different checkouts of a
project to two clusters would otherwise get each other's images.
"""

from __future__ import annotations

import fcntl
import hashlib
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress

from cli.cluster.host.paths import cache_folder
from kybern.errors import UserError

_WAIT = "import fcntl; fcntl.flock(0, fcntl.LOCK_EX)"


@contextmanager
def held(name: str, report: Callable[[str], object]) -> Iterator[None]:
    """Hold the lock of an image's name, and block until it is free.

    If the cache cannot be written, the block runs without a lock. Raises UserError if the wait is interrupted.
    """
    with ExitStack() as stack:
        with suppress(OSError, RuntimeError):
            (folder := cache_folder() / "locks").mkdir(0o700, parents=True, exist_ok=True)
            file = stack.enter_context((folder / hashlib.sha256(name.encode()).hexdigest()[:16]).open("a"))
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                report(f"waiting for another command that builds {name}")
                # A child process waits for the lock, because Ctrl-C would not interrupt this thread. The lock belongs
                # to the open file, which both processes share, so this one keeps it afterwards.
                waiter = [sys.executable, "-ISc", _WAIT]
                if subprocess.run(waiter, stdin=file, stderr=subprocess.DEVNULL, check=False).returncode:
                    raise UserError(f"nothing was changed: another command builds {name}", "try again") from None
        yield
