"""Which containers the kernel has killed for lack of memory, from its log.

The runtimes learn of it from the container's control group, in a race with the exit: their mark may come late, and it
is lost when systemd removes the empty group first. The kernel logs the victim's group before it kills.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections import deque
from collections.abc import Iterator
from dataclasses import replace

from node.runtime.interface import Container

_KILLED = 137
# More than the containers that a node keeps.
_MAX_VICTIMS = 4096
# The kernel refuses a read that is shorter than the record.
_MAX_RECORD_BYTES = 8192
# Priorities above 7 are those of programs. The first message is rate-limited; the second follows each kill of a group.
_VICTIM = re.compile(rb"[0-7],[^;]*;(?:oom-kill:[^\n]*?,task_memcg=|Tasks in )(/[^,\s]*)")
_CONTAINER_ID = re.compile(rb"[0-9a-f]{64}")


class OomKills:
    """Opens the log when a container first ends by SIGKILL. Where it cannot be read, the runtime's reason stands."""

    def __init__(self, path: str = "/dev/kmsg") -> None:
        self._path = path
        self._descriptor: int | None = None
        self._victims: deque[str] = deque(maxlen=_MAX_VICTIMS)

    def with_reason(self, container: Container) -> Container:
        """The same container, with the reason OOMKilled if the runtime has missed it."""
        if (container.exit_code, container.reason) != (_KILLED, "Error"):
            return container
        for record in self._new_records():
            if group := _VICTIM.match(record):
                self._victims.extend(found.decode() for found in _CONTAINER_ID.findall(group[1]))
        return replace(container, reason="OOMKilled") if container.id in self._victims else container

    def close(self) -> None:
        """Close the log."""
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None

    def _new_records(self) -> Iterator[bytes]:
        # The end of the log is EAGAIN.
        with contextlib.suppress(OSError):
            if self._descriptor is None:
                self._descriptor = os.open(self._path, os.O_RDONLY | os.O_NONBLOCK)
            while True:
                # EPIPE: unread records were overwritten, and the next read has the oldest that is left.
                with contextlib.suppress(BrokenPipeError):
                    if not (data := os.read(self._descriptor, _MAX_RECORD_BYTES)):
                        return
                    yield from data.splitlines()
