"""How long data is kept, when a restore of the store can bring older settings back. Pure.

The API server stamps each of these settings when a person changes it. Stamps only grow, so a setting with an older
stamp than one that is remembered has come back with a snapshot. If it is shorter, the remembered value stays in force
until a person sets the setting again.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from operator import attrgetter

from kybern.config.models import Cluster

TRASH_TTL = "volume_trash_ttl"
# By the periods of `kybern.backups.retention`.
KEEP = {period: f"volume_backup.keep_{period}" for period in ("last", "daily", "weekly", "monthly")}
IMAGE_KEEP_LAST = "image_keep_last"
IMAGE_TTL = "image_ttl"
LEFTOVER_DAYS = "leftover_days"
NAMES = (TRASH_TTL, *KEEP.values(), IMAGE_KEEP_LAST, IMAGE_TTL, LEFTOVER_DAYS)

# On the ConfigMap of the settings: the stamps, as `NAME=STAMP,...`. The API server writes it. A client that sends a
# higher stamp confirms that setting, which then gets a new stamp although it does not change.
DECIDED = "kybern.io/retention-decided"

_MAX_DIGITS = 19


@dataclass(frozen=True, slots=True)
class Decision:
    """The value of a setting, and its stamp: about the microseconds since 1970 at which it was set."""

    value: float
    stamp: int


class Retention:
    """The settings of `NAMES` as they are stored, and the latest decisions about them that a daemon has heard of."""

    def __init__(self, cluster: Cluster) -> None:
        self.on_change: Callable[[], None] = lambda: None
        self.stored: dict[str, Decision] = {}
        self.latest: dict[str, Decision] = {}
        self.follow(cluster, {})

    def follow(self, cluster: Cluster, stamps: Mapping[str, int]) -> None:
        """Take the settings that the API has."""
        for name in NAMES:
            stored = self.stored[name] = Decision(attrgetter(name)(cluster), stamps.get(name, 0))
            latest = self.latest.get(name, stored)
            # A longer value that has come back is in force, and a second restore must not shorten that either.
            is_older = stored.stamp < latest.stamp
            self.latest[name] = Decision(max(stored.value, latest.value), latest.stamp) if is_older else stored
        self.on_change()

    def remember(self, decisions: Mapping[str, Decision]) -> None:
        """Learn of decisions that were noted outside the store."""
        for name, decision in decisions.items():
            if name in self.latest and decision.stamp > self.latest[name].stamp:
                self.latest[name] = decision
                self.on_change()

    def in_force(self, name: str) -> float:
        """The value by which data is purged or expires."""
        return max(self.stored[name].value, self.latest[name].value)

    @property
    def backup_policy(self) -> dict[str, int]:
        """How many backups are kept, by period."""
        return {period: int(self.in_force(name)) for period, name in KEEP.items()}

    @property
    def waiting(self) -> list[str]:
        """The settings that have come back shorter, and wait for a person."""
        return [name for name in NAMES if self.in_force(name) > self.stored[name].value]


def stamps_of(annotations: Mapping[str, str]) -> dict[str, int]:
    """The stamps in the annotations of the settings' ConfigMap; 0 for a setting that has none."""
    noted = dict(word.partition("=")[::2] for word in annotations.get(DECIDED, "").split(","))
    return {name: _number(noted.get(name, "")) for name in NAMES}


def stamped(stored: Mapping[str, int], sent: Mapping[str, int], before: Cluster, after: Cluster, now: int) -> str:
    """The annotation `DECIDED` after a write at `now`, in microseconds since 1970."""
    fresh = max(now, *(stamp + 1 for stamp in stored.values()))
    decided = (
        name for name in NAMES if sent[name] > stored[name] or attrgetter(name)(before) != attrgetter(name)(after)
    )
    return _annotation({**stored, **dict.fromkeys(decided, fresh)})


def confirming(annotations: Mapping[str, str], names: Collection[str]) -> dict[str, str]:
    """The annotations with which a write confirms those of the named settings that are about retention."""
    stamps = {name: stamp + 1 if name in names else stamp for name, stamp in stamps_of(annotations).items()}
    return {**annotations, DECIDED: _annotation(stamps)} if any(stamps.values()) else dict(annotations)


def encode(decisions: Mapping[str, Decision]) -> str:
    """Decisions as one word without commas, which a tag of restic can hold. Those that nobody made are left out."""
    return "/".join(f"{name}:{one.value!r}:{one.stamp}" for name, one in decisions.items() if one.stamp)


def decode(text: str, latest_stamp: float = math.inf) -> dict[str, Decision]:
    """The decisions in a text of `encode`, without what cannot be read, and without stamps after `latest_stamp`."""
    decisions = {}
    for word in text.split("/"):
        try:
            name, value, stamp = word.split(":")
            decision = Decision(float(value), _number(stamp))
        except ValueError:
            continue
        if 0 <= decision.value < math.inf and decision.stamp <= latest_stamp:
            decisions[name] = decision
    return decisions


def _annotation(stamps: Mapping[str, int]) -> str:
    return ",".join(f"{name}={stamp}" for name, stamp in stamps.items() if stamp)


def _number(text: str) -> int:
    return int(text) if text.isascii() and text.isdecimal() and len(text) <= _MAX_DIGITS else 0
