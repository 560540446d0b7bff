"""Puts a cluster's files into a configuration folder that may have some already (`kybern init` and `kybern join`).

What is replaced is copied first. The CA's certificate is written last, because it says which cluster the folder belongs
to: after a crash at any step, the same command takes the same decisions again.
"""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any, TypeVar

import msgspec

from kybern import atomic_file, pki, presence
from kybern.bootstrap import bundles
from kybern.bootstrap.bundles import CA_FILE, CLUSTER_FILE
from kybern.bootstrap.certificates import Files
from kybern.bootstrap.cluster_file import ClusterFile
from kybern.config.loading import parse, to_builtins
from kybern.daemon import StartupError
from kybern.errors import UserError

# The folders with the copies.
COPIES_PATTERN = r"replaced-\d{8}T\d{6}Z-[0-9a-f]{4}"

Report = Callable[[str], object]
_Config = TypeVar("_Config")


@dataclass
class Plan:
    """What a folder gets: configurations and other files by name, and the paths that belong to an earlier cluster."""

    files: Files
    configs: dict[str, Any] = field(default_factory=dict)
    obsolete: list[Path] = field(default_factory=list)


def existing_config(path: Path, kind: type[_Config]) -> _Config | None:
    """The configuration that a host is to keep; None if the file is missing or empty.

    Raises:
        UserError: when it is not valid. Replacing it would lose the administrator's settings.
    """
    try:
        return None if presence.is_file(path) and not path.stat().st_size else bundles.load_config(path, kind)
    except UserError as error:
        raise UserError(
            f"{error}; nothing was changed", "correct the file, or move it away to start from the defaults"
        ) from error


def existing_cluster(folder: Path) -> ClusterFile | None:
    """The folder's `cluster.yaml`; None if it is missing or damaged."""
    with contextlib.suppress(UserError):
        return bundles.read_cluster(folder)
    return None


def belongs_to(folder: Path, ca: bytes, masters: Collection[str]) -> bool:
    """Whether a folder is of the cluster with this CA (PEM); if it has lost its own, whether it knows a master."""
    try:
        trusted = pki.load_certificates(folder / CA_FILE)
    except StartupError:
        file = existing_cluster(folder)
        return file is not None and not set(file.members.values()).isdisjoint(masters)
    return not pki.cluster_ids(ca).isdisjoint(map(pki.cluster_id, trusted))


def apply(folder: Path, plan: Plan, now: datetime, report: Report) -> None:
    """Write the files that differ, and report what was replaced.

    Raises:
        UserError: when the result would not be valid (then nothing is changed), or a file cannot be written.
    """
    files = {name: bundles.edit_config(folder / name, config) for name, config in plan.configs.items()}
    for name, config in plan.configs.items():
        try:
            parse(files[name], type(config), folder)
        except ValueError as error:
            raise UserError(
                f"{folder / name} would not be valid in this cluster: {error}; nothing was changed",
                "correct the file, or move it away to start from the defaults",
            ) from error
    files |= plan.files
    try:
        old = {
            path: path.read_bytes() for path in (*(folder / n for n in files), *plan.obsolete) if presence.exists(path)
        }
        files = {name: data for name, data in files.items() if old.get(folder / name) != data}
        replaced = {path: old[path] for path in (*(folder / n for n in files), *plan.obsolete) if path in old}
        copies = folder / f"replaced-{now:%Y%m%dT%H%M%SZ}-{secrets.token_hex(2)}"
        if replaced:
            atomic_file.make_directories(copies, mode=0o700)
            atomic_file.write_all({copies / path.name: (data, 0o600) for path, data in replaced.items()})
        for path in filter(replaced.__contains__, plan.obsolete):
            path.unlink()
            atomic_file.sync_directory(path.parent)
    except OSError as error:
        remedy = "does it need root?" if isinstance(error, PermissionError) else ""
        raise UserError(f"cannot replace {error.filename or folder}: {error.strerror}", remedy) from error
    last = [{name: files.pop(name)} for name in (CLUSTER_FILE, CA_FILE) if name in files]
    for step in (files, *last):
        bundles.write(folder, step, force=True)
    for line in _describe(folder, plan, replaced):
        report(line)
    if replaced:
        report(f"Everything else was kept. The previous files are in {copies}.")


def _describe(folder: Path, plan: Plan, replaced: Mapping[Path, bytes]) -> Iterator[str]:
    for name, config in plan.configs.items():
        if (data := replaced.get(folder / name)) is None:
            continue
        try:
            before = to_builtins(parse(data, type(config), folder))
        except ValueError as error:
            yield f"{folder / name}: replaced, because it was not valid: {error}"
            continue
        yield from (f"{folder / name}: {change}" for change in _changes("", before, to_builtins(config)))
        if b"#" in data and bundles.edit_config(folder / name, config) == bundles.encode_config(config):
            yield f"{folder / name}: written anew, so its comments are only in the copy"
    if names := [name for name in plan.files if folder / name in replaced]:
        yield f"{folder}: replaced {', '.join(names)}"
    yield from (f"{path}: removed" for path in plan.obsolete if path in replaced)


def _changes(name: str, old: Any, new: Any) -> Iterator[str]:
    if isinstance(old, dict) and isinstance(new, dict):
        for key in {**old, **new}:
            yield from _changes(f"{name}.{key}" if name else key, old.get(key), new.get(key))
    elif old != new:
        yield f"{name} is {_shown(new)} (was {_shown(old)})"


def _shown(value: object) -> str:
    return "not set" if value is None else msgspec.json.encode(value).decode()
