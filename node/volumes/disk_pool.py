"""The threads for the node's blocking disk work.

A call on a dead NFS server or a failing disk never returns and cannot be interrupted, so any fixed number of threads
can be used up. This pool never queues: a call gets an idle thread or a new one. Its callers bound it, with one call at
a time for a pod or a path.
"""

from __future__ import annotations

import asyncio
import errno
import queue
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, TypeVar

T = TypeVar("T")

# Seconds after which an idle thread ends.
_IDLE_TIMEOUT = 30.0


class DiskPool:
    """Its threads are daemon threads: unlike a ThreadPoolExecutor's, a blocked one does not hold up the exit."""

    def __init__(self) -> None:
        self._jobs: queue.SimpleQueue[tuple[Callable[[], Any], Future[Any]]] = queue.SimpleQueue()
        # Counts the waiting threads that no job is queued for.
        self._idle = threading.Semaphore(0)

    async def run(self, work: Callable[[], T]) -> T:
        """Run `work` and return its result. If the caller is cancelled, work that has begun goes on to its end.

        Raises:
            OSError: when the system refuses another thread.
        """
        if not self._idle.acquire(blocking=False):
            try:
                threading.Thread(target=self._serve, name="disk", daemon=True).start()
            except RuntimeError as error:
                raise OSError(errno.EAGAIN, "cannot start a thread for disk work") from error
        future: Future[T] = Future()
        self._jobs.put((work, future))
        return await asyncio.wrap_future(future)

    def _serve(self) -> None:
        while True:
            try:
                self._execute(*self._jobs.get(timeout=_IDLE_TIMEOUT))
            except queue.Empty:
                if self._idle.acquire(blocking=False):
                    return

    def _execute(self, work: Callable[[], Any], future: Future[Any]) -> None:
        if not future.set_running_or_notify_cancel():
            self._idle.release()
            return
        try:
            try:
                result = work()
            finally:
                # Before the caller wakes up, so that its next call finds this thread idle.
                self._idle.release()
        except BaseException as error:
            future.set_exception(error)
        else:
            future.set_result(result)
