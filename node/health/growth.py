"""Warns of a disk that will be full within two weeks, and says what is growing on it.

What gives way by itself counts as free room, or the unused images of every node with deploys would look like growth.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from pathlib import Path

import msgspec

from kybern import atomic_file, reasons, trends
from kybern.clock import Clock
from kybern.findings import Finding, Next, Ref
from kybern.formatting import argument, size
from kybern.struct import Frozen
from kybern.trends import Sample
from node.disk import policy
from node.disk.owner import DiskOwner
from node.disk.space import Space
from node.findings import on_node, warning
from node.images.service import BLOBS_FOLDER
from node.volumes.fs import tree
from node.volumes.interface import Blocking

log = logging.getLogger(__name__)

_FILE = "disk-growth.json"
_PUSHED = "the pushed images"
# Pushed images that take less of a disk than this share are not what fills it.
_PUSHED_SHARE = 0.1
_REMOVE_IMAGES = Next("Remove old builds, or enlarge the disk", "kybern image remove --unused")


class _History(Frozen):
    samples: Sequence[Sample] = ()
    # The bytes that could give way at the last sample.
    spare: int = 0


class GrowthCheck:
    """The health check for the disks of `folders`. `claims` gives the directory and the bytes of each claim."""

    def __init__(
        self,
        data_dir: Path,
        disk: DiskOwner,
        folders: Callable[[], Awaitable[Sequence[Path]]],
        claims: Callable[[], Mapping[Ref, tuple[Path, int]]],
        clock: Clock,
        blocking: Blocking,
    ) -> None:
        self._file, self._blobs = data_dir / _FILE, data_dir / BLOBS_FOLDER
        self._disk = disk
        self._folders = folders
        self._claims = claims
        self._clock = clock
        self._blocking = blocking
        # By the first folder of each disk, because device numbers can change at a reboot.
        self._histories: dict[str, _History] | None = None
        # The time of the blobs' folder when it was measured, and its bytes.
        self._pushed = (0, 0)

    async def look(self) -> list[Finding]:
        """Take the samples that are due, and return a warning about the first disk that will be full."""
        if self._histories is None:
            self._histories = await self._blocking(self._load)
        disks, findings = dict[int, tuple[Path, Space]](), list[Finding]()
        # Other checks report a disk that fails.
        for folder in await self._folders():
            with contextlib.suppress(OSError):
                space = await self._disk.space(folder)
                disks.setdefault(space.device, (folder, space))
        for folder, space in disks.values():
            with contextlib.suppress(OSError):
                findings += await self._look_at(folder, space, self._histories)
        return findings[:1]

    async def _look_at(self, folder: Path, space: Space, histories: dict[str, _History]) -> list[Finding]:
        history, now = histories.get(str(folder), _History()), self._clock.now().timestamp()
        pushed = await self._blocking(self._measure_pushed) if folder == self._file.parent else 0
        if trends.is_due(history.samples, now):
            survey, used = await self._disk.survey(folder), space.total_bytes - space.free_bytes
            # While a holder cannot say what it has, the sample would be wrong.
            if not survey.patient:
                spare = min(policy.total_of(survey.items).size, used)
                sample = Sample(now, used - spare, {_PUSHED: pushed, **await self._claims_on(space.device)})
                history = histories[str(folder)] = _History(trends.with_sample(history.samples, sample), spare)
                await self._blocking(partial(self._save, dict(histories)))
        room = await self._disk.spare(folder) + history.spare
        return findings_of(folder, history.samples, room, pushed, space.total_bytes, evicts=self._disk.evicts(space))

    async def _claims_on(self, device: int) -> dict[str, int]:
        sizes = {}
        for claim, (path, used) in dict(self._claims()).items():
            if (await self._disk.space(path)).device == device:
                sizes[f"the claim {claim.namespace}/{claim.name}"] = used
        return sizes

    def _measure_pushed(self) -> int:
        with contextlib.suppress(FileNotFoundError):
            if (changed := self._blobs.stat().st_mtime_ns) != self._pushed[0]:
                self._pushed = changed, tree.usage(self._blobs)[0]
            return self._pushed[1]
        return 0

    def _load(self) -> dict[str, _History]:
        try:
            return msgspec.json.decode(self._file.read_bytes(), type=dict[str, _History])
        except FileNotFoundError:
            return {}
        except (OSError, msgspec.MsgspecError) as error:
            log.warning("the disks' growth is measured anew, because %s cannot be read: %s", self._file, error)
            return {}

    def _save(self, histories: Mapping[str, _History]) -> None:
        try:
            atomic_file.write(self._file, msgspec.json.encode(histories))
        except OSError as error:
            log.warning("the disks' growth cannot be saved in %s: %s", self._file, error)


def findings_of(
    folder: Path, samples: Sequence[Sample], room: int, pushed: int, total: int, *, evicts: bool = True
) -> list[Finding]:
    """The warning about a disk that can take `room` more bytes, and holds `pushed` bytes of pushed images. Pure."""
    effect = "A node with a full disk evicts pods." if evicts else "On a full disk, the pods' writes fail."
    if (forecast := trends.forecast(samples, room)) is not None:
        part = f", above all through {forecast.part}" if forecast.part else ""
        cause = f"The disk of {folder} will be full {forecast.when}: it grows by {size(forecast.per_day)} a day{part}."
        usage = f"sudo du -xh --max-depth=3 --threshold=100M {argument(str(folder.parent))}"
        step = _REMOVE_IMAGES if forecast.part == _PUSHED else on_node("delete files or enlarge the disk", usage)
        return [warning(reasons.DISK_FULL_SOON, f"{cause} {effect}", step)]
    # A busy day of deploys can fill a small disk before it shows in a trend.
    if pushed > max(room, total * _PUSHED_SHARE):
        cause = (
            f"Pushed images take {size(pushed)} of the disk of {folder}, which has room for {size(max(room, 0))} more."
        )
        return [warning(reasons.DISK_FULL_SOON, f"{cause} {effect}", _REMOVE_IMAGES)]
    return []
