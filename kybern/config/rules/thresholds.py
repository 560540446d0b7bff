"""Eviction thresholds: `eviction` in node.yaml, with the kubelet's signals and formats."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from kybern.api import quantity

MEMORY = "memory.available"
NODE_DISK = "nodefs.available"
IMAGE_DISK = "imagefs.available"
NODE_INODES = "nodefs.inodesFree"
IMAGE_INODES = "imagefs.inodesFree"
PIDS = "pid.available"
# In the order in which the node acts on them.
SIGNALS = (MEMORY, NODE_DISK, IMAGE_DISK, NODE_INODES, IMAGE_INODES, PIDS)
# A disk whose space is watched has its inodes watched too.
_INODES_OF = {NODE_DISK: NODE_INODES, IMAGE_DISK: IMAGE_INODES}
_DEFAULT_INODES = "5%"


@dataclass(frozen=True, slots=True)
class Threshold:
    """The minimum that must be available: a `share` (0 to 1) of the capacity, or an amount."""

    signal: str
    text: str
    share: float = 0.0
    amount: int = 0

    def least(self, total: int) -> int:
        """The threshold in bytes, inodes or process ids, for a capacity of `total`."""
        return int(total * self.share) if self.share else self.amount


def parse(field: str, values: Mapping[str, str]) -> dict[str, Threshold]:
    """The thresholds by signal.

    Raises:
        ValueError: naming the field, for an unknown signal or an invalid amount.
    """
    thresholds = {}
    implied = {inodes: _DEFAULT_INODES for disk, inodes in _INODES_OF.items() if disk in values}
    for signal, text in {**implied, **values}.items():
        if signal not in SIGNALS:
            raise ValueError(f"{field}: {signal!r} is not a signal; there are {', '.join(SIGNALS)}")
        try:
            share = float(text[:-1]) / 100 if text.endswith("%") else 0.0
            amount = 0 if text.endswith("%") else quantity.whole(text)
        except ValueError:
            share, amount = -1.0, 0
        if not 0 <= share < 1 or amount < 0:
            raise ValueError(f"{field}.{signal}: {text!r} is neither a quantity (100Mi) nor a share below 100%")
        thresholds[signal] = Threshold(signal, text, share, amount)
    return thresholds
