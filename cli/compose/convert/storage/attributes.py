"""Decides which modes and owners the copies of mounted files get. Reads who owns the project's folder.

Files keep both, as under Docker. But the owner and the umask of a checkout differ from one computer to the next, and
that must not replace a service's pods. So the user's files that everybody may read belong to root, and the user's
private files keep the owner that they had when the service was first deployed.

`copies.py` and `volumes.py` call this module for bind mounts, configs and secrets. An owner that *yields* is only a
preference: the node gives such a file to the container's user if that user could not use it otherwise.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from cli.compose.convert.service.pod_builder import PodBuilder
from cli.compose.convert.storage.local_files import mode_of
from cli.compose.notes import DataNote
from kybern.api.records.compose import docker_extras
from kybern.api.records.compose.docker_extras import FileAttributes, Owner
from kybern.api.records.compose.like_docker import MAX_ID


@dataclass(frozen=True)
class Written:
    """The `mode`, `uid` and `gid` that a service gives a config or secret."""

    mode: int | None
    uid: int | None
    gid: int | None

    def over(self, file: FileAttributes) -> FileAttributes:
        """Return a file's attributes, overridden by the `mode`, `uid` and `gid` that the service sets."""
        # With a mode and one id, the other id is root's, as in Swarm, rather than the file's.
        is_whole = self.mode is not None and (self.uid is not None or self.gid is not None)
        owner = Owner() if is_whole else file.owner
        uid, gid = owner.uid if self.uid is None else self.uid, owner.gid if self.gid is None else self.gid
        mode = file.mode if self.mode is None else self.mode
        return FileAttributes(mode, Owner(uid, gid, yields=owner.yields and self.uid is None))


def loses_readers(before: FileAttributes, after: FileAttributes) -> bool:
    """Return whether a user or group other than root may be unable to read a file that it could read before."""
    if after.mode & stat.S_IROTH:
        return False
    ids = ((stat.S_IRUSR, before.owner.uid, after.owner.uid), (stat.S_IRGRP, before.owner.gid, after.owner.gid))
    lost = (old and before.mode & bit and (old != new or not after.mode & bit) for bit, old, new in ids)
    return bool(before.mode & stat.S_IROTH) or any(lost)


def of_entries(pod: PodBuilder, target: str, entries: Mapping[str, os.stat_result]) -> dict[str, FileAttributes]:
    """Return the mode and owner of each file in a mount that needs other ones than root and `mode_of`.

    Raises:
        OSError: when the project's folder is gone.
    """
    checkout = pod.building.project.folder.stat()
    attributes = {}
    for name, status in entries.items():
        # A network file system may show an owner that no container can have.
        ids = [number if number <= MAX_ID else 0 for number in (status.st_uid, status.st_gid)]
        owner, mode = Owner(ids[0], ids[1]), status.st_mode & 0o777
        is_public = mode & mode_of(status) == mode_of(status)
        if stat.S_ISLNK(status.st_mode) or (is_public and status.st_uid in (0, checkout.st_uid)):
            continue
        if (status.st_uid, status.st_gid) == (checkout.st_uid, checkout.st_gid):
            owner = pod.checkout_owner = pod.checkout_owner or _checkout_owner(pod, target, owner)
        attributes[name] = FileAttributes(mode, owner)
    return attributes


def _checkout_owner(pod: PodBuilder, target: str, here: Owner) -> Owner:
    settings = pod.building.settings
    if (earlier := _applied(pod, settings.applied.values()).owner) is not None:
        return earlier
    last = _applied(pod, (*settings.applied.values(), *settings.mounted.last_workloads))
    # Stored (0.4.0): its copies were readable by every user, and services that it deployed may rely on that.
    was_readable = last.owner.yields if last.owner else target in last.mounts
    # With `yields`, the container's user gets a file that it could not use otherwise. That suits a person's uid, which
    # means nothing inside an image. Root's uid does mean something, so root's files stay private.
    owner = Owner(here.uid, here.gid, yields=was_readable or here.uid != 0)
    if owner.yields:
        text = (
            f"in new containers, your files at {target} keep their modes. "
            f"If a user other than {owner.uid} or the container's own needs them, chown or chmod them"
        )
        pod.note("volumes", DataNote(text))
    return owner


def as_applied(pod: PodBuilder, target: str) -> dict[str, FileAttributes]:
    """Return the file attributes that a mount has in the cluster. They are used if this checkout lacks the file."""
    applied = _applied(pod, pod.building.settings.applied.values())
    attributes = applied.mounts.get(target, {})
    if any(each.owner == applied.owner for each in attributes.values()):
        pod.checkout_owner = applied.owner
    return attributes


class _Applied(NamedTuple):
    """The deployed owner of a service's private files, and the deployed file attributes by mount path."""

    owner: Owner | None
    mounts: dict[str, dict[str, FileAttributes]]


def _applied(pod: PodBuilder, documents: Iterable[Mapping[str, Any]]) -> _Applied:
    """Read the service's file attributes from the first workload that has it, also under its name before --rename."""
    renamed = pod.building.settings.mounted.renamed
    for document in documents:
        template = document.get("spec", {}).get("template", {})
        for container in template.get("spec", {}).get("containers", ()):
            if renamed.get(container["name"], container["name"]) == pod.label:
                extras = docker_extras.of_annotations(template["metadata"].get("annotations", {}))
                mounts = {m["mountPath"]: extras.files.get(m["name"], {}) for m in container.get("volumeMounts", ())}
                return _Applied(extras.checkout_owners.get(container["name"]), mounts)
    return _Applied(None, {})
