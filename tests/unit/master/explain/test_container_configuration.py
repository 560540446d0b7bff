"""What `kybern why` makes of the reason that a container cannot be created."""

import pytest

from kybern.findings import Ref
from master.explain.kinds.containers import configuration


@pytest.mark.parametrize(
    ("message", "reason"),
    [
        ("environment variable V must not contain a NUL byte; mount binary data as a volume", "NotConfigured"),
        ('MountVolume.SetUp failed for volume "data": no space', "VolumeNotMounted"),
    ],
)
def test_a_variable_is_not_taken_for_a_volume(message, reason):
    assert configuration(message, Ref(kind="Pod", namespace="default", name="web")).reason == reason
