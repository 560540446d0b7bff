"""Which processors run an image. Pure.

A platform is written as in Docker: `linux/arm64/v8`. An architecture is its second part, as in a node's label
`kubernetes.io/arch`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from kybern.formats.image_archive import ARCHITECTURES

# The 32-bit programs that a 64-bit kernel may run too.
_ALSO_RUNS = {"amd64": "386", "arm64": "arm"}
_UNKNOWN = ("", "unknown")


def architecture_of(platform: str) -> str:
    """The architecture of a platform, which may also be a bare `x86_64`, as Docker accepts it."""
    parts = platform.split("/")
    machine = parts[1] if len(parts) > 1 else parts[0]
    return ARCHITECTURES.get(machine, machine)


def unable_to_run(platforms: Collection[str], architectures: Iterable[str]) -> list[str]:
    """Those of the architectures that need emulation for an image with these platforms. What is unknown runs."""
    built = set(map(architecture_of, platforms))
    if not built or not built.isdisjoint(_UNKNOWN):
        return []
    return sorted({each for each in architectures if each and built.isdisjoint((each, _ALSO_RUNS.get(each)))})
