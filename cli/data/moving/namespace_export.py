"""Writes a namespace into a folder, for `kybern namespace export`.

`export` reads the objects from an `Origin`, which is a running cluster or a backup. It first writes the manifests and
the index, which lists the archives that the folder is to have. With `--stop` it then stops the workloads. It adds a tar
archive for each claim and pushed image, and updates the index after each, so a second run adds only the missing ones.

Archives are of one moment if they hold the claims' files as of the same instant. The report warns if they may not.

Everything raises UserError, StatusError, BackupError and OSError.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import tempfile
from collections.abc import Awaitable, Callable, Collection, Sequence
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from cli.data.backups.restoring import images as saved_images
from cli.data.backups.restoring.namespace_plan import stale_warnings
from cli.data.moving import classes, folder, objects, oci_layout, stopped_workloads
from cli.data.moving.contents import Contents, without_contents
from cli.data.moving.folder import Archive, Image, Index
from cli.data.moving.sources import Origin, Snapshot
from cli.data.volumes import targets
from cli.data.volumes.exports import Receiver
from cli.data.volumes.partial import prefix_of
from cli.shared.reporting import Output
from kybern import atomic_file
from kybern.api.records.routes.volume_exports import Note
from kybern.backups.cluster_state import Stored
from kybern.backups.restore import namespace_objects
from kybern.errors import UserError
from kybern.formatting import count, printable, several, size
from kybern.images import references
from kybern.struct import replace

# Stops the workloads among the given objects, and returns the names of the pods that may still write to their claims.
Stop = Callable[[Sequence[Stored]], Awaitable[Sequence[str]]]
_START_AGAIN = "To start the source again: "


async def export(
    origin: Origin, path: Path, output: Output, *, skip: Collection[str], stop: Stop | None = None
) -> None:
    """Export a namespace to a new folder, or finish the export that a folder has. `skip` has claims to leave out."""
    index = folder.read_index(path) if (is_begun := _is_begun(path)) else None
    if index is not None and index.complete:
        raise UserError(f"{path} has a complete export, and an export overwrites nothing", "name a new folder")
    if not is_begun:
        targets.check_new(path)
    # The file holds Secrets, so it lies on the disk that the user has chosen for them.
    with tempfile.TemporaryFile(dir=path if is_begun else path.parent) as file:
        contents = Contents(file)
        # An export that goes on has its manifests already, and its disk may have little room left.
        snapshot = await origin.read_snapshot(without_contents if is_begun else contents.set_aside)
        own = objects.chosen(snapshot.objects, snapshot.namespace.name)
        if stop is not None:
            stopped_workloads.check(snapshot.objects)
            left_out = {*skip, *(index.skipped if index else ()), *snapshot.unreadable}
            for one in own:
                if one.plural == objects.CLAIMS and objects.has_data(one) and one.name not in left_out:
                    await origin.check_claim(one.name)
        if index is None:
            index = _begin(path, snapshot, own, contents, skip, stops=stop is not None)
        else:
            _resume(path, index, snapshot, own, skip, stops=stop is not None)
            output.line(
                f"Going on with the export of {index.time:%Y-%m-%d %H:%M} UTC, whose manifests stay as they are."
            )
    for line in (note for note in index.notes if note.startswith(_START_AGAIN)):
        output.line(line)
    if stop is not None and (writers := await stop(snapshot.objects)):
        index.stopped = False
        _note(index, f"warning: --stop does not end {several(writers)}, whose later writes are not exported")
    for claim in [claim for claim, archive in index.volumes.items() if archive is None]:
        await _add_volume(origin, path, index, claim, output)
    for number, entry in enumerate(index.images):
        if entry.archive is None:
            index.images[number] = Image(entry.image, await _write_image(origin, path, entry, number, output))
            folder.write_index(path, index)
    _finish(path, index, output)


def _note(index: Index, *lines: str) -> None:
    """Add lines to the index's notes, without duplicates."""
    index.notes = list(dict.fromkeys((*index.notes, *lines)))


def _is_begun(path: Path) -> bool:
    return os.path.lexists(path / folder.INDEX)


def _with_data(snapshot: Snapshot, own: Sequence[Stored], skip: Collection[str]) -> list[str]:
    """Return the names of the claims whose data is to be exported.

    Raises UserError for a claim that cannot be read and is not in `skip`, so that no export silently lacks data.
    """
    claims = [one for one in own if one.plural == objects.CLAIMS]
    if unknown := set(skip) - {claim.name for claim in claims}:
        raise UserError(f"--skip: there is no claim {min(unknown)}")
    wanted = [claim for claim in claims if objects.has_data(claim) and claim.name not in skip]
    for claim in wanted:
        is_block = claim.spec.get("volumeMode") == "Block"
        if why := "it is a block device" if is_block else snapshot.unreadable.get(claim.name):
            raise UserError(f"claim {claim.name} cannot be exported: {why}", f"--skip {claim.name} leaves it out")
    return [claim.name for claim in wanted]


def _begin(
    path: Path, snapshot: Snapshot, own: Sequence[Stored], contents: Contents, skip: Collection[str], *, stops: bool
) -> Index:
    """Create the export's folder with its manifests and its index, atomically, and return the index."""
    name, volumes = snapshot.namespace.name, dict[str, Archive | None].fromkeys(_with_data(snapshot, own, skip))
    exported = [snapshot.namespace, *own]
    managers = {
        folder.key_of(one.document): entries
        for one in exported
        if (entries := namespace_objects.relations(one, {}).get("managedFields"))
    }
    images = saved_images.wanted(snapshot.images, own, ()).values()
    index = Index(
        id=secrets.token_hex(8), namespace=name, origin=snapshot.origin, time=datetime.now(UTC).replace(microsecond=0),
        stopped=stops, volumes=volumes, skipped=sorted(skip), managers=managers,
        images=[Image(replace(image, user="", unused=None)) for image in images],
        notes=[
            *objects.needs(own), *stopped_workloads.warn_of_stopped(own), *objects.left_out(snapshot.objects, name),
            *snapshot.notes,
        ],
    )  # fmt: skip
    index.default_classes = {kind.kind: classes.default_among(snapshot.classes, kind) for kind in classes.MARKS}
    index.one_moment = snapshot.is_of_one_moment(volumes)
    index.notes += stale_warnings(own, name)
    index.notes += (_START_AGAIN + command for command in stopped_workloads.start_commands(snapshot.objects) if stops)
    staging = Path(tempfile.mkdtemp(prefix=f"{path.name[:100]}{targets.PARTIAL}", dir=path.parent))
    try:
        kept = (one for one in exported if one.plural != objects.CLAIMS or one.name not in skip)
        folder.write_manifests(staging, (objects.portable(contents.whole(one), name) for one in kept), len(exported))
        folder.write_index(staging, index)
        targets.check_new(path)
        staging.rename(path)
        atomic_file.sync_directory(path.absolute().parent)
    finally:
        targets.remove_tree(staging)
    return index


def _resume(
    path: Path, index: Index, snapshot: Snapshot, own: Sequence[Stored], skip: Collection[str], *, stops: bool
) -> None:
    """Prepare to continue an unfinished export: check its source, update its index, and delete leftover files."""
    if (index.origin, index.namespace) != (snapshot.origin, snapshot.namespace.name):
        problem = f"{path} has an unfinished export of {index.namespace} from {index.origin}, which is another source"
        raise UserError(problem, "name a new folder")
    with_data = {one.name for one in own if one.plural == objects.CLAIMS and objects.has_data(one)}
    for claim in sorted({*with_data, *index.volumes} & {*skip} - {*index.skipped}):
        if index.volumes.get(claim) is None:
            index.volumes.pop(claim, None)
            index.skipped.append(claim)
    if added := sorted(with_data - {*index.volumes, *index.skipped}):
        written = {folder.key_of(document) for _, document in folder.read_manifests(path)}
        for claim in (claim for claim in added if f"PersistentVolumeClaim/{claim}" not in written):
            problem = f"claim {claim} has got data since the export began, and {path} has no manifest of it"
            raise UserError(problem, f"name a new folder, or leave it out with --skip {claim}")
        index.volumes |= dict.fromkeys(added)
    commands = stopped_workloads.start_commands(snapshot.objects) if stops else []
    if stops and (commands or not index.stopped):
        # All claims are read again: the workloads may have run since the earlier archives were made, and --stop
        # promises that the export has their last writes.
        index.volumes = dict.fromkeys(index.volumes)
    index.stopped = stops
    # Archives that an earlier run read from a live cluster are not of one moment with new ones, since anything may have
    # written in between.
    index.one_moment = snapshot.is_of_one_moment(index.volumes) and (
        snapshot.is_saved or not any(index.volumes.values())
    )
    # The notes on a claim that is read again are dropped, because they describe its old archive.
    stale = tuple(f"{folder.OF_CLAIM}{claim}: " for claim, archive in index.volumes.items() if archive is None)
    index.notes = [note for note in index.notes if not note.startswith(stale)]
    _note(index, *(_START_AGAIN + command for command in commands))
    folder.write_index(path, index)
    known = {archive.file for archive in (*index.volumes.values(), *(i.archive for i in index.images)) if archive}
    # The partial archives of the claims that are still to be read are kept, so that their transfer can continue.
    missing = tuple(prefix_of(Path(folder.volume_file(claim))) for claim, done in index.volumes.items() if not done)
    for leftover in (*path.glob(f"{folder.VOLUMES}/*"), *path.glob(f"{folder.IMAGES}/*")):
        if targets.PARTIAL in leftover.name and leftover.is_dir() and not leftover.name.startswith(missing):
            targets.remove_tree(leftover)
        elif leftover.suffix == ".tar" and str(leftover.relative_to(path)) not in known:
            leftover.unlink()


def _target(path: Path, file: str) -> targets.TarFile:
    atomic_file.make_directories((path / file).parent, mode=0o700)
    return targets.TarFile(path / file, hashed=True)


async def _add_volume(origin: Origin, path: Path, index: Index, claim: str, output: Output) -> None:
    """Write a claim's archive, and record it in the index. A claim that never had data gets a note instead."""
    target = _target(path, file := folder.volume_file(claim))
    with Receiver(target, partial(output.progress, claim)) as receiver:
        has_data = await origin.read_claim(claim, receiver)
    if has_data:
        index.notes += (f"{folder.OF_CLAIM}{claim}: {warning}" for warning in receiver.outcome().warnings)
        index.volumes[claim] = Archive(file, receiver.size, target.digest.hexdigest())
        output.line(f"claim {claim}: {size(receiver.size)}")
    else:
        del index.volumes[claim]
        index.notes.append(f"{folder.OF_CLAIM}{claim}: it has no archive, because no pod has used it")
    folder.write_index(path, index)


async def _write_image(origin: Origin, path: Path, entry: Image, number: int, output: Output) -> Archive:
    """Write an image's archive, and return its entry for the index."""
    name, file = references.parse(entry.image.name).familiar, f"{folder.IMAGES}/{number}-{entry.image.digest[7:19]}.tar"
    with Receiver(target := _target(path, file), partial(output.progress, name)) as receiver:
        receiver.take(Note(begins=0))
        async with contextlib.aclosing(origin.read_image(entry.image)) as blobs:
            await oci_layout.write(entry.image, blobs, receiver.take)
        receiver.take(Note(complete=receiver.size))
    output.line(f"image {name}: {size(receiver.size)}")
    return Archive(file, receiver.size, target.digest.hexdigest())


def _finish(path: Path, index: Index, output: Output) -> None:
    """Write REPORT.txt, mark the export as complete, and print the report."""
    lines = [*index.notes, *(f"The target must supply the claim {claim} with its data" for claim in index.skipped)]
    lines += (
        f"Outside Kybern, the target must supply {references.parse(entry.image.name).familiar} from a registry: "
        f"skopeo copy oci-archive:{entry.archive.file} docker://REGISTRY/NAME:TAG"
        for entry in index.images
        if entry.archive is not None
    )
    lines += folder.moment_warnings(index)
    head = (
        f"Namespace {index.namespace}, exported on {index.time:%Y-%m-%d %H:%M} UTC. `kybern namespace import` reads it."
    )
    atomic_file.write(path / folder.REPORT, "".join(f"{printable(line)}\n" for line in (head, *lines)).encode())
    index.complete = True
    folder.write_index(path, index)
    for line in (line for line in lines if not line.startswith(_START_AGAIN)):
        output.line(line)
    parts = count(len(index.volumes), "volume"), count(len(index.images), "image")
    output.line(f"exported {index.namespace} to {path}, with {' and '.join(parts)}")
