"""Decides what each bind mount becomes: a claim, a read-only copy or a node's folder. Only reads this computer's disk.

The user's options count first, then what the cluster has, and the local disk last: the disk differs from one computer
and one day to the next. Otherwise a deploy from a fresh clone, which lacks `./data`, could decide anew about a folder
whose claim holds a database.

`binds.py` creates a `Source` for each mounted path, and calls `decide`. The result is an `Entry` of the project's
*record*, the ConfigMap from which later deploys read these decisions. By the disk, a path that services probably write
to becomes a claim (`Kind.DATA`), and so does a very large one. Most others become read-only copies (`Kind.FILES`).
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Mapping, Sequence
from pathlib import Path, PurePosixPath

from msgspec.structs import replace

from cli.compose import naming
from cli.compose.convert.service.pod_builder import MAX_CONTENT_BYTES
from cli.compose.convert.storage import every_node, local_files
from cli.compose.convert.storage.model import Bind
from cli.compose.mounted import EVERY_NODE, FOLDER_PREFIX, FOLLOW, Entry, Kind, Location, spellings

_DOCKER_SOCKETS = ("/var/run/docker.sock", "/run/docker.sock")
# A service mounts these to see the machine that it runs on, so a copy would be of no use.
_SYSTEM_FOLDERS = ("/", "/etc", "/home", "/lib", "/tmp", "/usr", "/var", "/var/lib", "/var/log")  # noqa: S108
_SYSTEM_TREES = (
    "/boot", "/dev", "/lib/modules", "/proc", "/run", "/sys", "/usr/lib/modules", "/var/lib/docker",
    "/var/log/journal", "/var/run",
)  # fmt: skip


class UnmountableError(Exception):
    """Raised with the reason why a path cannot be mounted."""


def is_source_code(bind: Bind) -> bool:
    """Return whether a bind mount is its service's build context or a committed folder in it, as in development."""
    if (build := bind.pod.definition.get("build")) is None:
        return False
    context = Path(os.path.normpath(build.get("context") or bind.pod.building.project.folder))
    return bind.source == context or (context in bind.source.parents and local_files.is_committed(bind.source))


class Source:
    """One bind-mounted file or folder, with all mounts of it. `decided` has the decisions for the folders above it."""

    def __init__(self, binds: Sequence[Bind], decided: Mapping[Path, Entry], inner: Sequence[Path]) -> None:
        """Collect what is known about the path. `inner` has the paths below it that services mount writable."""
        building = binds[0].pod.building
        self._binds = binds
        self._decided = decided
        self._inner = inner
        self._path = binds[0].source
        self._folder = Path(os.path.normpath(building.project.folder))
        self._settings = building.settings
        self._mounted = building.settings.mounted
        self._paths = spellings(self._path, self._folder)
        self._writable = any(bind.writable for bind in binds)
        present = (self._mounted.services.get(bind.pod.label, {}).get(bind.target) for bind in binds)
        self._present = [location for location in present if location is not None]
        self._recorded = self._mounted.record.find(self._paths)

    def decide(self) -> Entry:
        """Return the decision for the path, as an entry of the project's record.

        Raises:
            UnmountableError, OSError: when the services cannot get it.
        """
        paths = self._recorded.paths if self._recorded is not None else self._paths
        is_file = os.path.isfile(self._path)  # noqa: PTH113 - Path.is_file fails below a folder that is closed to us
        if self._recorded is not None and self._recorded.location.kind is not Kind.FILES:
            is_file = self._recorded.is_file
        if (chosen := self._chosen()) is not None:
            entry = Entry(paths, chosen, chosen=True, writable=self._writable, is_file=is_file)
        elif self._recorded is not None and self._recorded.chosen:
            entry = self._recorded
        else:
            location, node = self._known(), self._settings.folders_on
            if node and not self._stays_with_folders_on(location):
                location = self._on_node(node, self._path)
            entry = Entry(paths, location or self._from_disk(), writable=self._writable, is_file=is_file)
        if entry.location.kind is not Kind.FILES or not self._path.is_dir():
            return entry
        has_files = local_files.has_content(self._path)
        if not has_files and chosen is None and self._recorded is not None and self._recorded.has_files:
            raise UnmountableError(
                f"it is empty on this computer, and only --mount {self._paths[0]}=files empties its copy"
            )
        return replace(entry, has_files=has_files)

    def _chosen(self) -> Location | None:
        if str(self._path) in self._settings.skipped:
            return Location(Kind.SKIPPED)
        choice = self._settings.chosen.get(str(self._path))
        if choice is None:
            return None
        if choice == Kind.FILES:
            return Location(Kind.FILES)
        if choice in (Kind.DATA, FOLLOW):
            known = self._known()
            return known if known is not None and known.kind is Kind.DATA else self._own_claim()
        node, _, path = choice.partition(":")
        return Location(Kind.NODE, node=node, path=path, path_type=self._path_type() or "Directory")

    def _known(self) -> Location | None:
        """Return the location that the path already has in the cluster, or None if it must be decided anew."""
        if (entry := self._recorded) is not None:
            claim_is_gone = entry.location.kind is Kind.DATA and entry.location.claim not in self._mounted.claims
            now_writable = entry.location.kind is Kind.FILES and self._writable and not entry.writable
            awaits_data = self._writable and entry.location.claim in self._mounted.record.filled
            if (awaits_data or not claim_is_gone) and not (now_writable and self._path.exists()):
                return entry.location
        # Without a record, use what the workloads mount. Those from saved manifests or earlier releases have none.
        for location in self._present:
            if location.claim == self._claim_name() or location.path == str(self._path):
                return location
            if location.kind is Kind.FILES and not self._path.exists():
                return location
        # Stored (0.2.0): it started services without mounts that it could not convert, and they stay that way.
        runs = all(bind.pod.label in self._mounted.services for bind in self._binds)
        runs_without = runs and not self._present and self._mounted.is_unrecorded
        if runs_without and not self._settings.folders_on and self._is_dispensable():
            return Location(Kind.SKIPPED)
        imported = self._claim_name() in self._mounted.claims and not self._present and not self._path.is_file()
        return self._own_claim() if imported else None

    def _is_dispensable(self) -> bool:
        """Return whether the path holds no data, being a system path or source code, so services can run without it."""
        if str(self._path) in _SYSTEM_FOLDERS:
            return not self._writable
        is_system = str(self._path) in _DOCKER_SOCKETS or self._belongs_to_the_machine()
        return is_system or all(map(is_source_code, self._binds))

    def _stays_with_folders_on(self, known: Location | None) -> bool:
        """Return whether --host-folders-on leaves the path as it is.

        Small configuration files in the project's folder stay read-only copies, because the node may not have them.
        """
        if known is not None:
            return known.kind is Kind.FILES or known.node == self._settings.folders_on
        try:
            if not self._path.is_relative_to(self._folder) or not self._path.exists() or self._is_written():
                return False
            tree = local_files.read_tree(self._path, {})
        except PermissionError:
            return False
        return tree is not None and bool(tree.files) and tree.size <= MAX_CONTENT_BYTES and not self._inner

    def _on_node(self, node: str, path: PurePosixPath | Path) -> Location:
        return Location(Kind.NODE, node=node, path=str(path), path_type=self._path_type())

    def _path_type(self) -> str:
        """Return the `type` for a hostPath volume of this path.

        A path that has files here must exist on the node too, or the service would start on a new, empty folder.
        """
        try:
            if self._path.is_dir():
                return "Directory" if local_files.has_content(self._path) else ""
            if str(self._path) in _DOCKER_SOCKETS or self._path.is_socket():
                return "Socket"
            return "File" if self._path.is_file() else ""
        except PermissionError:
            return "Directory"

    def _from_disk(self) -> Location:
        path = self._path
        if str(path) in _DOCKER_SOCKETS:
            raise UnmountableError("pods have no Docker socket")
        if self._belongs_to_the_machine():
            if all(every_node.is_global(bind.pod.definition) for bind in self._binds):
                return Location(Kind.NODE, node=EVERY_NODE, path=str(path))
            raise UnmountableError("it is a part of this machine's system")
        if not path.exists():
            self._require_new_folder()
            return self._within_outer() or self._own_claim()
        if not path.is_file() and not path.is_dir():
            raise UnmountableError("it is neither a file nor a folder")
        if self._is_written():
            return self._within_outer() or self._own_claim()
        # This folder is mounted read-only, but a service may write to it through a mount of a folder above it.
        if path.is_dir() and (shared := self._within_outer()) and not local_files.is_committed(path):
            return shared
        hidden = {str(inner.relative_to(path)): False for inner in self._inner}
        return Location(Kind.FILES) if local_files.read_tree(path, hidden) is not None else self._own_claim()

    def _require_new_folder(self) -> None:
        """Raise UnmountableError unless the missing path looks like a folder that Docker was meant to create."""
        if any(bind.must_exist for bind in self._binds):
            raise UnmountableError("it does not exist, and `create_host_path` is false")
        suffixes = {self._path.suffix, *(PurePosixPath(bind.target).suffix for bind in self._binds)}
        if suffixes - {"", ".d"} or self._path.parent == Path("/etc"):
            raise UnmountableError("it does not exist, and its name does not look like that of a folder")
        user = self._binds[0].pod.building.project.variables.get("SUDO_USER")
        for spelling in (each for each in self._paths if user and each.startswith("~/")):
            meant = Path(os.path.expanduser(f"~{user}"), spelling.removeprefix("~/"))  # noqa: PTH111 - never fails
            if os.access(meant, os.F_OK):
                raise UnmountableError(f"it does not exist, but {meant} does. {local_files.SUDO_ADVICE}")

    def _belongs_to_the_machine(self) -> bool:
        path = self._path
        trees = (tree for tree in _SYSTEM_TREES if not self._folder.is_relative_to(tree))
        return str(path) in _SYSTEM_FOLDERS or (any(map(path.is_relative_to, trees)) and not path.is_file())

    def _is_written(self) -> bool:
        """Return whether services probably write to the path.

        A missing `:ro` is not enough, since few files add it wherever they could. A file must look like a database or a
        log, and a folder counts unless git tracks all that is in it.
        """
        if not self._writable:
            return False
        if self._path.is_file():
            return local_files.is_state_file(self._path)
        if not local_files.is_committed(self._path):
            return True
        # A fresh clone lacks the files that a service writes, but its .gitignore names them. That is no sign for the
        # project's folder or its source code, where such rules are for the developer's tools.
        is_code = self._folder.is_relative_to(self._path) or any(map(is_source_code, self._binds))
        return not is_code and local_files.expects_ignored_files(self._path)

    def _within_outer(self) -> Location | None:
        """Return the path's location inside the claim or node folder of a mounted folder above it, if there is one.

        Both mounts then show the same files, as they do under Docker.
        """
        for outer in self._path.parents:
            entry, relative = self._decided.get(outer), self._path.relative_to(outer)
            if entry is None or str(outer) in _SYSTEM_FOLDERS or self._path.resolve() != outer.resolve() / relative:
                continue
            path = PurePosixPath(entry.location.path, relative)
            if entry.location.kind is Kind.NODE:
                return self._on_node(entry.location.node, path)
            if entry.location.kind is Kind.DATA:
                return replace(entry.location, path=str(path))
        return None

    def _claim_name(self) -> str:
        return naming.label(f"{FOLDER_PREFIX}{self._paths[0]}")

    def _own_claim(self) -> Location:
        name = self._claim_name()
        others = (
            entry for entry in (*self._decided.values(), *self._mounted.record.entries) if entry != self._recorded
        )
        # Append a hash if another path has this claim name already, as with `./a/b` and `./a-b`.
        if any(entry.location.claim == name and not entry.location.path for entry in others):
            name = f"{name[:41]}-{hashlib.sha256(os.fsencode(self._paths[0])).hexdigest()[:8]}"
        return Location(Kind.DATA, claim=name, path=self._path.name if self._path.is_file() else "")
