"""A backup of the cluster's state: a master's files, and the store's keys at one revision.

It is one archive, with the members `files/NAME` and `keys/NUMBER.jsonl`. Keys rather than the store's own snapshot file
come from an outside etcd too, and can be chosen and changed before a store has them.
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
from kybern.client.store import StoreClient
from kybern.document import Document
from kybern.formats.snapshots import KeyLine

# The hosts of the snapshots in the repositories of the state and of the images.
STATE_HOST, IMAGES_HOST = "cluster", "images"
# Of a state's backup: the id of the images' backup that goes with it.
IMAGES_TAG = "images"
# How the keys of the pushed images begin.
IMAGES_KEYS = b"/kybern/images/"
_FILES, _KEYS = "files/", "keys/"
_PAGE_SIZE = 200
# Kybern's own keys; an outside etcd may hold others' too.
_RANGES = ((b"/kybern/", b"/kybern0"), (REGISTRY, b"/registry0"))


@dataclass(slots=True)
class SavedState:
    """Files by name, and values by key as the store had them: encrypted ones stay so."""

    files: dict[str, bytes] = field(default_factory=dict)
    keys: dict[bytes, bytes] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Stored:
    """An object of a backup."""

    key: bytes
    document: Document

    @property
    def plural(self) -> str:
        """The resource of a built-in kind, or the group of a custom one."""
        return self.key.split(b"/")[2].decode()

    @property
    def resource(self) -> Resource:
        """Its resource, in the version that it is stored in."""
        group, _, version = self.document["apiVersion"].rpartition("/")
        plural = self.key.split(b"/")[-3 if self.namespace else -2].decode()
        return Resource(group, version, self.document["kind"], plural, namespaced=bool(self.namespace))

    @property
    def metadata(self) -> Document:
        """Its metadata."""
        metadata: Document = self.document["metadata"]
        return metadata

    @property
    def name(self) -> str:
        """Its name."""
        return str(self.metadata["name"])

    @property
    def namespace(self) -> str:
        """Its namespace; empty if its kind has none."""
        return str(self.metadata.get("namespace", ""))

    @property
    def annotations(self) -> Mapping[str, str]:
        """Its annotations."""
        return self.metadata.get("annotations") or {}

    @property
    def spec(self) -> Document:
        """Its spec; empty if it has none."""
        return self.document.get("spec") or {}

    @property
    def controller(self) -> Document:
        """The reference to the object that manages it; empty if there is none."""
        return next((owner for owner in self.metadata.get("ownerReferences") or () if owner.get("controller")), {})

    @property
    def finished(self) -> bool:
        """Whether a pod or a Job has ended."""
        status = self.document.get("status") or {}
        ends = (c for c in status.get("conditions") or () if c.get("type") in ("Complete", "Failed"))
        return status.get("phase") in ("Succeeded", "Failed") or any(c.get("status") == "True" for c in ends)

    @property
    def deleting(self) -> bool:
        """Whether it was deleted, and waited for its finalizers."""
        return "deletionTimestamp" in self.metadata

    def undelete(self) -> None:
        """Remove the marks of a deletion."""
        for name in ("deletionTimestamp", "deletionGracePeriodSeconds"):
            self.metadata.pop(name, None)

    def __str__(self) -> str:
        return f"{self.document['kind'].lower()}/{self.name}"


async def write_state(out: IO[bytes], files: Mapping[str, bytes], store: StoreClient, wanted: bytes) -> list[bytes]:
    """Write the archive; returns the values of the keys that begin with `wanted`.

    Keys that expire, which are events and the signs of life of masters, are left out.

    Raises:
        StoreUnavailableError, StoreRefusedError, CompactedError: when the store does not deliver.
        OSError: when the file cannot be written.
    """
    await asyncio.to_thread(out.write, b"".join(archives.member(_FILES + name, data) for name, data in files.items()))
    revision, number, values = await store.revision(), 0, []
    encoder = msgspec.json.Encoder()
    for first, end in _RANGES:
        start, more = first, True
        while more:
            page = await store.range(start, end, limit=_PAGE_SIZE, revision=revision)
            lines = encoder.encode_lines([KeyLine(pair.key, pair.value) for pair in page.items if not pair.lease])
            values += [pair.value for pair in page.items if pair.key.startswith(wanted)]
            number += 1
            await asyncio.to_thread(out.write, archives.member(f"{_KEYS}{number:06}.jsonl", lines))
            more = page.more
            start = page.items[-1].key + b"\0" if more else end
    await asyncio.to_thread(out.write, archives.END)
    await asyncio.to_thread(out.flush)
    return values


async def read_state(restic: Restic, backup: str) -> SavedState:
    """What a backup holds.

    Raises:
        BackupError: when it cannot be read whole.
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
    """The objects among a store's keys, decrypted, but not those that cannot be read. Pure."""
    for key, value in keys.items():
        if key.startswith(REGISTRY):
            try:
                document = msgspec.json.decode(keyring.unseal(key, value), type=dict)
            except (ValueError, RecursionError):
                continue
            if {"apiVersion", "kind", "metadata"} <= document.keys():
                yield Stored(key, document)


def unreadable(keys: Iterable[bytes], objects: Iterable[Stored], namespace: str) -> list[str]:
    """The keys of a namespace's objects that `objects_in` has left out, without their common prefix. Pure."""
    missing = {key for key in keys if key.startswith(REGISTRY)} - {stored.key for stored in objects}
    paths = (key.removeprefix(REGISTRY).decode(errors="replace") for key in missing)
    return sorted(path for path in paths if path.split("/")[1:-1][-1:] == [namespace])
