"""Keeps a running daemon on its own version of the modules that it loads at their first use.

An upgrade replaces the files of an installation before it restarts the daemons. The installer first keeps the old files
in `PREFIX.previous`, so a daemon that has started from them goes on importing from there.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import ModuleType

from kybern import version


class PinnedFinder(PathFinder):
    """Takes the place of Python's finder for files. `packages` is the site-packages folder of `prefix`."""

    def __init__(self, prefix: Path, packages: Path, build: str) -> None:
        self._build = build
        self._installed = packages
        self._previous = prefix.with_name(f"{prefix.name}.previous")
        self._kept = self._previous / packages.relative_to(prefix)

    def find_spec(  # type: ignore[override] # Python's finder has no state, and is used as a class
        self, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Find a module as Python does, but only among files of this version.

        Raises:
            ImportError: when they are gone.
        """
        # The installer makes `settings` when its copy is complete, and changes nothing before.
        folders = [self._kept, self._installed] if (self._previous / "settings").is_dir() else [self._installed]
        own = [folder for folder in folders if _build_in(folder) == self._build]
        entries = sys.path if path is None else path
        spec = PathFinder.find_spec(fullname, [place for entry in entries for place in self._in(own, entry)], target)
        if spec is None and not own:
            raise ImportError(
                f"cannot load {fullname}: another version of Kybern has been installed; restart this daemon",
                name=fullname,
            )
        return spec

    def _in(self, folders: Sequence[Path], entry: str) -> list[str]:
        """What corresponds to an entry of a search path in these folders; the entry itself if it is none of ours."""
        for root in (self._installed, self._kept):
            if Path(entry).is_relative_to(root):
                return [str(folder / Path(entry).relative_to(root)) for folder in folders]
        return [entry]


def _build_in(packages: Path) -> str:
    try:
        return (packages / "kybern" / version.BUILD_FILE).read_text(encoding="ascii")
    except OSError:
        return ""


def pin() -> None:
    """Pin all later imports of this process. A checkout is left alone, since no installer keeps a copy of it."""
    prefix, packages = Path(sys.prefix), Path(version.__file__).parent.parent
    if packages.is_relative_to(prefix) and (build := _build_in(packages)):
        pinned = PinnedFinder(prefix, packages, build)
        sys.meta_path[:] = [pinned if finder is PathFinder else finder for finder in sys.meta_path]
