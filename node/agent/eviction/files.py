"""Counts the files of several pods in turns, so that no pod's directories keep the others from being measured."""

from __future__ import annotations

import logging
from collections import Counter, deque
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import closing
from itertools import islice
from pathlib import Path

from node.volumes.fs import tree

log = logging.getLogger(__name__)

_STEPS_PER_TURN = 1000


class FileCount:
    """The bytes and inodes that were found so far in some directories. Close `steps` to give it up before its end."""

    def __init__(self, roots: Iterable[Path]) -> None:
        self.size: Counter[Path] = Counter()
        self.inodes: Counter[Path] = Counter()
        self.complete = False
        # Why it can never be complete, if that is the pod's doing.
        self.unmeasurable = ""
        self.roots = tuple(roots)
        self.has_ended = False
        self.steps = self._count()

    def _count(self) -> Generator[None, None, None]:
        has_failed = False
        for root in self.roots:
            try:
                with closing(tree.usage_steps(root)) as steps:
                    for size, inodes in steps:
                        self.size[root] += size
                        self.inodes[root] += inodes
                        yield
            except tree.TooDeepError as error:
                self.unmeasurable = str(error.strerror)
            except OSError as error:
                log.warning("cannot count the files in %s: %s", root, error)
                has_failed = True
        self.has_ended, self.complete = True, not (self.unmeasurable or has_failed)


def count_in_turns(counts: Sequence[FileCount], is_late: Callable[[], bool]) -> None:
    """Give each a turn, and more until all have ended or it is late. The next call goes on from there. Blocks."""
    waiting, turns = deque(counts), 0
    while waiting and (turns < len(counts) or not is_late()):
        count, turns = waiting.popleft(), turns + 1
        if len(list(islice(count.steps, _STEPS_PER_TURN))) == _STEPS_PER_TURN:
            waiting.append(count)
