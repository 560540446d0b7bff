"""The store's keys that say which of the masters' migrations a cluster has had. Their values are empty.

The keys are part of every snapshot and backup, so a restore of older data brings the need for the migrations back too.
"""

from __future__ import annotations

PREFIX = b"/kybern/migrations/"
# A restore of a cluster's backup does this migration itself, because it rewrites the file that the migration reads.
ONE_SET_OF_DEFAULTS = 1


def key_of(number: int) -> bytes:
    """Return the key that exists once a migration is done."""
    return PREFIX + str(number).encode()
