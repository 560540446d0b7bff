"""Whether an update of this machine waits for a reboot. Reads /run/reboot-required and /boot."""

from __future__ import annotations

import contextlib
import os
import time
from pathlib import Path

from kybern import linux

# Seconds in which the package manager writes a new kernel's initramfs and its entry in the boot loader.
INSTALL_TIMEOUT = 900.0


def is_pending(root: Path) -> bool:
    """Whether the machine with the file system `root` needs a reboot."""
    now = time.time()
    booted_at = now - linux.seconds_since_boot()
    # Debian creates that file for a kernel only if unattended-upgrades is installed.
    return (root / "run/reboot-required").exists() or has_new_kernel(root / "boot", os.uname().release, booted_at, now)


def has_new_kernel(boot: Path, running_release: str, booted_at: float, now: float) -> bool:
    """Whether a kernel was installed in `boot` since the machine booted. The times are Unix times.

    Versions are not compared: a machine that is set to boot an older kernel would then be rebooted again and again.
    """
    with contextlib.suppress(OSError):
        # A container does not run a kernel from its /boot.
        if (boot / f"vmlinuz-{running_release}").exists():
            # dpkg gives a file the modification time that it has in the package.
            installed_at = max(image.lstat().st_ctime for image in boot.iterdir() if image.name.startswith("vmlinuz-"))
            return booted_at < installed_at <= now - INSTALL_TIMEOUT
    return False
