"""Makes one backup of the cluster: saves the images, then the state, and finally writes the mark that completes it."""

from __future__ import annotations

import asyncio
import logging
import os
import tempfile
from collections.abc import Awaitable, Callable
from datetime import datetime

from kybern.api.errors import StatusError
from kybern.api.helpers.backups.volume_backups import Backup
from kybern.backups import archives, cluster_state
from kybern.backups.cluster_state import IMAGES_TAG, STATE_HOST
from kybern.backups.destination import CLUSTER
from kybern.backups.errors import BackupError, NoSpaceError
from kybern.backups.marks import PARTIAL, Listing
from kybern.backups.restic import Restic
from kybern.bootstrap import saved_files
from kybern.client.store import CompactedError, StoreRefusedError, StoreUnavailableError
from kybern.errors import UserError
from master.cluster_backup import images
from master.cluster_backup.parts import Parts
from master.images.keys import IMAGES

log = logging.getLogger(__name__)


async def is_fit(parts: Parts) -> bool:
    """Whether this master has the files for a backup, and reaches the destination."""
    try:
        await asyncio.to_thread(saved_files.collect, parts.config)
        return (await parts.destinations.open()).local
    except (UserError, BackupError):
        return False


async def back_up(parts: Parts, progress: Callable[[str], Awaitable[None]]) -> tuple[Backup, tuple[str, ...]]:
    """Back up the cluster's state and pushed images. Return the backup, and warnings about what it lacks.

    Raises:
        BackupError: when there is no new backup.
        StatusError: when the API does not answer.
    """
    try:
        return await _back_up(parts, progress)
    except UserError as error:
        raise BackupError("; ".join(filter(None, (str(error), error.hint)))) from error
    except (StoreUnavailableError, StoreRefusedError, CompactedError) as error:
        raise BackupError(f"the store cannot be read: {error}") from error
    except OSError as error:
        raise BackupError(f"master {parts.config.name} cannot write a temporary file: {error.strerror}") from error


async def _back_up(parts: Parts, progress: Callable[[str], Awaitable[None]]) -> tuple[Backup, tuple[str, ...]]:
    """Read the store, save the images and the state with restic, commit the backup, and apply retention."""
    settings = parts.settings.current.volume_backup
    destination = await parts.destinations.open()
    files = await asyncio.to_thread(saved_files.collect, parts.config)
    repository = destination.repository(CLUSTER)
    async with repository.turn:
        listing = await destination.prepare(repository)
        # The store forgets a revision sooner than a slow destination takes all keys.
        with tempfile.TemporaryFile() as archive:
            await progress("reading the store")
            began = parts.clock.now()
            await _keep_images_for(parts, listing, began)
            catalog = await cluster_state.write_state(archive, files, parts.store, IMAGES)
            tags, warnings = [f"uid={STATE_HOST}", f"bytes={archive.tell()}"], list[str]()
            if catalog:
                await progress("backing up the pushed images")
                try:
                    saved_images, warnings = await images.back_up(parts, destination, catalog)
                    tags += [f"{IMAGES_TAG}={saved_images}"] if saved_images else []
                except (BackupError, StatusError) as error:
                    warnings.append(f"the pushed images were not backed up: {error}")
            await progress("writing the state")
            os.lseek(archive.fileno(), 0, os.SEEK_SET)
            restic = Restic(await repository.access(), parts.destinations.cache)
            options = ("--stdin", f"--stdin-filename={archives.FILE_NAME}")
            try:
                saved = await restic.save(*options, host=STATE_HOST, tags=[PARTIAL, *tags], stdin=archive.fileno())
            except NoSpaceError:
                # Expired backups are removed, so that the next attempt may find room.
                await destination.tidy(repository, listing, settings)
                raise
        backup, listing = await destination.commit(
            repository, listing, saved.id, began, tags=tags, host=STATE_HOST, warnings=warnings
        )
        warnings = list(backup.warnings)
        try:
            await _keep_images_for(parts, await destination.tidy(repository, listing, settings))
        except BackupError as error:
            warnings.append(f"old backups were not removed: {error}")
    return backup, tuple(warnings)


async def _keep_images_for(parts: Parts, listing: Listing, *more: datetime) -> None:
    """Tell the retention of pushed images when the kept backups were made. A failure must not stop a backup."""
    try:
        await parts.images.catalog.note_backups([*(backup.time for backup in listing.backups), *more])
    except StatusError as error:
        log.warning("the times of the backups were not noted: %s", error.message)
