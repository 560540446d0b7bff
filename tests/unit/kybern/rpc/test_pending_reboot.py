"""When a kernel in /boot calls for a reboot."""

from __future__ import annotations

from pathlib import Path

import pytest

from kybern.rpc.pending_reboot import has_new_kernel


@pytest.mark.parametrize(
    ("running", "booted_after", "seconds_since", "expected"),
    [
        pytest.param("6.1.0-9", -60, 3600, True, id="installed since the boot"),
        pytest.param("6.1.0-9", -60, 5, False, id="still being installed"),
        pytest.param("6.1.0-9", 60, 3600, False, id="the boot loader has chosen the older kernel"),
        pytest.param("5.10.0", -60, 3600, False, id="a container"),
    ],
)
def test_a_new_kernel(tmp_path: Path, running: str, booted_after: int, seconds_since: int, expected: bool) -> None:
    for release in ("6.1.0-9", "6.1.0-10"):
        (tmp_path / f"vmlinuz-{release}").touch()
    installed_at = (tmp_path / "vmlinuz-6.1.0-10").stat().st_ctime
    assert has_new_kernel(tmp_path, running, installed_at + booted_after, installed_at + seconds_since) == expected
