"""Files of a host's configuration folder and bundles of them."""

from __future__ import annotations

import contextlib
import io
import os
import stat
import tarfile
from collections.abc import Iterable
from pathlib import Path
from typing import Literal, TypeVar

import msgspec

from kybern import atomic_file, presence
from kybern.bootstrap.certificates import Files
from kybern.bootstrap.cluster_file import ClusterFile
from kybern.config import yaml_edit
from kybern.config.loading import dump, load, parse, to_builtins
from kybern.daemon import StartupError
from kybern.errors import UserError
from kybern.struct import Frozen

CLUSTER_FILE = "cluster.yaml"
CA_FILE = "pki/ca.crt"
# The folder beside master.yaml in which a master finds the administrator's scheduler plugins.
PLUGINS = "plugins"
# The entry of a master's bundle with the section `scheduler` of its issuer's master.yaml.
SCHEDULER = "scheduler.yaml"
_MANIFEST = "bundle.json"
_Config = TypeVar("_Config")
# Far more than any real bundle needs.
_MAX_BUNDLE_BYTES = 1 << 20


class Manifest(Frozen, forbid_unknown_fields=True):
    """A bundle's metadata. `address` is that of the host it was issued for."""

    kind: Literal["master", "node"]
    name: str
    address: str
    cluster: ClusterFile


def refuse_existing(folder: Path, names: Iterable[str]) -> None:
    """Refuse a folder that has one of these files.

    Raises:
        UserError: naming them.
    """
    if conflicts := [name for name in names if presence.exists(folder / name)]:
        listed = ", ".join(conflicts[:3]) + (f" and {len(conflicts) - 3} more" if len(conflicts) > 3 else "")
        raise UserError(
            f"{folder} already has {listed}; nothing was written",
            "this machine may belong to a cluster: choose another --dir, or replace its certificates with --force",
        )


def write(folder: Path, files: Files, *, force: bool) -> None:
    """Write all files; private ones (keys, kubeconfigs) are readable only by their owner.

    Raises:
        UserError: when one cannot be written, or exists and `force` is off (then nothing is written).
    """
    if not force:
        refuse_existing(folder, files)
    try:
        atomic_file.make_directories(folder / "pki", mode=0o700)
        (folder / "pki").chmod(0o700)
        atomic_file.write_all({_target(folder / name): (data, _mode(folder / name)) for name, data in files.items()})
    except OSError as error:
        remedy = "does it need root?" if isinstance(error, PermissionError) else ""
        raise UserError(f"cannot write into {folder}: {error.strerror}", remedy) from error


def encode_config(config: object) -> bytes:
    """A configuration as a file's content."""
    return dump(config).encode()


def edit_config(path: Path, config: object) -> bytes:
    """The content of the file at `path` with this configuration: only the values that differ are rewritten.

    A file that is missing or not valid, or whose aliases stand in the way, is written anew.
    """
    with contextlib.suppress(OSError, ValueError):
        data = path.read_bytes()
        old = parse(data, type(config), path.parent)
        edited = data if old == config else yaml_edit.edit(data, to_builtins(old), to_builtins(config))
        if parse(edited, type(config), path.parent) == config:
            return edited
    return encode_config(config)


def load_config(path: Path, kind: type[_Config]) -> _Config | None:
    """A daemon's configuration; None when this host does not run it.

    Raises:
        UserError: when it cannot be read or is not valid.
    """
    if not presence.exists(path):
        return None
    try:
        return load(path, kind)
    except StartupError as error:
        raise UserError(str(error)) from error


def read_cluster(folder: Path) -> ClusterFile:
    """The cluster that a host belongs to.

    Raises:
        UserError: when the folder has none.
    """
    path = folder / CLUSTER_FILE
    if not presence.exists(path):
        raise UserError(
            f"there is no {path}: this machine belongs to no cluster yet",
            "`kybern cluster up root@HOST` creates a cluster from this computer. If you have one, give its kubeconfig "
            "or run this on a machine of it; --dir names another folder",
        )
    try:
        return load(path, ClusterFile)
    except StartupError as error:
        raise UserError(str(error)) from error


def pack(manifest: Manifest, files: Files) -> bytes:
    """A bundle: a tar of the files, with the manifest first."""
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w", format=tarfile.USTAR_FORMAT) as archive:
        for name, data in {_MANIFEST: msgspec.json.encode(to_builtins(manifest)), **files}.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            entry.mode = 0o600
            archive.addfile(entry, io.BytesIO(data))
    return out.getvalue()


def unpack(path: Path) -> tuple[Manifest, Files]:
    """Read a bundle. Entries are never extracted, so none can escape the folder.

    Raises:
        UserError: when the file cannot be read or is not a bundle.
    """
    files: Files = {}
    try:
        if path.stat().st_size > _MAX_BUNDLE_BYTES:
            raise UserError(f"{path} is not a bundle: it is too large")
        with tarfile.open(path, mode="r:") as archive:
            for member in archive:
                source = archive.extractfile(member) if member.isfile() else None
                if source is not None:
                    files[member.name] = source.read()
        manifest = msgspec.json.decode(files.pop(_MANIFEST), type=Manifest)
    except OSError as error:
        raise UserError(f"cannot read {path}: {error.strerror or error}") from error
    except (tarfile.TarError, KeyError, msgspec.MsgspecError) as error:
        raise UserError(
            f"{path} is not a bundle of this version of Kybern", "`kybern certs` on the first master makes bundles"
        ) from error
    if unexpected := [n for n in files if not (is_pki(n) or (manifest.kind == "master" and _is_of_scheduler(n)))]:
        raise UserError(f"{path} holds {unexpected[0]!r}, which no bundle has; nothing was written")
    if CA_FILE not in files:
        raise UserError(f"{path} has no {CA_FILE}", "`kybern certs` on a master makes bundles")
    return manifest, files


def plugins_in(folder: Path) -> dict[str, Path]:
    """The Python files of the scheduler plugins in a configuration folder, by their names in a bundle or a backup."""
    return {str(path.relative_to(folder)): path for path in (folder / PLUGINS).rglob("*.py") if presence.is_file(path)}


def _is_of_scheduler(name: str) -> bool:
    return name == SCHEDULER or (
        name.startswith(f"{PLUGINS}/") and name.endswith(".py") and ".." not in name.split("/")
    )


def is_pki(name: str) -> bool:
    """Whether an entry of a bundle is a certificate or a key."""
    folder, _, file = name.partition("/")
    return folder == "pki" and file.endswith((".crt", ".key")) and "/" not in file and not file.startswith(".")


def _target(path: Path) -> Path:
    """Where a file is written. A configuration that is a link stays one, unless it leads to a read-only place."""
    return path.resolve() if path.suffix == ".yaml" and os.access(path.resolve().parent, os.W_OK) else path


def _mode(path: Path) -> int:
    if path.name.endswith((".key", ".kubeconfig")):
        return 0o600
    return stat.S_IMODE(path.stat().st_mode) if presence.exists(path) else 0o644
