"""Writes and reads a backup of the cluster's state: a master's files, and the store's keys at one revision.

A master writes it with `write_state`. A restore reads it with `read_state`, and decodes the keys into
`Stored` objects with `objects_in`.

The backup is one tar archive, with the members `files/NAME` and `keys/NUMBER.jsonl`. It holds keys instead of the
store's own snapshot file, because keys can also be read from an external etcd, and can be filtered and changed before
they are loaded into a store.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import IO

import msgspec

from kybern.api.resources import Resource
from kybern.backups import archives
from kybern.backups.errors import BackupError
from kybern.backups.restic import Restic
from kybern.client.encrypted import REGISTRY, Keyring
from kybern.client.paging import pages
from kybern.client.store import StoreClient
from kybern.document import Document
from kybern.formats.snapshots import KeyLine

# The restic host names of the snapshots of the cluster's state and of the pushed images.
STATE_HOST = "cluster"
IMAGES_HOST = "images"
# The tag on a backup of the state that holds the id of the matching backup of the images.
IMAGES_TAG = "images"
# The prefix of the store's keys for pushed images.
IMAGES_KEYS = b"/kybern/images/"
_FILES = "files/"
_KEYS = "keys/"
# Only Kybern's own key ranges are saved, because an external etcd may also hold other programs' keys.
_RANGES = ((b"/kybern/", b"/kybern0"), (REGISTRY, b"/registry0"))


@dataclass(slots=True)
class SavedState:
    """The content of a cluster backup: a master's files, and the store's keys. Encrypted values stay encrypted."""

    files: dict[str, bytes] = field(default_factory=dict)
    keys: dict[bytes, bytes] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Stored:
    """An API object from a cluster backup: its key in the store and its decoded document."""

    key: bytes
    document: Document

    @property
    def plural(self) -> str:
        """The plural resource name of a built-in object, or the API group of a custom resource."""
        return self.key.split(b"/")[2].decode()

    @property
    def resource(self) -> Resource:
        """The object's API resource, in the version in which the object is stored."""
        group, _, version = self.document["apiVersion"].rpartition("/")
        plural = self.key.split(b"/")[-3 if self.namespace else -2].decode()
        return Resource(group, version, self.document["kind"], plural, namespaced=bool(self.namespace))

    @property
    def metadata(self) -> Document:
        """The object's metadata."""
        metadata: Document = self.document["metadata"]
        return metadata

    @property
    def name(self) -> str:
        """The object's name."""
        return str(self.metadata["name"])

    @property
    def namespace(self) -> str:
        """The object's namespace, or an empty string for a cluster-scoped object."""
        return str(self.metadata.get("namespace", ""))

    @property
    def annotations(self) -> Mapping[str, str]:
        """The object's annotations."""
        return self.metadata.get("annotations") or {}

    @property
    def spec(self) -> Document:
        """The object's spec, or an empty document if it has none."""
        return self.document.get("spec") or {}

    @property
    def controller(self) -> Document:
        """The owner reference to the object's controller, or an empty document if there is none."""
        return next((owner for owner in self.metadata.get("ownerReferences") or () if owner.get("controller")), {})

    @property
    def finished(self) -> bool:
        """Whether a pod or a Job has ended."""
        status = self.document.get("status") or {}
        ends = (c for c in status.get("conditions") or () if c.get("type") in ("Complete", "Failed"))
        return status.get("phase") in ("Succeeded", "Failed") or any(c.get("status") == "True" for c in ends)

    @property
    def deleting(self) -> bool:
        """Whether the object was being deleted at the time of the backup."""
        return "deletionTimestamp" in self.metadata

    def undelete(self) -> None:
        """Cancel the object's pending deletion by removing its deletion timestamp and grace period."""
        for name in ("deletionTimestamp", "deletionGracePeriodSeconds"):
            self.metadata.pop(name, None)

    def __str__(self) -> str:
        return f"{self.document['kind'].lower()}/{self.name}"


async def write_state(out: IO[bytes], files: Mapping[str, bytes], store: StoreClient, wanted: bytes) -> list[bytes]:
    """Write the files and the store's keys to `out` as a tar archive.

    Returns the values of the keys that begin with `wanted`. Keys with a lease, such as events and the masters'
    registrations, are left out.

    Raises:
        StoreUnavailableError, StoreRefusedError, CompactedError: when the store does not deliver.
        OSError: when the file cannot be written.
    """
    await asyncio.to_thread(out.write, b"".join(archives.member(_FILES + name, data) for name, data in files.items()))
    revision, number, values = await store.revision(), 0, []
    encoder = msgspec.json.Encoder()
    for first, end in _RANGES:
        async for page in pages(store, first, end, revision):
            lines = encoder.encode_lines([KeyLine(pair.key, pair.value) for pair in page.items if not pair.lease])
            values += [pair.value for pair in page.items if pair.key.startswith(wanted)]
            number += 1
            await asyncio.to_thread(out.write, archives.member(f"{_KEYS}{number:06}.jsonl", lines))
    await asyncio.to_thread(out.write, archives.END)
    await asyncio.to_thread(out.flush)
    return values


async def read_state(restic: Restic, backup: str) -> SavedState:
    """Read the files and the store's keys from a cluster backup into memory.

    Raises:
        BackupError: when the backup cannot be read completely.
    """
    state, decoder = SavedState(), msgspec.json.Decoder(KeyLine)
    async with archives.reading(restic, backup) as archive:
        while (entry := await archive.next()) is not None:
            content = b"".join([chunk async for chunk in archive.chunks()])
            if entry.name.startswith(_FILES):
                state.files[entry.name.removeprefix(_FILES)] = content
            elif entry.name.startswith(_KEYS):
                try:
                    state.keys.update((line.key, line.value) for line in decoder.decode_lines(content))
                except msgspec.DecodeError as error:
                    raise BackupError(f"{entry.name} in backup {backup[:8]} cannot be read: {error}") from error
    return state


def objects_in(keys: Mapping[bytes, bytes], keyring: Keyring) -> Iterator[Stored]:
    """Decrypt and decode the API objects among a store's keys, skipping any that are unreadable. Pure."""
    for key, value in keys.items():
        if key.startswith(REGISTRY):
            try:
                document = msgspec.json.decode(keyring.unseal(key, value), type=dict)
            except (ValueError, RecursionError):
                continue
            if {"apiVersion", "kind", "metadata"} <= document.keys():
                yield Stored(key, document)


def unreadable(keys: Iterable[bytes], objects: Iterable[Stored], namespace: str) -> list[str]:
    """Return the keys of a namespace's objects that could not be decoded, without the registry prefix. Pure."""
    missing = {key for key in keys if key.startswith(REGISTRY)} - {stored.key for stored in objects}
    paths = (key.removeprefix(REGISTRY).decode(errors="replace") for key in missing)
    return sorted(path for path in paths if path.split("/")[1:-1][-1:] == [namespace])
