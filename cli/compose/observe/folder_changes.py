"""Finds the files that a user has changed in a writable folder, and that a deploy may send into the folder's claim.

A folder *follows* this computer if its edits reach the claim. The invariant is that a deploy never overwrites or mixes
with what a service has written: files of two databases in one folder would corrupt both.

The files that git tracks follow, and so do their deletions, except for a file that a service has changed too. Any
other file may be data. It is sent only while no service has added or changed a file in the claim, and it is never
deleted. A service may also have written the files that the folder had when it was first copied, so such a claim gets
only files that git tracks, until the user gives `--mount PATH=follow`.

A Secret for each claim records the files that were sent.

`observation.py` calls `plan_updates` before each plan, and `execute/folder_sync.py` sends the files. The decision
compares three digests of each file: as it was last sent (`sent`), as this computer has it (`local`), and as the claim
has it (`stored`).
"""

from __future__ import annotations

import asyncio
import base64
import dataclasses
import os
import socket
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from cli.compose.cluster.objects import CLAIM, ObjectName, ProjectClient, name_of
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.storage import local_docker, local_files
from cli.compose.convert.storage.local_docker import DockerError
from cli.compose.convert.storage.model import DataFolder
from cli.compose.images.docker_builds import has_docker
from cli.compose.mounted import COPY_PREFIX, FOLLOW, Kind
from cli.compose.notes import Note, Weight
from kybern.api.errors import StatusError
from kybern.api.records.routes.volume_files import FILES_PATH
from kybern.claims.users import claims_of
from kybern.formats import small_folders
from kybern.formatting import argument, claim_argument, command_line, several
from kybern.struct import replace

SENT_KEY = "sent.json"
# The images of PostgreSQL, MySQL, MariaDB and MongoDB run every file in this folder when their volume is new.
_INIT_SCRIPTS = "/docker-entrypoint-initdb.d"


class Version(msgspec.Struct, frozen=True, array_like=True):
    """The digest of a file's content.

    While its size and its ctime in nanoseconds are the same, it is not read again.
    """

    digest: str
    size: int = 0
    changed: int = 0
    # Whether git tracked the file. Git cannot say that of a deleted one, at least in a shallow clone.
    is_tracked: bool = False


class Sent(msgspec.Struct, frozen=True):
    """The record of the files that deploys have sent into a claim, by path."""

    # The computer and folder that the claim follows. Another checkout sends nothing, because its files may differ by
    # being older.
    # It is empty for a folder of data, whose record only serves a later `--mount PATH=follow`.
    checkout: str
    files: dict[str, Version]
    # Whether a service may have written some of these files, on this computer or in the cluster.
    may_be_data: bool = True


@dataclass(frozen=True)
class Update:
    """The files that a deploy sends from one folder, and the record to store. If `sent` is None, that is deleted."""

    claim: str
    folder: Path
    sent: Sent | None
    # By path, each file to send, and the digest of the file that it replaces.
    changes: Mapping[str, tuple[Version, str]] = field(default_factory=dict)
    # The project whose services are to use the files.
    converted: ConvertedProject | None = field(default=None, compare=False, repr=False)
    # The files that the claim keeps, although the folder no longer has them.
    removed: Collection[str] = ()
    # By path, the digest of each file to delete.
    deletions: Mapping[str, str] = field(default_factory=dict)
    # The files that the user has changed, and that are not sent.
    held: Collection[str] = ()


class NotFollowingError(Exception):
    """A folder's changes cannot be sent into its claim. The message says why."""


def record_name(project: str, claim: str) -> ObjectName:
    """Return the name of the Secret with a claim's `Sent`.

    It is a Secret because the digest of a file with a short password would give that password away.
    """
    return "Secret", f"compose.{project}.sent.{claim}"


def _written_by_services(sent: Mapping[str, str], local: Mapping[str, str], stored: Mapping[str, str]) -> list[str]:
    return sorted(path for path, digest in stored.items() if digest not in ("", sent.get(path), local.get(path)))


def edits(sent: Mapping[str, str], local: Mapping[str, str], stored: Mapping[str, str]) -> tuple[list[str], list[str]]:
    """Return the paths to send, and those that both the user and a service have changed. Pure.

    The arguments have the digests by path of the last deploy, this computer and the claim. A file that a service has
    only removed, as from an inbox, is not sent again.
    """
    edited = sorted(path for path, digest in local.items() if digest not in (sent.get(path), stored.get(path)))
    conflicts = [path for path in edited if stored.get(path, "") not in ("", sent.get(path))]
    return [path for path in edited if path not in conflicts], conflicts


async def plan_updates(
    client: ProjectClient, converted: ConvertedProject, state: State, *, with_data: bool
) -> tuple[list[Update], list[Note]]:
    """Return the update for each writable folder that needs one, and notes about the changes that are not sent."""
    updates, notes = [], list[Note]()
    claims = {name for kind, name in map(name_of, converted.shared) if kind == CLAIM}
    for claim, folder in converted.folders.items():
        if claim not in claims:
            continue
        sent, is_new = recorded(state, claim), claim not in state.filled
        try:
            update, texts = await _plan(client, claim, folder, sent, is_new=is_new, with_data=with_data)
            notes += (Note("", "volumes", text, Weight.DATA) for text in texts)
            has_old_scripts = update.removed and folder.target.rstrip("/") == _INIT_SCRIPTS
            if has_old_scripts and _starts_afresh(claim, converted, state):
                notes.append(_old_scripts_would_run(update, folder, converted.namespace))
            if update.held and folder.choice != FOLLOW and _starts_afresh(claim, converted, state):
                way_out = f"--mount {folder.shown}=data goes on without your changes to {several(sorted(update.held))}"
                text = f"a new volume would be set up with the old files of {folder.shown}; {way_out}"
                notes.append(Note("", "volumes", text, Weight.BLOCKS))
        except (NotFollowingError, OSError, StatusError) as error:
            reason = error.message if isinstance(error, StatusError) else getattr(error, "strerror", error)
            text = f"changes to {folder.shown} on this computer do not reach the volume {claim}: {reason}"
            sent_now = await _baseline(folder, sent, is_new=is_new) if folder.choice == Kind.DATA else sent
            update = Update(claim, folder.path, sent_now if folder.choice == Kind.DATA or not is_new else None)
            starts_afresh = not is_new and _starts_afresh(claim, converted, state)
            if starts_afresh and await has_edits(client, claim, folder, sent_now):
                way_out = f"--mount {folder.shown}={FOLLOW} sends them, and --mount {folder.shown}=data goes on without"
                text = f"{text}. A new volume would be set up with the old files. {way_out}"
                notes.append(Note("", "volumes", text, Weight.BLOCKS))
            else:
                notes.append(Note("", "volumes", text, Weight.DATA))
        if update.changes or update.deletions or update.sent != sent:
            updates.append(dataclasses.replace(update, converted=converted))
    return updates, notes


def _old_scripts_would_run(update: Update, folder: DataFolder, namespace: str) -> Note:
    """Return the blocker for init scripts that the claim still has, although the folder no longer does.

    A new database would run a renamed script twice, under its old name and under its new one.
    """
    volume = claim_argument(namespace, update.claim)
    command = f"kybern volume import {volume} {argument(folder.shown)} --overwrite"
    text = f"a new volume would be set up with {several(sorted(update.removed))}, which {folder.shown} no longer has"
    return Note("", "volumes", f"{text}. To replace all files of {update.claim} first: `{command}`", Weight.BLOCKS)


async def _baseline(folder: DataFolder, sent: Sent | None, *, is_new: bool) -> Sent | None:
    """Return the record to keep for a folder of data.

    Without a record, a later `--mount PATH=follow` would take the files of the first copy for a service's writes.
    """
    if not is_new:
        return sent and Sent("", sent.files)
    with suppress(NotFollowingError, OSError):
        return Sent("", await asyncio.to_thread(_read, folder.path, {}))
    return None


def _starts_afresh(claim: str, converted: ConvertedProject, state: State) -> bool:
    """Return whether this deploy creates a service that mounts the claim and also gets a new, empty volume.

    A database runs its init scripts only on an empty volume. So an edit of those scripts that is not sent now has no
    effect if it is sent later.
    """
    present = {name for _, name in map(name_of, state.workloads)}
    created = (each.document for each in converted.workloads if name_of(each.document)[1] not in present)
    mounted = (set(claims_of(each["spec"]["template"]["spec"])) for each in created)
    return any(claim in own and not all(one.startswith(COPY_PREFIX) for one in own - state.filled) for own in mounted)


async def has_edits(client: ProjectClient, claim: str, folder: DataFolder, sent: Sent | None) -> bool:
    """Return whether a folder that its claim follows has new or changed files that the claim does not have yet."""
    if sent is None or not sent.checkout:
        return False
    try:
        local = await asyncio.to_thread(_read, folder.path, sent.files)
    except (NotFollowingError, OSError):
        return False
    if edited := _digests(local).items() - _digests(sent.files).items():
        # `compose cp` changes a file in the claim, and not the record.
        with suppress(StatusError):
            edited -= (await _stored_digests(client, claim)).items()
    return bool(edited)


async def _stored_digests(client: ProjectClient, claim: str) -> dict[str, str]:
    digests: dict[str, str] = await client.api.get(FILES_PATH, {"namespace": client.namespace, "claim": claim})
    return digests


async def _plan(
    client: ProjectClient, claim: str, folder: DataFolder, sent: Sent | None, *, is_new: bool, with_data: bool
) -> tuple[Update, list[str]]:
    """Return the update for one folder, and warnings for the user. Raises NotFollowingError if nothing may be sent."""
    checkout = f"{socket.gethostname()}:{folder.path}"
    advice = f"for configuration or code, --mount {folder.shown}={FOLLOW} changes that"
    if not with_data and folder.choice != FOLLOW:
        if is_new and await asyncio.to_thread(_has_files, folder.path):
            text = f"with --no-data, the volume {claim} starts without the files of {folder.shown}; {advice}"
            return Update(claim, folder.path, None), [text]
        if not is_new and folder.choice != Kind.DATA and await has_edits(client, claim, folder, sent):
            raise NotFollowingError(f"--no-data holds them back; {advice}")
        if is_new or sent is None:
            return Update(claim, folder.path, None), []
        return Update(claim, folder.path, Sent("", sent.files) if folder.choice == Kind.DATA else sent), []
    if folder.choice == Kind.DATA:
        raise NotFollowingError("--mount has declared it to be data")
    if not is_new and folder.choice != FOLLOW and (sent is None or sent.checkout != checkout):
        source = f"it follows {sent.checkout}" if sent is not None and sent.checkout else "it is filled only once"
        raise NotFollowingError(f"{source}; {advice}")
    earlier = None if is_new else sent
    before = earlier.files if earlier else {}
    local = await asyncio.to_thread(_read, folder.path, before)
    tracked = await asyncio.to_thread(local_files.tracked_files, folder.path)
    local = {path: replace(version, is_tracked=path in tracked) for path, version in local.items()}
    came_with_data = not all(map(local_files.is_placeholder, local.keys() - tracked))
    may_be_data = folder.choice != FOLLOW and (earlier.may_be_data if earlier else came_with_data)
    return await _compare(client, claim, folder, Sent(checkout, before, may_be_data), local, is_new=is_new)


async def _compare(
    client: ProjectClient, claim: str, folder: DataFolder, sent: Sent, local: dict[str, Version], *, is_new: bool
) -> tuple[Update, list[str]]:
    """Return the update and the warnings for a folder that its claim follows."""
    if is_new or _digests(local) == _digests(sent.files):
        return Update(claim, folder.path, replace(sent, files=local)), []
    stored = await _stored_digests(client, claim)
    before, own = _digests(sent.files), _digests(local)
    paths, held = edits(before, own, stored)
    # The claim has a file that no deploy has sent. The user may have fetched it, so it is data on this computer too.
    if folder.choice != FOLLOW and not stored.items() <= before.items():
        sent = replace(sent, may_be_data=True)
    is_written = bool(_written_by_services(before, own, stored))
    is_in_doubt = sent.may_be_data and not is_written
    if sent.may_be_data or is_written:
        held += [path for path in paths if not local[path].is_tracked]
    # The record keeps the old version of a file that is held back, so that each deploy warns until both sides agree.
    settled = {path: version for path, version in local.items() if path not in held}
    update, texts = await _sending(claim, folder, sent, settled, stored, [p for p in paths if p not in held], held)
    if held:
        here, there = f"{folder.shown}/{held[0]}", f"{folder.service}:{folder.target.rstrip('/')}/{held[0]}"
        problem = f"your changes to {several(held)} in {folder.shown} do not reach the volume {claim}"
        command = command_line("kybern", "compose", "cp", here, there)
        advice = f" For configuration or code, --mount {folder.shown}={FOLLOW} changes that." if is_in_doubt else ""
        texts.append(f"{problem}, because they may be a service's data.{advice} To replace a file there: `{command}`")
    return update, texts


async def _sending(
    claim: str,
    folder: DataFolder,
    sent: Sent,
    local: Mapping[str, Version],
    stored: Mapping[str, str],
    paths: list[str],
    held: Collection[str] = (),
) -> tuple[Update, list[str]]:
    """Return the update that sends these paths, and a warning about the files that only the claim still has."""
    await asyncio.to_thread(_require_own_files, folder, paths)
    files = {path: version for path, version in sent.files.items() if path in stored}
    files |= {path: version for path, version in local.items() if path not in paths}
    changes = {path: (local[path], stored.get(path, "")) for path in paths}
    gone = files.keys() - {*local, *held}
    # A folder that is missing as a whole was not emptied by its user.
    known = gone if await asyncio.to_thread(folder.path.is_dir) else ()
    deletions = {path: stored[path] for path in known if files[path].is_tracked and files[path].digest == stored[path]}
    left = sorted(gone - deletions.keys())
    texts = [f"the volume {claim} keeps {several(left)}, which {folder.shown} no longer has"] if left else []
    return Update(
        claim, folder.path, replace(sent, files=files), changes, removed=left, deletions=deletions, held=held
    ), texts


def _has_files(folder: Path) -> bool:
    try:
        return folder.is_dir() and local_files.has_content(folder)
    except OSError:
        return False


def _digests(files: Mapping[str, Version]) -> dict[str, str]:
    return {path: version.digest for path, version in files.items()}


def recorded(state: State, claim: str) -> Sent | None:
    """Return the record of the files that were sent into a claim, or None if it is absent or damaged. Pure."""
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
    """Raise NotFollowingError if a container on this computer may have written these files.

    The project may also run under the local Docker, and what it writes there must not reach the cluster.
    """
    # Docker creates a missing folder as root, so the owner of the parent folder tells who the user is.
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
