"""A pushed image as a source for the relay: blobs from this node's disk, or from the nodes that keep them."""

from __future__ import annotations

import platform
from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import aclosing

import msgspec

from kybern.api.errors import StatusError
from kybern.formats.image_archive import ARCHITECTURES
from kybern.images.manifests import Blob, PushedImage, Variant
from kybern.rpc.agents import AgentAddress
from node.images.failures import pull_error
from node.images.service import BlobService
from node.runtime.interface import Image


class PushedSource:
    """Implements `contents.Source`."""

    def __init__(self, document: bytes, agents: Sequence[AgentAddress], blobs: BlobService) -> None:
        """`document` and `agents` are those of a master's `Resolve`.

        Raises:
            ContainerRuntimeError: when the image is for other machines.
        """
        self._image = msgspec.json.decode(document, type=PushedImage)
        self._variant = variant_for(self._image.variants, platform.machine())
        self._manifest = self._variant.parsed()
        self._agents = list(agents)
        self._blobs = blobs
        self.digest = self._variant.digest

    def is_same(self, image: Image) -> bool:
        """Whether an image of the runtime is this one. Docker with containerd's image store goes by the manifest."""
        # CRI-O's ids lack the algorithm.
        return f"sha256:{image.id.removeprefix('sha256:')}" in (self._manifest.config.digest, self.digest)

    async def manifest(self, digest: str) -> tuple[str, bytes]:
        """The only one."""
        return self._manifest.media_type, self._variant.manifest.encode()

    async def blob(self, digest: str) -> AsyncGenerator[bytes, None]:
        """From the first node that has it."""
        blob = next((blob for blob in self._manifest.blobs if blob.digest == digest), None)
        if blob is None:
            raise pull_error(f"the pushed image {self._image.name} has no layer {digest}", "PushedUnavailable")
        failures = []
        for agent, chunks in self._copies(blob):
            started = False
            try:
                async with aclosing(chunks):
                    async for chunk in chunks:
                        started = True
                        yield chunk
                return
            except StatusError as error:
                if started:
                    text = f"the transfer of the pushed image broke off: {error.message}"
                    raise pull_error(text, "PushedUnavailable") from error
                if error.code not in (404, 405):
                    failures.append(error.message)
                    # The next layer need not wait for it again.
                    self._agents.sort(key=agent.__eq__)
        why = f" ({'; '.join(failures[:3])})" if failures else ""
        raise pull_error(
            f"no node that answers has the layer {digest[:19]} of the pushed image{why}", "PushedUnavailable"
        )

    def _copies(self, blob: Blob) -> Iterator[tuple[AgentAddress, AsyncGenerator[bytes, None]]]:
        yield AgentAddress("", ""), self._blobs.store.read(blob)
        for agent in tuple(self._agents):
            yield agent, self._blobs.peers.get(agent, blob)


def variant_for(variants: Sequence[Variant], machine: str) -> Variant:
    """The variant for a machine as `uname -m` names it. An only one is tried anywhere: the node may emulate it.

    Raises:
        ContainerRuntimeError: when none of several fits.
    """
    wanted = ["linux", ARCHITECTURES.get(machine, machine)]
    # The shortest name is the baseline: linux/amd64 runs where linux/amd64/v3 may not.
    fitting = sorted((v for v in variants if v.platform.split("/")[:2] == wanted), key=lambda v: v.platform)
    if not fitting and len(variants) > 1:
        built = ", ".join(variant.platform for variant in variants)
        raise pull_error(
            f"the pushed image is for {built}, and this node is {'/'.join(wanted)}", "PushedPlatformMissing"
        )
    return (fitting or variants)[0]
