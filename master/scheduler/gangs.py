"""Gang scheduling: a PodGroup with the `gang` policy gets room for `minCount` pods or for none."""

from __future__ import annotations

from dataclasses import dataclass, field

from master.scheduler.pods import PodInfo
from master.scheduler.volumes import JsonObject

GroupKey = tuple[str, str]


@dataclass(slots=True)
class _Members:
    waiting: dict[str, None] = field(default_factory=dict)
    placed: set[str] = field(default_factory=set)


class Gangs:
    """Tracks each gang's members and minimum size."""

    def __init__(self) -> None:
        self._least: dict[GroupKey, int] = {}
        self._members: dict[GroupKey, _Members] = {}

    def follow(self, old: JsonObject | None, new: JsonObject | None) -> None:
        """Record a created, changed or deleted PodGroup."""
        group = new or old
        if group is None:
            return
        key = group.namespace, group.name
        if new is None:
            self._least.pop(key, None)
        else:
            gang = (new.spec.get("schedulingPolicy") or {}).get("gang")
            self._least[key] = int(gang.get("minCount") or 1) if gang else 1

    def waits(self, info: PodInfo) -> None:
        """Record a pod as pending."""
        if info.group:
            members = self._members.setdefault((info.namespace, info.group), _Members())
            members.placed.discard(info.uid)
            members.waiting[info.uid] = None

    def placed(self, info: PodInfo) -> None:
        """Record a pod as placed."""
        if info.group:
            members = self._members.setdefault((info.namespace, info.group), _Members())
            members.waiting.pop(info.uid, None)
            members.placed.add(info.uid)

    def gone(self, uid: str, key: GroupKey) -> None:
        """Forget a deleted or finished pod."""
        members = self._members.get(key)
        if members is not None:
            members.waiting.pop(uid, None)
            members.placed.discard(uid)
            if not members.waiting and not members.placed:
                del self._members[key]

    def trouble(self, info: PodInfo) -> str:
        """Why the pod's gang cannot be scheduled yet; empty if it can."""
        key = info.namespace, info.group
        min_count = self._least.get(key)
        if min_count is None:
            return f'podgroup "{info.group}" not found'
        members = self._members.get(key, _Members())
        member_count = len(members.waiting) + len(members.placed)
        return (
            f'{member_count} of the {min_count} pods that podgroup "{info.group}" needs are there'
            if member_count < min_count
            else ""
        )

    def missing(self, info: PodInfo) -> int:
        """How many more pods the gang needs to reach its minimum."""
        key = info.namespace, info.group
        return max(self._least.get(key, 1) - len(self._members.get(key, _Members()).placed), 0)

    def others(self, info: PodInfo) -> list[str]:
        """The pods of the gang that have no node either."""
        members = self._members.get((info.namespace, info.group), _Members())
        return [uid for uid in members.waiting if uid != info.uid]
