"""Pushes, lists and removes images through the REST API.

The functions raise UserError for what is wrong on this machine, and StatusError when the API refuses.
"""

from __future__ import annotations

import asyncio
import bz2
import contextlib
import gzip
import itertools
import lzma
import shutil
import subprocess
import tempfile
import threading
import zlib
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import IO, Any

import msgspec

from kybern import formatting
from kybern.api import errors
from kybern.api.errors import StatusError
from kybern.client.rest import Api
from kybern.errors import UserError
from kybern.formats import packing
from kybern.images import manifests, references
from kybern.images.archive import Archive, ArchivedImage, Blobs
from kybern.images.manifests import Blob, BlobList, ImageList, ListedImage, PushRequest, PushResponse, Variant

Progress = Callable[[str], None]

# Seconds between attempts. Together they outlast the time in which a lost node is noticed.
_RETRY_DELAYS = (1.0, 2.0, 4.0, 8.0, 15.0)
# A master serves only 16 requests for images at a time, for all of its users.
_MAX_SMALL_UPLOADS = 3
_MAX_SMALL_BYTES = 256 << 10
# The last request may copy the whole image between nodes.
_COMMIT_TIMEOUT = 3600.0
_DECOMPRESSORS: Mapping[bytes, Callable[[IO[bytes]], Any]] = {
    b"\x1f\x8b": gzip.open,
    b"BZh": bz2.open,
    b"\xfd7zXZ": lzma.open,
}


@dataclass(frozen=True, slots=True)
class Pushed:
    """An image that the cluster has stored on `copies` nodes. `digest` changes only when the image does."""

    name: str
    digest: str
    layers: int
    sent_layers: int
    sent_bytes: int
    copies: int
    warnings: list[str]


def _silent(_: str) -> None:
    pass


async def push_from_docker(api: Api, image: str, *, name: str = "", progress: Progress = _silent) -> Pushed:
    """Push an image of the Docker that the `docker` command talks to, as `name` or under its own."""
    name = _tagged(name or image)
    progress(f"reading {image} from Docker")
    async with saved_from_docker(image) as saved:
        return await saved.push(api, name, progress)


@dataclass(frozen=True, slots=True)
class Saved:
    """An image that Docker has written to a file or a folder."""

    archive: Blobs
    variants: list[Variant]

    async def push(self, api: Api, name: str, progress: Progress = _silent) -> Pushed:
        """Push it under a name with a tag."""
        return await _Push(api, self.archive, _tagged(name), self.variants, progress).run()


async def give_name(api: Api, variants: list[Variant], name: str) -> PushResponse:
    """Give an image a further name. That has not happened if the answer says that blobs are `missing`."""
    body = msgspec.json.encode(PushRequest(variants))
    answer = await api.ask("PUT", manifests.IMAGES_PATH, {"name": _tagged(name)}, body, seconds=_COMMIT_TIMEOUT)
    return msgspec.json.decode(answer, type=PushResponse)


@contextlib.asynccontextmanager
async def saved_from_docker(image: str) -> AsyncIterator[Saved]:
    """Read an image of the Docker that the `docker` command talks to."""
    # The file has no name, so nothing stays behind however this process ends.
    with tempfile.TemporaryFile() as file:
        await _docker_save(image, file)
        archive = await asyncio.to_thread(Archive, file, f"the output of `docker save {image}`")
        images = await asyncio.to_thread(archive.images)
        yield Saved(archive, images[0].variants)


async def push_archive(
    api: Api, file: IO[bytes], title: str, *, image: str = "", name: str = "", progress: Progress = _silent
) -> AsyncIterator[Pushed]:
    """Push all images of an archive, or the one named `image`, as `name` or under their own names."""
    name = _tagged(name) if name else ""
    progress(f"reading {title}")
    with contextlib.ExitStack() as stack:
        archive = await asyncio.to_thread(lambda: Archive(_seekable_tar(file, title, stack), title))
        for target, variants in _choose(await asyncio.to_thread(archive.images), title, image, name).items():
            yield await _Push(api, archive, target, variants, progress).run()


async def list_images(api: Api) -> list[ListedImage]:
    """The pushed images, by name."""
    return msgspec.json.decode(await api.ask("GET", manifests.IMAGES_PATH, {}), type=ImageList).items


async def remove_image(api: Api, name: str) -> list[str]:
    """Remove a pushed image, and return the warnings. Containers that run it go on."""
    try:
        stored = references.parse_stored(name).familiar
    except ValueError as error:
        raise UserError(str(error)) from error
    answer = await api.ask("DELETE", manifests.IMAGES_PATH, {"name": stored})
    return msgspec.json.decode(answer, type=manifests.RemoveResponse).warnings


def _tagged(name: str) -> str:
    try:
        return references.parse_tagged(name).familiar
    except ValueError as error:
        raise UserError(str(error)) from error


def _choose(images: list[ArchivedImage], title: str, image: str, name: str) -> dict[str, list[Variant]]:
    """What to push, by name. `image` also names the only image of an archive that gives it no name."""
    known = ", ".join(own for found in images for own in found.names) or "only images without a name"
    if image and (len(images) > 1 or images[0].names):
        images = [found for found in images if _tagged(image) in _familiar(found.names)][:1]
        if not images:
            raise UserError(f"{title} has no image {image}", f"it has {known}")
    if name or image:
        if any(found.variants != images[0].variants for found in images):
            raise UserError(f"{title} has several images, which cannot share a name", f"choose one of {known}")
        return {name or _tagged(image): images[0].variants}
    if not all(found.names for found in images):
        raise UserError(f"an image in {title} has no name", "give it one with --as NAME:TAG")
    return {_tagged(own): found.variants for found in images for own in found.names}


def _familiar(names: list[str]) -> Iterator[str]:
    for name in names:
        with contextlib.suppress(ValueError):
            yield references.parse(name).familiar


def _seekable_tar(file: IO[bytes], title: str, stack: contextlib.ExitStack) -> IO[bytes]:
    """The archive itself, or a temporary copy of one that is piped or compressed."""

    def copy(source: IO[bytes]) -> IO[bytes]:
        target = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115
        shutil.copyfileobj(source, target, manifests.CHUNK_BYTES)
        target.seek(0)
        return target

    file = file if file.seekable() else copy(file)
    head = file.read(8)
    file.seek(0)
    for magic, decompressing in _DECOMPRESSORS.items():
        if head.startswith(magic):
            try:
                return copy(stack.enter_context(decompressing(file)))
            except (EOFError, OSError, zlib.error, lzma.LZMAError) as error:
                raise UserError(f"{title} cannot be decompressed: {error}") from error
    return file


async def _docker_save(image: str, file: IO[bytes]) -> None:
    try:
        # Without a tag, Docker would save every tag of the repository.
        reference = references.parse(image)
        is_bare = not references.is_id(image) and not reference.digest and not image.endswith(f":{reference.tag}")
    except ValueError as error:
        raise UserError(str(error)) from error
    command = ("docker", "image", "save", f"{image}:latest" if is_bare else image)
    try:
        process = await asyncio.create_subprocess_exec(*command, stdout=file, stderr=subprocess.PIPE)
    except FileNotFoundError:
        raise UserError("the program docker is not installed", "push an archive with --archive FILE") from None
    try:
        _, complaint = await process.communicate()
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    if process.returncode:
        text = complaint.decode(errors="replace").strip()[-500:]
        hint = "TMPDIR names the folder for a temporary copy" if "no space" in text else ""
        raise UserError(f"Docker cannot save {image}: {text}", hint)
    file.seek(0)


class _Push:
    """One image on its way. Every step can be repeated, so a failure resumes with the blobs that are missing."""

    def __init__(self, api: Api, archive: Blobs, name: str, variants: list[Variant], progress: Progress) -> None:
        try:
            manifests.check_variants(variants)
        except ValueError as error:
            raise UserError(f"{name} cannot be pushed: {error}") from error
        self._api = api
        self._archive = archive
        self._name = name
        self._variants = variants
        self._progress = progress
        self._blobs = manifests.blobs_of(variants)
        self._sent: list[Blob] = []
        # The blobs of an archive share one file, so the threads of uploads read in turn.
        self._reading = threading.Lock()

    async def run(self) -> Pushed:
        delays = iter(_RETRY_DELAYS)
        while True:
            try:
                response = await self._attempt()
                break
            except StatusError as error:
                if error.code not in (429, 502, 503, 504) or (delay := next(delays, None)) is None:
                    raise
                self._progress(f"{error.message}; trying again")
            await asyncio.sleep(delay)
        layers = {layer.digest for variant in self._variants for layer in variant.parsed().layers}
        sent_layers = len(layers & {blob.digest for blob in self._sent})
        sent_bytes = sum(blob.size for blob in self._sent)
        return Pushed(
            self._name, response.digest, len(layers), sent_layers, sent_bytes, response.copies, response.warnings
        )

    async def _attempt(self) -> PushResponse:
        missing = await self._missing()
        touching = asyncio.create_task(self._keep_touching())
        try:
            await self._upload_all(missing)
            self._progress(f"{self._name}: storing")
            response = await give_name(self._api, self._variants, self._name)
        finally:
            touching.cancel()
            await asyncio.gather(touching, return_exceptions=True)
        if response.missing:
            raise errors.unavailable(f"the nodes have lost {response.missing[0].digest} during the push")
        return response

    async def _upload_all(self, blobs: Sequence[Blob]) -> None:
        """Upload blobs. Small ones go a few at a time, because each takes a round trip however small it is.

        Large ones go alone. They fill the link anyway, and a node counts the room for those in flight generously.
        """
        numbers = itertools.count(1)

        async def work(queue: deque[Blob]) -> None:
            while queue:
                blob = queue.popleft()
                try:
                    await self._upload(blob, f"{self._name}: sending part {next(numbers)} of {len(blobs)}")
                except BaseException:
                    queue.clear()
                    raise
                self._sent.append(blob)

        await work(deque(blob for blob in blobs if blob.size > _MAX_SMALL_BYTES))
        small = deque(blob for blob in blobs if blob.size <= _MAX_SMALL_BYTES)
        for outcome in await asyncio.gather(*(work(small) for _ in range(_MAX_SMALL_UPLOADS)), return_exceptions=True):
            if isinstance(outcome, BaseException):
                raise outcome

    async def _upload(self, blob: Blob, title: str) -> None:
        query = {"name": self._name, "digest": blob.digest, "size": str(blob.size)}
        blocks = (await packing.blocks_of(chunk) async for chunk in self._read(blob, title))
        await self._api.upload(manifests.BLOB_PATH, {**query, packing.PARAMETER: "true"}, blocks)

    async def _missing(self) -> list[Blob]:
        body = msgspec.json.encode(BlobList(self._blobs))
        answer = await self._api.ask("POST", manifests.MISSING_PATH, {"name": self._name}, body)
        missing = set(msgspec.json.decode(answer, type=BlobList).blobs)
        return [blob for blob in self._blobs if blob in missing]

    async def _keep_touching(self) -> None:
        """Asking for blobs keeps them from being collected."""
        while True:
            await asyncio.sleep(manifests.TOUCH_INTERVAL)
            with contextlib.suppress(StatusError):
                await self._missing()

    async def _read(self, blob: Blob, title: str) -> AsyncIterator[bytes]:
        file = self._archive.open_blob(blob.digest)

        def read() -> bytes:
            with self._reading:
                return file.read(manifests.CHUNK_BYTES)

        while chunk := await asyncio.to_thread(read):
            self._progress(f"{title} ({100 * file.tell() // blob.size} % of {formatting.size(blob.size)})")
            yield chunk
