"""Compares the disk usage of directory volumes with the size of their claims, which they can exceed."""

from __future__ import annotations

import math
import shlex
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from kybern import reasons
from kybern.api import quantity
from kybern.api.errors import StatusError
from kybern.api.records.replication import is_replicated
from kybern.findings import Finding, Next, Ref
from kybern.formatting import size
from node.agent.agent import Agent
from node.agent.eviction.files import FileCount, count_in_turns
from node.disk.space import WARNING_SHARE
from node.findings import warning
from node.health.volumes import claims_in_use
from node.volumes.interface import VolumeError
from node.volumes.persistent import CLAIMS

# The share of a processor that scanning may take. With many files, scans become rare.
_DUTY_CYCLE = 0.001
# Seconds of CPU time for one claim in one look. The next look goes on from there.
MAX_SECONDS = 10.0


@dataclass
class _Scan:
    """One count of a claim's files, and the seconds of CPU time that it has taken."""

    path: Path
    count: FileCount
    seconds: float = 0.0
    ended_at: float = math.inf

    def go_on(self) -> None:
        """Count further files. Blocks."""
        started = time.thread_time()
        count_in_turns([self.count], lambda: time.thread_time() - started > MAX_SECONDS)
        self.seconds += time.thread_time() - started


class ClaimSizeCheck:
    """The health check for directory volumes that approach or exceed the size of their claims.

    `VolumeCheck` covers the claims that have a file system of their own.
    """

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self._node = agent.context
        # By path. Claims only grow, so a claim is read again only when it seems too small.
        self._claimed: dict[Path, int] = {}
        self._findings: dict[Ref, Finding] = {}
        self._scans: dict[Ref, _Scan] = {}
        # The directory and the bytes of each claim in use, as last measured.
        self.sizes: dict[Ref, tuple[Path, int]] = {}

    async def look(self) -> list[Finding]:
        """Return a warning for each claim in use that is nearly full or overfull.

        Scan the files again if that is due.
        """
        claims = {claim: path for claim, (path, written) in claims_in_use(self._agent).items() if written}
        self._claimed = {path: self._claimed[path] for path in claims.values() if path in self._claimed}
        for claim, scan in list(self._scans.items()):
            # Each claim has its part of the time, so that one with many files does not delay the others.
            is_due = self._node.clock.monotonic() >= scan.ended_at + scan.seconds * len(claims) / _DUTY_CYCLE
            if is_due or claims.get(claim) != scan.path:
                self._scans.pop(claim).count.steps.close()
        for claim, path in claims.items():
            # Other checks report a disk or an API that fails. The last finding stands.
            with suppress(OSError, VolumeError, StatusError):
                await self._measure(claim, path)
        self._findings = {claim: finding for claim, finding in self._findings.items() if claim in claims}
        self.sizes = {claim: measured for claim, measured in self.sizes.items() if claim in claims}
        return list(self._findings.values())

    async def _measure(self, claim: Ref, path: Path) -> None:
        """Go on with the count of one claim's files, and update its finding."""
        if claim not in self._scans:
            if is_replicated(path) or await self._node.volumes.probe(
                path, lambda: path.is_mount() or not path.is_dir()
            ):
                return
            self._scans[claim] = _Scan(path, FileCount([path]))
        scan = self._scans[claim]
        if scan.ended_at < math.inf:
            return
        await self._node.blocking(scan.go_on)
        count, used = scan.count, scan.count.size[path]
        if count.complete:
            self.sizes[claim] = path, used
        if _is_filling(used, self._claimed.get(path, 0)):
            document = await self._node.read(CLAIMS, claim.name, claim.namespace) or {}
            self._claimed[path] = quantity.whole(document.get("status", {}).get("capacity", {}).get("storage"))
        if count.has_ended:
            scan.ended_at = self._node.clock.monotonic()
        # A part of the files can show that a claim is filling, but not that it has room.
        if (claimed := self._claimed.get(path, 0)) and _is_filling(used, claimed):
            share = f"{'' if count.complete else 'at least '}{100 * used // claimed} %"
            cause = (
                f"holds {share} of its {size(claimed)}. Beyond that it can fill the disk, or its pods may be stopped"
            )
            self._warn(claim, path, cause)
        elif count.unmeasurable:
            self._warn(claim, path, f"may be full, but cannot be measured: {count.unmeasurable}")
        elif count.complete:
            self._findings.pop(claim, None)

    def _warn(self, claim: Ref, path: Path, cause: str) -> None:
        text = f"Delete files, or enlarge the claim if its class allows that. On node {self._node.config.name}"
        step = Next(text, f"sudo du -h --max-depth=1 {shlex.quote(str(path))}")
        self._findings[claim] = warning(reasons.CLAIM_FILLING, f"Claim {claim.name} {cause}.", step, claim)


def _is_filling(used: int, claimed: int) -> bool:
    """Whether the used bytes are close enough to the claimed size, or beyond it, to deserve a warning."""
    return used > claimed * (1 - WARNING_SHARE)
