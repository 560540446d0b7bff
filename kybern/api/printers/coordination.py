"""Leases."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

from kybern.api.printers.base import AGE, NAME, Cell, Column, age, printer
from kybern.api.types.cluster import Lease


def _lease(lease: Lease, now: datetime) -> Sequence[Cell]:
    return lease.name, lease.spec.holder_identity, age(lease.metadata.creation_timestamp, now)


LEASES = printer(Lease, (NAME, Column("Holder"), AGE), _lease)
