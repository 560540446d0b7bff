"""A registry or a mirror as a source for the relay."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Mapping
from contextlib import aclosing, asynccontextmanager, contextmanager

from kybern.images import registry
from kybern.images.references import Reference
from node.images.failures import PullError


@asynccontextmanager
async def connect(
    url: str, ca: str, login: Mapping[str, str] | None, image: Reference
) -> AsyncIterator[RegistrySource]:
    """An image at `url`, whose certificate is signed by `ca` or by one of the host's CAs."""
    async with registry.connect(url, ca, login, image) as repository:
        yield RegistrySource(repository)


class RegistrySource:
    """Implements `contents.Source`."""

    def __init__(self, repository: registry.Repository) -> None:
        self._repository = repository

    async def manifest(self, digest: str) -> tuple[str, bytes]:
        """See `Repository.manifest`."""
        with _as_pull_errors():
            return await self._repository.manifest(digest)

    async def blob(self, digest: str) -> AsyncGenerator[bytes, None]:
        """The runtime checks it."""
        with _as_pull_errors():
            async with aclosing(self._repository.blob(digest)) as chunks:
                async for chunk in chunks:
                    yield chunk


@contextmanager
def _as_pull_errors() -> Iterator[None]:
    try:
        yield
    except registry.RegistryError as error:
        raise PullError(str(error), error.fault) from error
