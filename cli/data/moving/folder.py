"""Reads and writes the folder of an exported namespace, a released format (docs/leaving.md). Functions block.

The folder has a YAML manifest for each object, a tar archive for each claim and pushed image, and the index
`export.json`, which lists the archives. Users may edit and delete the manifests. The archives must match the sizes and
checksums in the index.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable
from datetime import datetime
from pathlib import Path
from typing import Annotated, Any

import msgspec
import yaml

from kybern import atomic_file
from kybern.api.syntax import names
from kybern.document import Document
from kybern.errors import UserError
from kybern.formats import manifest_yaml
from kybern.formats.tar import PIECE_BYTES
from kybern.formatting import several
from kybern.images.manifests import PushedImage

FORMAT = 1
INDEX = "export.json"
REPORT = "REPORT.txt"
MANIFESTS = "manifests"
VOLUMES = "volumes"
IMAGES = "images"
# The prefix of the notes in `Index.notes` that are about one claim's files.
OF_CLAIM = "Claim "
# The longest object name in a file name. It leaves room for a number, a kind and the affixes of a temporary file.
_MAX_NAME_LENGTH = 150


class Archive(msgspec.Struct, frozen=True):
    """A complete tar file in the export's folder, with its size in bytes and its checksum."""

    file: Annotated[str, msgspec.Meta(pattern=r"^(volumes|images)/[a-z0-9][a-z0-9.-]*\.tar\Z")]
    size: int
    sha256: str


class Image(msgspec.Struct, frozen=True):
    """A pushed image that the manifests name. `archive` is None until its tar file is complete."""

    image: PushedImage
    archive: Archive | None = None


class Index(msgspec.Struct, rename="camel", kw_only=True):
    """The content of export.json, which lists what the folder holds. It is rewritten after each archive."""

    format: int = FORMAT
    id: Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{16}\Z")]
    namespace: str
    # The source of the export: a namespace's UID or a backup's id. An interrupted export continues only from the same
    # source.
    origin: str
    time: datetime
    complete: bool = False
    # Whether all archives of claims were read under `--stop`.
    stopped: bool = False
    # Whether the claims' archives are known to hold their files as of the same instant, even without `--stop`.
    one_moment: bool = False
    # The claims that have data, each with its archive once that is written.
    volumes: dict[str, Archive | None] = {}
    # The claims that have data, and that the user has left out.
    skipped: list[str] = []
    images: list[Image] = []
    # The objects' managedFields, by `key_of`. Without them, server-side apply, as in Helm 4, would report conflicts.
    managers: dict[str, list[dict[str, Any]]] = {}
    # By kind, the source's default storage and Ingress class, as far as the export could tell.
    default_classes: dict[str, str] = {}
    # The lines for REPORT.txt.
    notes: list[str] = []


class _Version(msgspec.Struct):
    format: int


def moment_warnings(index: Index) -> list[str]:
    """Return a warning if the claims' archives were read at different moments, and so may disagree. Pure."""
    if index.stopped or index.one_moment or len(index.volumes) < 2:
        return []
    problem = f"the claims {several(list(index.volumes))} are not of one moment, so their files may disagree"
    return [f"warning: {problem}. An export with --stop avoids that"]


def key_of(document: Document) -> str:
    """Return the key that identifies an object within its namespace, such as `Deployment.apps/web`."""
    group = document["apiVersion"].rpartition("/")[0]
    return f"{document['kind']}{f'.{group}' if group else ''}/{document['metadata']['name']}"


def volume_file(claim: str) -> str:
    """Return the path of a claim's archive, relative to the export's folder."""
    return f"{VOLUMES}/{_short(claim)}.tar"


def _short(name: str) -> str:
    """Turn an object's name into one that is safe in a file name. A role's name, for one, may have any character."""
    if len(name) <= _MAX_NAME_LENGTH and not names.subdomain(name):
        return name
    plain = "".join(c if c.isascii() and c.isalnum() else "-" for c in name.lower()[:_MAX_NAME_LENGTH])
    return f"{plain}-{hashlib.sha256(name.encode()).hexdigest()[:8]}"


def write_index(folder: Path, index: Index) -> None:
    """Write export.json atomically."""
    atomic_file.write(folder / INDEX, msgspec.json.format(msgspec.json.encode(index)) + b"\n")


def read_index(folder: Path) -> Index:
    """Read and validate export.json. Raises UserError."""
    try:
        data = (folder / INDEX).read_bytes()
        if (version := msgspec.json.decode(data, type=_Version).format) != FORMAT:
            raise UserError(f"{folder} has the format {version}, and this kybern reads {FORMAT}", "upgrade kybern")
        index = msgspec.json.decode(data, type=Index)
    except FileNotFoundError:
        raise UserError(f"{folder} is not the export of a namespace: it has no {INDEX}") from None
    except (OSError, msgspec.DecodeError) as error:
        raise UserError(f"{folder / INDEX} cannot be read: {error}") from error
    if names.label(index.namespace) or any(map(names.subdomain, (*index.volumes, *index.skipped))):
        raise UserError(f"{folder / INDEX} cannot be read: a namespace or a claim has no valid name")
    if index.complete and None in (*index.volumes.values(), *(image.archive for image in index.images)):
        raise UserError(f"{folder / INDEX} cannot be read: it is marked complete, but lacks an archive")
    return index


def write_manifests(folder: Path, documents: Iterable[Document], count: int) -> None:
    """Write a file for each object, numbered in the order of creation. Any may hold a password, so the mode is 0600.

    The numbers are wide enough for `count` objects, so that the names sort in that order.
    """
    atomic_file.make_directories(folder / MANIFESTS, mode=0o700)
    width = max(3, len(str(count)))
    for number, document in enumerate(documents):
        name = f"{number:0{width}}-{_short(document['kind'].lower())}-{_short(document['metadata']['name'])}.yaml"
        atomic_file.write(folder / MANIFESTS / name, manifest_yaml.dump([document]).encode())


def read_manifests(folder: Path) -> list[tuple[Path, Document]]:
    """Read the manifests, and return each object with its file, in the order of the file names. Raises UserError."""
    objects = []
    for file in sorted((folder / MANIFESTS).glob("*.yaml")):
        try:
            for document in filter(None, manifest_yaml.load_all(file.read_bytes())):
                msgspec.convert(document, _Manifest)
                objects.append((file, document))
        except (OSError, ValueError, yaml.YAMLError) as error:
            raise UserError(f"{file} is not a manifest: {error}") from error
    if not objects:
        raise UserError(f"{folder / MANIFESTS} has no manifests")
    return objects


class _Metadata(msgspec.Struct):
    name: Annotated[str, msgspec.Meta(pattern=r"^(?!\.\.?\Z)[^/%]+\Z")]
    labels: dict[str, str] | None = None
    annotations: dict[str, str] | None = None


class _Manifest(msgspec.Struct, rename="camel"):
    api_version: Annotated[str, msgspec.Meta(pattern=r"^([a-z0-9][a-z0-9.-]*/)?[a-z0-9]+\Z")]
    kind: str
    metadata: _Metadata


def verify(folder: Path, archive: Archive, progress: Callable[[int, int], object]) -> None:
    """Raise UserError unless an archive has the size and the SHA-256 that the index records."""
    path, digest = folder / archive.file, hashlib.sha256()
    try:
        with path.open("rb") as file:
            while data := file.read(PIECE_BYTES):
                digest.update(data)
                progress(file.tell(), archive.size)
            size = file.tell()
    except OSError as error:
        raise UserError(f"{path} cannot be read: {error.strerror}") from error
    if size != archive.size:
        raise UserError(f"{path} is damaged: it has {size} bytes, and was written with {archive.size}")
    if digest.hexdigest() != archive.sha256:
        raise UserError(f"{path} is damaged: its SHA-256 is not the one in {INDEX}")
