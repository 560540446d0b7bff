"""Decides from when a workload that is short of ready pods counts as stuck, whatever the cause.

The times come from the documents, so the first check after a long time is as good as any other.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime

from master.health.suspects import SETTLE, STANDSTILL, Shortage, Suspect

# A workload that has used up this many pods for each replica, and has no ready one, is not merely starting.
_MAX_ROUNDS = 3


@dataclass(slots=True)
class _Outage:
    """A time in which every check has found a workload without any ready pod."""

    since: datetime
    seen: datetime
    # The uids of the pods that it has had meanwhile.
    pods: set[str] = field(default_factory=set)


class Shortages:
    """Judges the suspects of workloads by those of their pods. Call `update` at the start of each check."""

    def __init__(self) -> None:
        self._pods: Mapping[str, Sequence[Suspect]] = {}
        self._short: set[str] = set()
        self._ready_since: Mapping[str, datetime] = {}
        self._outages: dict[Shortage, _Outage] = {}

    def update(self, suspects: Iterable[Suspect], ready_since: Mapping[str, datetime], now: datetime) -> None:
        """Take in all suspects, and the time since which each node is ready."""
        pods, shortages, idle = defaultdict(list), [], set()
        for suspect in suspects:
            if suspect.shortage is not None:
                shortages.append(suspect.shortage)
            elif suspect.idle:
                idle.add(suspect.uid)
            elif suspect.owner is not None and (suspect.unready or suspect.leaving):
                pods[suspect.owner.uid].append(suspect)
        self._pods, self._short, self._ready_since = pods, idle | {each.uid for each in shortages}, ready_since
        # Between checks that lie far apart, the workload may have been ready.
        lasting = {shortage: outage for shortage, outage in self._outages.items() if now - outage.seen < STANDSTILL}
        self._outages = {each: lasting.get(each) or _Outage(now, now) for each in shortages if not each.ready}
        for shortage, outage in self._outages.items():
            outage.seen = now
            if len(outage.pods) < _MAX_ROUNDS * shortage.desired:
                outage.pods.update(pod.uid for pod in pods.get(shortage.uid, ()) if pod.unready)

    def judged(self, suspect: Suspect) -> Suspect | None:
        """Return a suspect with the times that hold in view of the others, or None if it needs no examination."""
        if suspect.rejected and suspect.owner is not None:
            # Rejected pods stay when the fault is over. They tell the cause only while no replacement is on its way.
            is_replaced = any(pod.unready for pod in self._pods.get(suspect.owner.uid, ()))
            return suspect if suspect.owner.uid in self._short and not is_replaced else None
        if suspect.shortage is None or suspect.overdue is None:
            return suspect
        overdue = self._deadline(suspect.shortage, suspect.overdue)
        start = min(suspect.start, overdue) if suspect.shortage.lacks_pods else overdue
        return replace(suspect, start=start, overdue=overdue)

    def _deadline(self, shortage: Shortage, standstill: datetime) -> datetime:
        """Return when a shortage gets a finding. `standstill` is that time by the workload's own document."""
        outage = self._outages.get(shortage)
        if outage is not None and len(outage.pods) >= _MAX_ROUNDS * shortage.desired:
            return outage.since + STANDSTILL
        pods = self._pods.get(shortage.uid, ())
        # A pod that is stopping holds up its successor only if that has not been created.
        awaited = [pod for pod in pods if pod.unready] or pods
        return max(standstill, min(map(self._allowance_end, awaited), default=standstill))

    def _allowance_end(self, pod: Suspect) -> datetime:
        """Return until when a workload waits for a pod. The pod's own finding names a cause, so it comes first."""
        end = pod.start + SETTLE
        # After a reboot, a pod starts anew without any change of its document.
        return max(end, self._ready_since[pod.node] + STANDSTILL) if pod.node in self._ready_since else end
