"""Which images on this node were pulled with credentials, and with which. Reads and writes one file in `data_dir`.

An image without a record was preloaded or pulled anonymously, and every pod may use it.
"""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import secrets
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path

import msgspec

from node.agent.images.pull_secrets import Login
from node.agent.state.failures import ActionError
from node.images.names import is_relayed, relayed_name
from node.kept_files import KeptFiles
from node.runtime.interface import ContainerRuntimeError, Image
from node.runtime.references import parse
from node.volumes.interface import Blocking

# For each image and repository; the oldest credentials are forgotten, and verified again when they return.
_MAX_CREDENTIALS = 100


class PullIntent(msgspec.Struct, frozen=True):
    """A pull with credentials that has begun. If the agent dies, the image may arrive without a record."""

    name: str
    # The id of the image that had this name before, if that was open to all.
    preloaded: str = ""


class _State(msgspec.Struct):
    salt: str
    # By image id and repository, the fingerprints of the credentials that the registry has accepted.
    images: dict[str, dict[str, list[str]]] = {}
    intents: list[PullIntent] = []


def name_of(reference: str) -> str:
    """The full name that a pull gives an image; a digest wins over a tag."""
    parsed = parse(reference)
    return f"{parsed.repository}@{parsed.digest}" if parsed.digest else str(parsed)


class PullRecords:
    """Call `load` before anything else. Methods that write raise ActionError when the disk refuses."""

    def __init__(self, path: Path, blocking: Blocking) -> None:
        self._path = path
        self._blocking = blocking
        self._state = _State(secrets.token_hex(16))
        self._loaded = False
        self._file = KeptFiles()
        self._file_lock = asyncio.Lock()

    async def load(self) -> None:
        """Read the file, once.

        Raises:
            ActionError: when it cannot be read. Without it, every private image would be open to all.
        """
        if self._loaded:
            return
        async with self._file_lock:
            try:
                if not self._loaded:
                    data = await self._blocking(self._path.read_bytes)
                    self._state = msgspec.json.decode(data, type=_State)
                    self._file.adopt(self._path, data)
            except FileNotFoundError:
                pass
            except (OSError, msgspec.MsgspecError) as error:
                text = f"cannot read {self._path}: {error}; deleting it opens the node's private images to all pods"
                raise ActionError("ImageInspectError", text) from error
            self._loaded = True

    async def restore(self) -> None:
        """Write the file again if something else has changed it. The next agent would otherwise start no pod."""
        async with self._file_lock:
            # A disk that takes no writes has a finding of its own.
            with suppress(OSError):
                if not self._file.is_intact():
                    await self._blocking(self._file.restore)

    def accepted(self, image: Image, repository: str) -> set[str] | None:
        """The fingerprints of the credentials that open an image under a repository's name; None if it needs none.

        One image may be private in one repository and preloaded under another name. Runtimes also find it by its id
        or a prefix of that; then every record of it counts.
        """
        records = dict(self._state.images.get(image.id, {}))
        names = _names(image)
        for intent in self._state.intents:
            # What the agent fetches for the runtime has a temporary name first, and may never get its own.
            arrived = not names.isdisjoint((intent.name, relayed_name(parse(intent.name))))
            if (arrived or any(map(is_relayed, names))) and intent.preloaded != image.id:
                records.setdefault(parse(intent.name).repository, [])
        if repository in records or any(parse(name).repository == repository for name in names):
            records = {repository: records[repository]} if repository in records else {}
        fingerprints = {fingerprint for listed in records.values() for fingerprint in listed}
        return fingerprints if records and self.fingerprint(None) not in fingerprints else None

    def fingerprint(self, login: Login | None) -> str:
        """What is kept of credentials; None stands for an anonymous pull."""
        if login is None:
            return "anonymous"
        secret = msgspec.json.encode(login, order="sorted")
        return hmac.new(self._state.salt.encode(), secret, hashlib.sha256).hexdigest()

    async def begin(self, intent: PullIntent) -> None:
        """Note a pull with credentials before it starts."""
        self._state.intents.append(intent)
        try:
            await self._save()
        except ActionError:
            self._state.intents.remove(intent)
            raise

    async def abandon(self, intent: PullIntent) -> None:
        """The pull has brought no new image."""
        with suppress(ValueError):
            self._state.intents.remove(intent)
        await self._save()

    async def record(self, image: Image, name: str, login: Login | None) -> None:
        """The registry has given an image to these credentials."""
        listed = self._state.images.setdefault(image.id, {}).setdefault(parse(name).repository, [])
        if (fingerprint := self.fingerprint(login)) not in listed:
            listed[:] = [*listed, fingerprint][-_MAX_CREDENTIALS:]
        self._state.intents = [intent for intent in self._state.intents if intent.name != name]
        await self._save()

    @property
    def image_ids(self) -> set[str]:
        """The images that have a record."""
        return set(self._state.images)

    async def forget(self, image_ids: Collection[str]) -> None:
        """These images have left the node."""
        if image_ids:
            self._state.images = {key: value for key, value in self._state.images.items() if key not in image_ids}
            await self._save()

    async def _save(self) -> None:
        async with self._file_lock:
            data = msgspec.json.encode(self._state)
            try:
                await self._blocking(lambda: self._file.write(self._path, data))
            except OSError as error:
                raise ActionError("ErrImagePull", f"cannot write {self._path}: {error}") from error


def _names(image: Image) -> set[str]:
    return set(_valid_names((*image.tags, *image.digests)))


def _valid_names(references: Iterable[str]) -> Iterable[str]:
    for reference in references:
        # An engine's store may hold names from before today's rules.
        with suppress(ContainerRuntimeError):
            yield name_of(reference)
