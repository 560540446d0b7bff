"""Finds damage in a restic repository, and repairs as much as possible.

restic does not upload data that its index already lists. New backups are therefore sound only after the damaged data
has been removed from the index.

These functions serve `kybern backup check` and its option `--repair`. A snapshot is broken if it needs data that the
repository has lost. A snapshot may be a backup, a mark (the empty snapshot that commits a backup), or a leftover of an
interrupted backup. Backups are never rewritten or removed here.
"""

from __future__ import annotations

import asyncio
import re
import tempfile
from pathlib import Path

from kybern.backups import marks, snapshots
from kybern.backups.errors import BackupError
from kybern.backups.restic import OPEN_TIMEOUT, SSH_SAYS, Restic
from kybern.pb.v1 import node_agent_pb2 as pb

_UNREADABLE_SNAPSHOT = re.compile(r"^error: failed to load snapshot ([0-9a-f]+)", re.MULTILINE)
_NOT_LISTED = re.compile(r"^pack (\w+): does not exist", re.MULTILINE)
_KINDS = {
    "files with data are damaged": r"^restic repair packs ",
    "files with data are missing": _NOT_LISTED.pattern,
    "the index is damaged": r"^error: error loading index",
    "snapshot files are damaged": _UNREADABLE_SNAPSHOT.pattern,
}
# The beginnings of the lines that `restic check` prints when snapshots need data that the index does not have.
# Indented lines only add details, and the messages of ssh are not about the repository, so both are allowed too.
_LACKING = ("error for tree ", " ", "The repository is damaged", "Fatal: repository contains errors", SSH_SAYS)
# restic has given up reading a file, or has read it only at the second attempt.
_NOT_READ = re.compile(
    r"^(?:Load\((?:<data/(\w+)>)?.*?\) failed: |check successful on second attempt, original error )(.*)", re.MULTILINE
)
# The reasons for that which lie in the file: it is gone, it is cut short, or its disk cannot read it.
_OF_THE_FILE = re.compile(
    r"no such file|(file|key) does not exist|too[ -]short|range|input/output error", re.IGNORECASE
)
_MAX_LINE_LENGTH = 300
# A repair may need two rounds, because restic checks nothing else while the index is damaged.
_ROUNDS = 2
# The number of pack files per command. It is limited because restic first copies them into its working directory.
_BATCH = 20


def only_lacks_data(errors: str) -> bool:
    """Return whether `restic check` reports only missing data, which a new backup would upload again. Pure."""
    return all(line.startswith(_LACKING) for line in errors.splitlines() if line)


def summarize(errors: str) -> str:
    """Summarize the errors of `restic check` in a short phrase for the user. Pure."""
    found = [words for words, pattern in _KINDS.items() if re.search(pattern, errors, re.MULTILINE)]
    first = next((line for line in errors.splitlines() if line and not line.startswith(_LACKING)), "")
    return ", and ".join(found) or (f"restic: {first[:_MAX_LINE_LENGTH]}" if first else "data is missing")


def failed_download(errors: str) -> str:
    """Return why `restic check` could not get a file that may well be sound, or "" if it got all. Pure."""
    # Providers differ in their words for a missing file. restic shows the first ten digits of its name.
    missing = {name[:10] for name in _NOT_LISTED.findall(errors)}
    reasons: list[str] = [reason for pack, reason in _NOT_READ.findall(errors) if pack not in missing]
    # Only the last part of a reason counts, because the others quote paths and URLs.
    return next((each for each in reasons if not _OF_THE_FILE.search(each.rpartition(": ")[2])), "")


async def check(restic: Restic, share: str = "") -> pb.VolumeResponse:
    """Verify all data of a repository or a share, without writing. Return the damage, or the snapshots that lack data.

    Raises:
        BackupError: when the destination does not hand a file over.
    """
    return await _verdict(restic, await _errors(restic, share))


async def _errors(restic: Restic, share: str = "") -> str:
    """Return the errors of `restic check`. restic calls a failed download damage, and a repair would drop that file."""
    errors = await restic.check(share)
    if reason := failed_download(errors):
        raise BackupError(f"a download has failed, so the check is not complete: {reason[:_MAX_LINE_LENGTH]}")
    return errors


async def repair(restic: Restic, location: str, scratch: Path) -> pb.VolumeResponse:
    """Remove unreadable data from a repository, keeping every backup. Report what remains wrong, as `check` does."""
    errors = await _errors(restic)
    for _ in range(_ROUNDS):
        if not errors:
            return pb.VolumeResponse()
        packs = " ".join(re.findall(r"^restic repair packs ([0-9a-f ]+)$", errors, re.MULTILINE)).split()
        for start in range(0, len(packs), _BATCH):
            await _salvage(restic, packs[start : start + _BATCH], scratch)
        # The cache is bypassed, because its good copies could hide damage in the repository.
        await restic.run("repair", "index", "--quiet", "--no-cache")
        if only_lacks_data(errors := await _errors(restic)):
            break
    if prefixes := tuple(_UNREADABLE_SNAPSHOT.findall(errors)):
        ids = (await restic.run("list", "snapshots", lock=False, timeout=OPEN_TIMEOUT)).split()
        files = " ".join(f"{location}/snapshots/{one}" for one in ids if one.startswith(prefixes))
        return pb.VolumeResponse(warnings=[f"restic can neither read nor remove {files}; delete that yourself"])
    verdict = await _verdict(restic, errors)
    return pb.VolumeResponse(ids=await _clean_up_broken(restic, list(verdict.ids))) if verdict.ids else verdict


async def _salvage(restic: Restic, packs: list[str], scratch: Path) -> None:
    """Run `restic repair packs` in a temporary folder, to rescue the readable data of damaged pack files."""
    try:
        await asyncio.to_thread(scratch.mkdir, mode=0o700, parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix="repair-", dir=scratch) as folder:
            await restic.run("repair", "packs", "--quiet", "--no-cache", "--", *packs, cwd=Path(folder))
    except OSError as error:
        raise BackupError(f"{scratch} cannot be written to: {error.strerror}") from error


async def _verdict(restic: Restic, errors: str) -> pb.VolumeResponse:
    """Convert the errors of `restic check` to a response: the ids of snapshots that lack data, or else a warning."""
    if not errors:
        return pb.VolumeResponse()
    if only_lacks_data(errors):
        output = await restic.run("repair", "snapshots", "--dry-run", "--no-cache", lock=False)
        reports = re.split(r"^snapshot (?=[0-9a-f]+ of )", output, flags=re.MULTILINE)[1:]
        if broken := [one.split()[0] for one in reports if re.search(r"^would (save|delete) ", one, re.MULTILINE)]:
            return pb.VolumeResponse(ids=broken)
    return pb.VolumeResponse(warnings=[summarize(errors)])


async def _clean_up_broken(restic: Restic, broken: list[str]) -> list[str]:
    """Clean up the broken snapshots that are not backups, and return the short ids of the broken backups.

    Broken marks are rewritten and broken leftovers are removed, because they would block pruning.
    """
    everything, prefixes, backups = await restic.snapshots(), tuple(broken), []
    leftovers = marks.classify([snapshots.message_of(snapshot) for snapshot in everything]).leftovers
    for snapshot in (snapshot for snapshot in everything if snapshot.id.startswith(prefixes)):
        if snapshot.hostname == marks.HOST:
            await snapshots.write_mark(restic, snapshot.tags or (), snapshot.time)
        elif snapshot.id not in leftovers:
            backups.append(snapshot.id[:8])
            continue
        await restic.run("forget", "--quiet", "--", snapshot.id)
    return backups
