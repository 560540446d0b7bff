"""A release's archive, unpacked for one test."""

from __future__ import annotations

import base64
import io
import json
import lzma
import subprocess
import tarfile
from pathlib import Path

import pytest

from cli.compose.cluster.objects import CLAIM, name_of
from cli.compose.cluster.state import State
from cli.compose.ownership import is_applied
from kybern.client.encrypted import Keyring
from kybern.client.memory_store import MemoryStore
from kybern.client.store import KeyValue, Put
from kybern.config import encryption
from kybern.document import Document
from tests.integration.releases.catalog import Format, archive_of, releases_with


def each_release_with(wanted: Format) -> pytest.MarkDecorator:
    """Run a test with the fixture `stored` of each release that has a format."""
    return pytest.mark.parametrize("stored", releases_with(wanted), indirect=True)


class Stored:
    """The files are in `folder`. `pairs` are the keys that the release's store had at `revision`."""

    def __init__(self, release: str, folder: Path) -> None:
        _unpack(release, folder)
        self.release = release
        self.folder = folder
        answer = json.loads((folder / "keys.json").read_bytes())
        self.revision: int = answer["header"]["revision"]
        self.pairs = [
            KeyValue(**pair | {name: base64.b64decode(pair.get(name, "")) for name in ("key", "value")})
            for pair in answer["kvs"]
        ]
        self.values = {pair.key: pair.value for pair in self.pairs}
        self.keyring = Keyring(encryption.read(folder / "etc/encryption.key") if self.has(Format.ENCRYPTION) else ())

    def has(self, wanted: Format) -> bool:
        return self.release in releases_with(wanted)

    def document(self, path: str) -> Document:
        """The decrypted object at a path below /registry."""
        key = f"/registry/{path}".encode()
        document: Document = json.loads(self.keyring.unseal(key, self.values[key]))
        return document

    def project_state(self, project: str) -> State:
        """The objects of a Compose project whose namespace has the project's name."""
        paths = [key.decode().removeprefix("/registry/") for key in self.values if f"/{project}/".encode() in key]
        documents = list(map(self.document, paths))
        owned = {name_of(document): document for document in documents if is_applied(document, project)}
        claims = {document["metadata"]["name"]: document for document in documents if document["kind"] == CLAIM}
        return State(project, owned, claims, namespace=project)

    async def memory_store(self) -> MemoryStore:
        """A store with all keys and their stored bytes."""
        store = MemoryStore()
        for key, value in self.values.items():
            await store.txn([], [Put(key, value)])
        return store


def _unpack(release: str, folder: Path) -> None:
    # A bare system has no xz program, and Debian 12's tarfile lacks the extraction filter that later Pythons ask for.
    content = lzma.decompress(archive_of(release).read_bytes())
    with tarfile.open(fileobj=io.BytesIO(content)) as archive:
        # Each restic repository has 256 directories, mostly empty, which would take longer than the test.
        files = [member.name for member in archive if not member.isdir()]
    subprocess.run(["tar", "--extract", "--no-same-owner", "--file=-", *files], input=content, cwd=folder, check=True)
