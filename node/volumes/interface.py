"""What volumes need of the rest of the node, and how they fail."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import datetime
from ipaddress import IPv4Address
from pathlib import Path
from typing import Protocol, TypeVar

from kybern.api.records.nodes.volume_faults import VolumeFault
from kybern.api.types import ConfigMap, Pod, Secret
from kybern.client.interface import Client
from kybern.command import CommandResult
from kybern.config.rules.dualstack import Ipv6Ranges
from node.volumes.disk_pool import DiskPool

T = TypeVar("T")


class VolumeError(Exception):
    """A volume cannot be made (now); the message says which, and why. Trying again may help."""

    def __init__(self, message: str, fault: VolumeFault | None = None) -> None:
        super().__init__(message)
        self.fault = fault


def fault_behind(error: BaseException | None) -> VolumeFault | None:
    """The fault of an error, or of one that it was raised from."""
    while error is not None and not (isinstance(error, VolumeError) and error.fault is not None):
        error = error.__cause__
    return error.fault if isinstance(error, VolumeError) else None


@dataclass(frozen=True, slots=True)
class Token:
    """A service account token. Never logged."""

    text: str
    expires_at: datetime

    def __repr__(self) -> str:
        return f"Token(expires_at={self.expires_at})"


@dataclass(frozen=True, slots=True)
class HostFacts:
    """The node's values for the downward API and for projected volumes."""

    name: str
    address: str
    # For limits that a container does not have: thousandths of a core, bytes.
    cpu_milli: int = 0
    memory_bytes: int = 0
    storage_bytes: int = 0
    # The IPv6 ranges of a dual-stack cluster.
    second: Ipv6Ranges | None = None
    # Whenever this file is written, the pods get new tokens, because the key that signs tokens may have changed.
    ca_file: Path | None = None

    def addresses(self, first: str) -> tuple[str, ...]:
        """All addresses of the pod with this one."""
        if self.second is None or not first or ":" in first:
            return (first,)
        second = self.second.address(IPv4Address(first))
        return (first,) if second is None else (first, str(second))


class Sources(Protocol):
    """Reads what volumes and variables are made from. Raises StatusError when the API does not answer."""

    @property
    def client(self) -> Client:
        """The API itself, for certificates, which take more than one read."""
        ...

    async def config_map(self, namespace: str, name: str) -> ConfigMap | None:
        """The ConfigMap; None when there is none."""
        ...

    async def secret(self, namespace: str, name: str) -> Secret | None:
        """The Secret; None when there is none."""
        ...

    async def token(self, pod: Pod, audience: str, seconds: int) -> Token:
        """A new token of the pod's service account that is bound to the pod."""
        ...


class Mounter(Protocol):
    """Mounts file systems."""

    def mount_tmpfs(self, path: Path, size_bytes: int | None, mode: int) -> None:
        """Mount a tmpfs on a directory, unless one is already mounted."""
        ...

    def mount(self, source: str, path: Path, kind: str, options: Sequence[str]) -> None:
        """Let the host's own mount program mount a file system, unless something is mounted there already."""
        ...

    def bind(self, source: Path, path: Path, *, slave: bool = False) -> None:
        """Make a file or directory appear at another path too. Unmounting a `slave` spares the mounts in the source."""
        ...

    def unmount_below(self, root: Path) -> None:
        """Unmount everything that is mounted on or below a directory."""
        ...


class Blocking(Protocol):
    """Runs blocking work: in a thread in production, inline under virtual time."""

    async def __call__(self, work: Callable[[], T]) -> T:
        """Run it and return what it returns."""
        ...


async def run_inline(work: Callable[[], T]) -> T:
    """`Blocking` without a thread."""
    return work()


POOL = DiskPool()


async def run_in_thread(work: Callable[[], T]) -> T:
    """`Blocking` in the pool for disk work, where a call that hangs delays no other."""
    return await POOL.run(work)


class MakeRoom(Protocol):
    """Purges deleted claims from the trash for an allocation."""

    async def __call__(self, path: Path, free_bytes: int) -> None:
        """Return once the disk of a path has this many free bytes, or cannot get them."""
        ...


# A disk writes this many bytes completely or not at all, even in a power cut.
SECTOR_SIZE = 512


class Host(Protocol):
    """A machine's programs and files, as replicated volumes use them. Methods raise OSError."""

    async def run(self, *words: str, check: bool = True) -> CommandResult:
        """Run a program to its end."""
        ...

    async def read(self, path: str) -> str:
        """A file's text; empty if there is no such file."""
        ...

    async def write(self, path: str, text: str) -> None:
        """Replace a file's text, durably. That needs no free space if both texts have `SECTOR_SIZE` bytes."""
        ...
