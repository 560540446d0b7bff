"""A retention is shortened by a person, and never by a restore of the store."""

import pytest

from kybern.config import retention
from kybern.config.models import Cluster
from kybern.config.retention import TRASH_TTL, Decision, Retention


@pytest.mark.parametrize(
    ("history", "in_force", "waits"),
    [
        ([(100, 1), (5, 2)], 5, False),
        ([(5, 1), (100, 2), (5, 1)], 100, True),
        ([(5, 0), (100, 2), (5, 0)], 100, True),
        ([(5, 1), (100, 2), (5, 1), (5, 3)], 5, False),
        ([(100, 1), (5, 2), (100, 1)], 100, False),
        ([(5, 1), (100, 2), (5, 3), (100, 2), (5, 1)], 100, True),
        # A host's file has changed, or the masters are too old to stamp.
        ([(100, 0), (5, 0)], 5, False),
    ],
)
def test_the_time_in_the_trash_after_stored_values_with_their_stamps(history, in_force, waits):
    known = Retention(Cluster())
    for value, stamp in history:
        known.follow(Cluster(volume_trash_ttl=value), {TRASH_TTL: stamp})
    assert (known.in_force(TRASH_TTL), known.waiting) == (in_force, [TRASH_TTL] * waits)


def test_noted_decisions_are_read_without_what_is_damaged_or_from_the_future():
    sound = {TRASH_TTL: Decision(0.5, 7)}
    assert retention.decode(f"{retention.encode(sound)}/a:nan:1/b:1/c:1:9/", latest_stamp=8) == sound
