"""Finds the files that a user has changed in a writable folder, and that may be sent into its claim.

A Compose file does not say whether a service writes to such a folder, but the claim does. Once a service has added or
changed a file there, the folder is data, and gets nothing more: parts of two databases must never be mixed. A service
may also have written the files that the folder had when it was first copied, so such a claim gets only what git tracks,
until the user says otherwise. A Secret for each claim records the files that were sent. Nothing is ever deleted.
"""

from __future__ import annotations

import asyncio
import base64
import dataclasses
import os
import socket
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from kybern.admin.compose.cluster.objects import CLAIM, ObjectName, ProjectClient, name_of
from kybern.admin.compose.cluster.state import State
from kybern.admin.compose.convert.conversion import ConvertedProject
from kybern.admin.compose.convert.storage import local_docker, local_files
from kybern.admin.compose.convert.storage.local_docker import DockerError
from kybern.admin.compose.convert.storage.model import DataFolder
from kybern.admin.compose.images.docker_builds import has_docker
from kybern.admin.compose.mounted import FOLLOW, Kind
from kybern.admin.compose.notes import Note, Weight
from kybern.api.errors import StatusError
from kybern.api.helpers.backups.volume_files import FILES_PATH
from kybern.formats import small_folders
from kybern.formatting import several

SENT_KEY = "sent.json"
_UNKNOWN_ROUTE = "could not find the requested resource"


class Version(msgspec.Struct, frozen=True, array_like=True):
    """A file's content. Its size and its time of change, in nanoseconds, spare reading it again."""

    digest: str
    size: int = 0
    changed: int = 0


class Sent(msgspec.Struct, frozen=True):
    """What a claim has got, by path."""

    # The computer and folder that it follows. The files of another checkout are not newer just because they differ.
    checkout: str
    files: dict[str, Version]
    # Whether a service may have written some of these files, on this computer or in the cluster.
    may_be_data: bool = True


@dataclass(frozen=True)
class Update:
    """What an apply does for one folder. Without `sent`, the folder stops following."""

    claim: str
    folder: Path
    sent: Sent | None
    # By path, each file to send, and the digest of the file that it replaces.
    changes: Mapping[str, tuple[Version, str]] = field(default_factory=dict)
    # The project whose services are to use the files.
    converted: ConvertedProject | None = field(default=None, compare=False, repr=False)


class NotFollowingError(Exception):
    """Why a folder's changes do not reach its claim."""


def record_name(project: str, claim: str) -> ObjectName:
    """The Secret with a claim's `Sent`. The digest of a short password would give that password away."""
    return "Secret", f"compose.{project}.sent.{claim}"


def files_to_send(sent: Mapping[str, str], local: Mapping[str, str], stored: Mapping[str, str]) -> list[str]:
    """The paths to send, given the digests by path of the last apply, this computer and the claim. Pure.

    A file that a service has only removed, as from an inbox, is not sent again.

    Raises:
        NotFollowingError: when a service has written to the claim.
    """
    if written := sorted(
        path for path, digest in stored.items() if digest not in ("", sent.get(path), local.get(path))
    ):
        raise NotFollowingError(f"a service has written {several(written)} there")
    return sorted(path for path, digest in local.items() if digest not in (sent.get(path), stored.get(path)))


async def plan_updates(
    client: ProjectClient, converted: ConvertedProject, state: State, *, with_data: bool
) -> tuple[list[Update], list[Note]]:
    """What there is to send and to record, and which changes stay on this computer."""
    updates, notes = [], []
    claims = {name for kind, name in map(name_of, converted.shared) if kind == CLAIM}
    for claim, folder in converted.folders.items():
        if claim not in claims:
            continue
        sent = recorded(state, claim)
        is_outdated = folder.choice == Kind.DATA or claim not in state.filled
        if not with_data:
            if is_outdated and sent is not None:
                updates.append(Update(claim, folder.path, None))
            continue
        try:
            update, left = await _plan(client, claim, folder, sent, is_new=claim not in state.filled)
        except (NotFollowingError, OSError, StatusError) as error:
            reason = _reason_of(error) if isinstance(error, StatusError) else getattr(error, "strerror", error)
            notes.append(f"changes to {folder.shown} on this computer do not reach the volume {claim}: {reason}")
            update, left = Update(claim, folder.path, None if is_outdated else sent), []
        if left:
            notes.append(f"the volume {claim} keeps {several(left)}, which {folder.shown} no longer has")
        if update.changes or update.sent != sent:
            updates.append(dataclasses.replace(update, converted=converted))
    return updates, [Note("", "volumes", text, Weight.DATA) for text in notes]


def _reason_of(error: StatusError) -> str:
    from kybern.backups.steps import UNKNOWN_STEP  # noqa: PLC0415 - slow, and few applies come here

    # Legacy (0.2.0): neither its masters nor its nodes can list the files of a volume.
    if _UNKNOWN_ROUTE in error.message or UNKNOWN_STEP in error.message:
        return "apply again when the masters and the volume's node are upgraded"
    return error.message


async def _plan(
    client: ProjectClient, claim: str, folder: DataFolder, sent: Sent | None, *, is_new: bool
) -> tuple[Update, list[str]]:
    """The update, and the files that are gone from this computer and still in the claim."""
    checkout = f"{socket.gethostname()}:{folder.path}"
    advice = f"for configuration or code, --mount {folder.shown}={FOLLOW} changes that"
    if folder.choice == Kind.DATA:
        raise NotFollowingError("--mount has declared it to be data")
    if not is_new and folder.choice != FOLLOW and (sent is None or sent.checkout != checkout):
        source = f"it follows {sent.checkout}" if sent is not None else "it is filled only once"
        raise NotFollowingError(f"{source}; {advice}")
    before = sent.files if sent is not None and not is_new else {}
    local = await asyncio.to_thread(_read, folder.path, before)
    if folder.choice == FOLLOW:
        may_be_data = False
    elif sent is None or is_new:
        may_be_data = not all(map(local_files.is_placeholder, await _untracked(folder, local)))
    else:
        may_be_data = sent.may_be_data
    if is_new or _digests(local) == _digests(before):
        return Update(claim, folder.path, Sent(checkout, local, may_be_data)), []
    stored = await client.api.get(FILES_PATH, {"namespace": client.namespace, "claim": claim})
    paths = files_to_send(_digests(before), _digests(local), stored)
    # Both sides have a file that no apply has sent, so the user may have fetched a service's data from the claim.
    if folder.choice != FOLLOW and not stored.items() <= _digests(before).items():
        may_be_data = True
    if may_be_data and (untracked := await _untracked(folder, paths)):
        raise NotFollowingError(f"it may hold a service's data, and git does not track {several(untracked)}; {advice}")
    await asyncio.to_thread(_require_own_files, folder, paths)
    files = {path: version for path, version in before.items() if path in stored}
    files |= {path: version for path, version in local.items() if path not in paths}
    changes = {path: (local[path], stored.get(path, "")) for path in paths}
    return Update(claim, folder.path, Sent(checkout, files, may_be_data), changes), sorted(files.keys() - local.keys())


async def _untracked(folder: DataFolder, paths: Iterable[str]) -> list[str]:
    return sorted(set(paths) - await asyncio.to_thread(local_files.tracked_files, folder.path))


def _digests(files: Mapping[str, Version]) -> dict[str, str]:
    return {path: version.digest for path, version in files.items()}


def recorded(state: State, claim: str) -> Sent | None:
    """What a project has noted about the files that a claim has got. Pure."""
    text = state.owned.get(record_name(state.project, claim), {}).get("data", {}).get(SENT_KEY, "")
    try:
        return msgspec.json.decode(base64.b64decode(text), type=Sent)
    except msgspec.DecodeError:
        return None


def _read(folder: Path, known: Mapping[str, Version]) -> dict[str, Version]:
    files: dict[str, Version] = {}
    if not folder.exists():
        return files
    with small_folders.opened(None, str(folder.resolve()), os.O_DIRECTORY) as root:
        for path, status in small_folders.files_in(root).items():
            version = known.get(path)
            if version is None or (version.size, version.changed) != (status.st_size, status.st_ctime_ns):
                if local_files.is_state_file(folder / path):
                    raise NotFollowingError(f"{path} is a database or a log")
                version = Version(small_folders.digest(root, path), status.st_size, status.st_ctime_ns)
            files[path] = version
    return files


def _require_own_files(folder: DataFolder, paths: list[str]) -> None:
    """The project may also run on this computer, and what its containers write here is not meant for the cluster."""
    # Docker creates a missing folder as root, so the folder around it tells who the user is.
    for path in paths:
        if (folder.path / path).lstat().st_uid not in (os.geteuid(), folder.path.parent.stat().st_uid):
            raise NotFollowingError(f"{path} belongs to another user, so a local container may have written it")
    try:
        containers = local_docker.containers() if paths and has_docker() else []
    except DockerError as error:
        if error.is_stopped:
            return
        raise NotFollowingError(f"Docker does not say whether containers write to the folder: {error}") from error
    if writers := local_docker.writers(folder.path, containers):
        raise NotFollowingError(f"{several(writers)} may be writing to the folder. Run `docker compose stop` first")
