"""The logs of removed containers, in a folder of bounded size. Every method blocks; threads may share an archive.

    CONTAINER_ID.log     the end of the log, in its runtime's format
    CONTAINER_ID.json    whose it is; written last, so that a log without it is an unfinished copy
    pods/POD_UID.json    the origin of a pod that is on the node, for when the API no longer has it

Nothing is synced: a power cut may take the newest logs, and must not slow down every deletion.
"""

from __future__ import annotations

import heapq
import threading
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Iterator
from datetime import datetime, timedelta
from pathlib import Path
from typing import TypeVar

import msgspec

from kybern.api.syntax.file_names import FileName, below
from kybern.api.types.base import OwnerReference
from kybern.config.models import KeptLogs
from kybern.struct import Frozen, replace
from node.runtime.interface import Container
from node.runtime.logs import reader

T = TypeVar("T")

MAX_CONTAINER_BYTES = 10 * 1024**2
# What a log counts as at least, which bounds their number.
MIN_WEIGHT = 32 * 1024


class Origin(Frozen, gc=False):
    """Whose pod it is. A namespace's name may be used again; its UID says who may read the logs."""

    namespace: str
    namespace_uid: str
    pod: str
    pod_uid: str
    owner: OwnerReference | None = None


class KeptLog(Frozen, gc=False):
    """The log of one run of a container."""

    origin: Origin
    container: str
    container_id: str
    started_at: datetime
    finished_at: datetime
    exit_code: int
    kept_at: datetime
    size: int
    # If its beginning did not fit: the time of its first line, in RFC 3339.
    cut_at: str = ""

    @property
    def weight(self) -> int:
        """Bytes that it counts as."""
        return max(self.size, MIN_WEIGHT)


def surplus(logs: Iterable[KeptLog], max_bytes: int) -> Iterator[KeptLog]:
    """Which logs must go for the rest to fit: always the oldest of the namespace that has most. Pure."""
    by_namespace: defaultdict[str, deque[KeptLog]] = defaultdict(deque)
    for log in sorted(logs, key=lambda log: log.kept_at):
        by_namespace[log.origin.namespace].append(log)
    largest = sorted((-sum(log.weight for log in own), name) for name, own in by_namespace.items())
    total = -sum(negated for negated, _ in largest)
    while total > max_bytes:
        negated, name = heapq.heappop(largest)
        log = by_namespace[name].popleft()
        total -= log.weight
        heapq.heappush(largest, (negated + log.weight, name))
        yield log


class LogArchive:
    """Methods that touch the folder raise OSError. The first of them reads what an earlier agent has left."""

    def __init__(self, folder: Path, limits: KeptLogs) -> None:
        self.folder = folder
        self.limits = limits
        self._lock = threading.Lock()
        self._loaded = False
        self._logs: dict[str, KeptLog] = {}
        self._origins: dict[str, Origin] = {}

    def noted(self) -> set[str]:
        """The UIDs of the pods whose origin is known."""
        with self._lock:
            self._load()
            return set(self._origins)

    def note(self, origin: Origin) -> None:
        """Remember a pod's origin. Without it, its logs are not kept."""
        with self._lock:
            self._load()
            self._origin_path(origin.pod_uid).write_bytes(msgspec.json.encode(origin))
            self._origins[origin.pod_uid] = origin

    def forget(self, pod_uids: Collection[str]) -> None:
        """Drop the origins of pods that have left the node."""
        with self._lock:
            for uid in pod_uids:
                self._origin_path(uid).unlink(missing_ok=True)
                self._origins.pop(uid, None)

    def keep(self, container: Container, now: datetime) -> None:
        """Copy the end of a container's log, and make room for it."""
        with self._lock:
            self._load()
            origin = self._origin_of(container)
            if origin is None or container.log_path is None or container.id in self._logs:
                return
            data, is_cut = reader.last_bytes(container.log_path, min(MAX_CONTAINER_BYTES, self.limits.max_bytes // 16))
            if not data:
                return
            log = _described(container, origin, now, len(data))
            if is_cut and (first := reader.any_format(data[: data.find(b"\n")])) is not None:
                log = replace(log, cut_at=first.at)
            try:
                self.path(log).write_bytes(data)
                self.path(log).with_suffix(".json").write_bytes(msgspec.json.encode(log))
            except OSError:
                self._remove([log])
                raise
            self._logs[log.container_id] = log
            self._remove(surplus(self._logs.values(), self.limits.max_bytes))

    def try_writing(self) -> None:
        """Write a file and remove it."""
        with self._lock:
            self._load()
            # Loading removes one that is left.
            path = self.folder / "trial.log"
            path.write_bytes(b"\n")
            path.unlink()

    def trim(self, now: datetime, jump: float = 0.0) -> None:
        """Remove what is too old or too much. The `jump` of the clock since the last call, in seconds, ages no log."""
        with self._lock:
            self._load()
            if jump > 0:
                skipped = timedelta(seconds=jump)
                self._logs = {key: replace(log, kept_at=log.kept_at + skipped) for key, log in self._logs.items()}
            # After the clock has been set back, a log ages from now on.
            self._logs |= {key: replace(log, kept_at=now) for key, log in self._logs.items() if log.kept_at > now}
            oldest = now - timedelta(seconds=self.limits.max_age_seconds)
            self._remove([log for log in self._logs.values() if log.kept_at < oldest])
            self._remove(surplus(self._logs.values(), self.limits.max_bytes))

    def all(self) -> list[KeptLog]:
        """The logs of all namespaces."""
        with self._lock:
            self._load()
            return list(self._logs.values())

    def remove(self, container_id: str) -> None:
        """Remove the log of a container, if it is there."""
        with self._lock:
            self._remove([self._logs[container_id]] if container_id in self._logs else [])

    def of(self, namespace: str, ended: Iterable[Container] = ()) -> list[KeptLog]:
        """The logs of all namespaces that have had a name, the last to end first.

        Those of the `ended` containers are listed too, although only the runtime may have them.
        """
        with self._lock:
            self._load()
            known = ((c, origin) for c in ended if (origin := self._origin_of(c)) is not None)
            every = {c.id: _described(c, origin, c.created_at, 0) for c, origin in known} | self._logs
        logs = [log for log in every.values() if log.origin.namespace == namespace]
        return sorted(logs, key=lambda log: log.finished_at, reverse=True)

    def path(self, log: KeptLog) -> Path:
        """The file with its lines."""
        return below(self.folder, FileName(f"{log.container_id}.log"))

    def _origin_path(self, pod_uid: str) -> Path:
        return below(self.folder / "pods", FileName(f"{pod_uid}.json"))

    def _origin_of(self, container: Container) -> Origin | None:
        """The origin of a container's pod. It decides who may read the log, so the runtime must agree with it."""
        origin = self._origins.get(container.pod.uid)
        return origin if origin is not None and origin.namespace == container.pod.namespace else None

    def _remove(self, logs: Iterable[KeptLog]) -> None:
        for log in logs:
            self.path(log).with_suffix(".json").unlink(missing_ok=True)
            self.path(log).unlink(missing_ok=True)
            self._logs.pop(log.container_id, None)

    def _load(self) -> None:
        # Also when somebody has deleted the folder to make room.
        if self._loaded and (self.folder / "pods").is_dir():
            return
        self.folder.mkdir(mode=0o700, exist_ok=True)
        (self.folder / "pods").mkdir(exist_ok=True)
        self._origins = _records(self.folder / "pods", Origin, lambda origin: origin.pod_uid)
        self._logs = _records(self.folder, KeptLog, lambda log: log.container_id)
        for path in self.folder.glob("*.log"):
            if path.stem not in self._logs:
                path.unlink()
        self._loaded = True


def _described(container: Container, origin: Origin, now: datetime, size: int) -> KeptLog:
    started, finished = container.started_at or container.created_at, container.finished_at or now
    return KeptLog(origin, container.name, container.id, started, finished, container.exit_code or 0, now, size)


def _records(folder: Path, kind: type[T], name_of: Callable[[T], str]) -> dict[str, T]:
    """The records in a folder, by name. A record that is damaged, or is not named like its file, is removed."""
    records = {}
    for path in folder.glob("*.json"):
        try:
            record = msgspec.json.decode(path.read_bytes(), type=kind)
        except msgspec.MsgspecError:
            record = None
        if record is not None and name_of(record) == path.stem:
            records[path.stem] = record
        else:
            path.unlink()
    return records
