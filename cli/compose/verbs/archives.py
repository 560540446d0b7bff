"""The local side of `kybern compose cp`: applies Docker's rules for paths, and packs and unpacks tar archives."""

from __future__ import annotations

import os
import posixpath
import shutil
import tarfile
from collections.abc import Collection
from pathlib import Path, PurePosixPath
from typing import IO, Literal, NamedTuple

from kybern.errors import UserError

Kind = Literal["folder", "file", "absent"]


class Entry(NamedTuple):
    """The attributes of an archive's member that show whether it has changed."""

    name: str
    size: int
    mtime: int
    link_target: str


def split(argument: str) -> tuple[str, str]:
    """Split `SERVICE:PATH` into its parts. The service is empty for a path on this computer. Pure."""
    service, colon, path = argument.partition(":")
    if not colon or argument.startswith(("/", ".")):
        return "", argument
    return service, path if path == "-" else posixpath.join("/", path)


def destination_of(source: str, source_kind: Kind, target: str, target_kind: Kind) -> str:
    """Return the path that the copy of `source` gets, by the rules of `docker cp`. Pure.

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
    """Return whether a local path is a folder, a file or absent. A link that is not followed counts as a file."""
    if not follow and Path(path).is_symlink() and not path.endswith(("/", "/.")):
        return "file"
    return "folder" if Path(path).is_dir() else "file" if Path(path).exists() else "absent"


def place_for(source: str, source_kind: Kind, target: str) -> Path:
    """Return the local path to which a container's file or folder is copied.

    Raises:
        UserError: when the two do not fit, or the path's folder is absent.
    """
    destination = Path(destination_of(source, source_kind, target, kind_of(target, follow=True)))
    if not destination.absolute().parent.is_dir():
        raise UserError(f"the folder {destination.parent} does not exist")
    # A link that the user has named as the target is followed. One inside the target is not, because an earlier copy
    # from a container may have put it there.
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
    """Return the attributes that show whether a member has changed. Pure.

    Only a file's time counts, because not every `tar` restores the times of links and folders.
    """
    return Entry(member.name, member.size, int(member.mtime) if member.isfile() else 0, member.linkname)


def unpack(archive: IO[bytes], destination: Path, *, owners: bool, unchanged: Collection[Entry] = ()) -> list[str]:
    """Unpack an archive with a single top entry as `destination`, and return the special files that were left out.

    Members whose entry is in `unchanged` are skipped. A container has made the archive, so it is not trusted: no member
    may reach beyond the destination.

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
