"""This computer's side of `kybern compose cp`: Docker's rules for paths, and the tar archives."""

from __future__ import annotations

import os
import posixpath
import shutil
import tarfile
from collections.abc import Collection
from pathlib import Path, PurePosixPath
from typing import IO, Literal

from kybern.errors import UserError

Kind = Literal["folder", "file", "absent"]
# The name, size, time and link of an archive's member.
Entry = tuple[str, int, int, str]


def split(argument: str) -> tuple[str, str]:
    """The service and the path of an argument. The service is empty for a path of this computer. Pure."""
    service, colon, path = argument.partition(":")
    if not colon or argument.startswith(("/", ".")):
        return "", argument
    return service, path if path == "-" else posixpath.join("/", path)


def destination_of(source: str, source_kind: Kind, target: str, target_kind: Kind) -> str:
    """The path that the source is to have, as with `docker cp`. Pure.

    Raises:
        UserError: when the source is absent, or does not fit the target.
    """
    if source_kind == "absent":
        raise UserError(f"{source} does not exist")
    if target_kind == "folder":
        name = posixpath.basename(source.rstrip("/"))
        return target if name in (".", "..", "") else posixpath.join(target, name)
    if source_kind == "folder" and target_kind == "file":
        raise UserError(f"the folder {source} cannot be copied onto the file {target}")
    if source_kind == "file" and target.endswith("/"):
        raise UserError(f"the folder {target} does not exist")
    return target.rstrip("/")


def kind_of(path: str, *, follow: bool) -> Kind:
    """What this computer has at a path. A link that is not followed counts as a file."""
    if not follow and Path(path).is_symlink() and not path.endswith(("/", "/.")):
        return "file"
    return "folder" if Path(path).is_dir() else "file" if Path(path).exists() else "absent"


def place_for(source: str, source_kind: Kind, target: str) -> Path:
    """The path on this computer that a container's file or folder is to have.

    Raises:
        UserError: when the two do not fit, or the path's folder is absent.
    """
    destination = Path(destination_of(source, source_kind, target, kind_of(target, follow=True)))
    if not destination.absolute().parent.is_dir():
        raise UserError(f"the folder {destination.parent} does not exist")
    # A link that the user has named is followed, and one that a container has sent is not.
    return destination.resolve() if destination == Path(target) else destination.absolute()


def pack(source: Path, name: str, archive: IO[bytes], *, follow: bool, owners: bool) -> None:
    """Write an archive in which `source` is called `name`. Without a name, it has only what the folder holds."""

    def plain(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uname = member.gname = ""
        member.uid, member.gid = (member.uid, member.gid) if owners else (0, 0)
        return member

    source = source.resolve() if follow else source
    with tarfile.open(fileobj=archive, mode="w|", format=tarfile.GNU_FORMAT) as writer:
        for path, called in [(source, name)] if name else [(each, each.name) for each in sorted(source.iterdir())]:
            writer.add(path, called, filter=plain)


def entry_of(member: tarfile.TarInfo) -> Entry:
    """What tells whether a member has changed. Not every `tar` restores the times of links and folders. Pure."""
    return member.name, member.size, int(member.mtime) if member.isfile() else 0, member.linkname


def unpack(archive: IO[bytes], destination: Path, *, owners: bool, unchanged: Collection[Entry] = ()) -> list[str]:
    """Write an archive's one top entry to `destination`. Returns the special files, which are left out.

    A container has made the archive, so nothing in it may reach beyond the destination.

    Raises:
        UserError: when it tries to, or is damaged.
    """
    destination, skipped = destination.parent.resolve() / destination.name, []
    try:
        with tarfile.open(fileobj=archive, mode="r|") as reader:
            for member in (each for each in reader if entry_of(each) not in unchanged):
                if not _write(reader, member, destination):
                    skipped.append(member.name)
                elif owners and os.geteuid() == 0:
                    os.lchown(_place(member.name, destination), member.uid, member.gid)
    except tarfile.TarError as error:
        raise UserError(f"the container's tar has sent a damaged archive: {error}") from error
    return skipped


def _place(name: str, destination: Path) -> Path:
    parts = name.rstrip("/").split("/")
    place = destination.joinpath(*parts[1:])
    is_inside = place == destination or place.parent.resolve().is_relative_to(destination)
    if PurePosixPath(name).is_absolute() or ".." in parts or not is_inside:
        raise UserError(f"the container's archive has the entry {name!r}, which lies outside of {destination}")
    return place


def _write(reader: tarfile.TarFile, member: tarfile.TarInfo, destination: Path) -> bool:
    place = _place(member.name, destination)
    if not (member.isdir() or member.isfile() or member.issym() or member.islnk()):
        return False
    if place.is_symlink() or (place.exists() and not place.is_dir() and not member.isdir()):
        place.unlink()
    if member.isdir():
        place.mkdir(member.mode & 0o777 | 0o700, exist_ok=True)
    elif member.issym():
        place.symlink_to(member.linkname)
    elif member.islnk():
        os.link(_place(member.linkname, destination), place, follow_symlinks=False)
    elif (content := reader.extractfile(member)) is not None:
        with os.fdopen(os.open(place, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            shutil.copyfileobj(content, file)
        place.chmod(member.mode & 0o777)
        os.utime(place, (member.mtime, member.mtime))
    return True
