"""This node's key for WireGuard: the public half is in the Node's annotation, the private one never leaves the host."""

from __future__ import annotations

import asyncio
import base64
import binascii
import errno
import logging
from dataclasses import dataclass
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from kybern import atomic_file
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.types import Node
from kybern.backoff import Backoff
from kybern.client.informer import Informer
from kybern.client.interface import Client
from kybern.key import Key
from kybern.sync_loop import SyncLoop

log = logging.getLogger(__name__)

ANNOTATION = "kybern.io/wireguard-public-key"
_LENGTH = 32


@dataclass(frozen=True)
class KeyPair:
    """Both halves as `wg` writes them."""

    private: str
    public: str

    def __repr__(self) -> str:
        return f"KeyPair(public={self.public!r})"


def load_or_generate(path: Path) -> KeyPair:
    """The key in the file; a new one when there is no file.

    Raises:
        OSError: when the file cannot be read or written, or has no key in it.
    """
    try:
        text = path.read_text(encoding="ascii").strip()
    except FileNotFoundError:
        text = base64.b64encode(X25519PrivateKey.generate().private_bytes_raw()).decode()
        atomic_file.write(path, f"{text}\n".encode())
    except UnicodeDecodeError:
        text = ""
    if not is_key(text):
        raise OSError(errno.EINVAL, f"{path} is not a WireGuard key; remove it to have a new one generated")
    private = X25519PrivateKey.from_private_bytes(base64.b64decode(text))
    return KeyPair(text, base64.b64encode(private.public_key().public_bytes_raw()).decode())


def is_key(text: str) -> bool:
    """Whether it is a key as `wg` writes them; what an annotation says goes into a configuration only then."""
    try:
        return len(text) == 44 and len(base64.b64decode(text, validate=True)) == _LENGTH
    except (binascii.Error, ValueError):
        return False


class KeyPublisher:
    """Keeps the annotation of this node's object. Run it in a task."""

    def __init__(self, path: Path, node: str, nodes: Informer[Node], client: Client) -> None:
        self._path = path
        self._node = node
        self._nodes = nodes
        self._client = client
        self._loop = SyncLoop()
        self._held = True
        nodes.on_change(lambda old, new: self._loop.changed())

    def set_held(self, *, held: bool) -> None:
        """Only the machine that holds the Node's claim publishes its key."""
        self._held = held
        self._loop.changed()

    async def run(self) -> None:
        """Publish the key whenever it is missing, until cancelled."""
        await self._nodes.synced()

        def on_error(error: Exception, wait: float) -> None:
            log.warning("this node's WireGuard key cannot be published: %s; trying again in %.1f s", error, wait)

        await self._loop.run(
            lambda _full: self._publish(),
            retry_on=(OSError, StatusError),
            on_error=on_error,
            backoff=Backoff(base=0.5, cap=30.0),
        )

    async def _publish(self) -> None:
        node = self._nodes.get(Key("", self._node))
        if node is None or not self._held:
            return
        public = (await asyncio.to_thread(load_or_generate, self._path)).public
        if node.metadata.annotations.get(ANNOTATION) != public:
            patch = {"metadata": {"annotations": {ANNOTATION: public}}}
            await self._client.patch(resources.NODES, self._node, patch)
            log.info("published this node's WireGuard key")
