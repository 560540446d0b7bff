"""Reserves room on a preempting pod's nominated node against all but higher-priority pods."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from master.scheduler.pods import PodInfo
from master.scheduler.snapshot import Snapshot


class Nominator:
    """Counts nominated pods in the snapshot as if they were on their nodes."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self._nominated: dict[str, tuple[PodInfo, str]] = {}

    def __contains__(self, uid: str) -> bool:
        return uid in self._nominated

    def __len__(self) -> int:
        return len(self._nominated)

    def add(self, info: PodInfo, node: str) -> None:
        """Nominate a node for the pod."""
        self._nominated[info.uid] = info, node
        self._snapshot.place(info, node)

    def drop(self, uid: str) -> bool:
        """Release the pod's reservation; returns whether it had one."""
        if self._nominated.pop(uid, None) is None:
            return False
        self._snapshot.remove(uid)
        return True

    def lesser(self, node: str, priority: int) -> list[PodInfo]:
        """The pods nominated for a node that are below a priority."""
        if not self._nominated:
            return []
        return [p for p, at in self._nominated.values() if at == node and p.priority < priority]

    @contextlib.contextmanager
    def aside(self, info: PodInfo) -> Iterator[str | None]:
        """Temporarily remove the reservations of this pod and of lower-priority ones.

        Yields the pod's nominated node. Its own reservation is not restored; call `add` to keep it.
        """
        own = self._nominated.pop(info.uid, None)
        if own is not None:
            self._snapshot.remove(info.uid)
        lesser = [entry for entry in self._nominated.values() if entry[0].priority < info.priority]
        for pod, _ in lesser:
            self._snapshot.remove(pod.uid)
        try:
            yield own[1] if own is not None else None
        finally:
            for pod, node in lesser:
                self._snapshot.place(pod, node)
