"""Gives a lab's hosts file systems of their own, so that a power cut loses what has not reached the disk."""

from __future__ import annotations

import fcntl
import os
import struct
import subprocess
from dataclasses import dataclass
from pathlib import Path

from lab.cluster import faults, filesystem
from lab.cluster.state import Lab
from tests.waiting import eventually

# EXT4_IOC_SHUTDOWN, and its flags. With both, the data in the page cache is lost.
_SHUT_DOWN = 0x8004587D
_AFTER_JOURNAL_COMMIT = 1
_AT_ONCE = 2


def _run(*words: str | Path) -> None:
    subprocess.run(words, check=True)


@dataclass(frozen=True)
class Disk:
    """One ext4 in a file, which holds what all hosts have in /etc and /var/lib, like the disk of a single server."""

    lab: Lab
    file: Path

    @property
    def _folder(self) -> Path:
        return self.lab.folder / "hosts"

    def install(self) -> None:
        """Move the hosts' files onto it. They reboot."""
        self._power_off()
        _run("mkfs.ext4", "-q", "-d", self._folder, self.file, "16G")
        self._power_on()

    def cut_power(self, *, commits_journal: bool) -> None:
        """Cut the power of all hosts, and start them again.

        ext4 commits its journal every five seconds. A cut just after that leaves empty files, and otherwise none.
        """
        assert self._folder.stat().st_dev != self.lab.folder.stat().st_dev, "this would shut the machine's disk down"
        descriptor = os.open(self._folder, os.O_RDONLY)
        try:
            fcntl.ioctl(
                descriptor, _SHUT_DOWN, struct.pack("I", _AFTER_JOURNAL_COMMIT if commits_journal else _AT_ONCE)
            )
        finally:
            os.close(descriptor)
        # No process may see the folder below the mount.
        for host in self.lab.hosts:
            faults.pause(self.lab, host)
        # The hosts keep the dead file system until they are off. The lab gets the folder below it meanwhile.
        _run("umount", "--lazy", self._folder)
        self._power_off()
        eventually(lambda: not subprocess.check_output(["losetup", "--associated", self.file]), "the disk is released")
        self._power_on()

    def _power_off(self) -> None:
        for host in self.lab.hosts:
            faults.power_off(self.lab, host)
            filesystem.remove(self.lab, host)

    def _power_on(self) -> None:
        _run("mount", "-o", "loop", self.file, self._folder)
        for host in self.lab.hosts:
            filesystem.create(self.lab, host)
            faults.power_on(self.lab, host)
