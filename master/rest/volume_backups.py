"""`/kybern/v1/volumebackups`: the backups of a namespace's claims, as its repository lists them."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from weakref import WeakValueDictionary

import msgspec

from kybern.api import errors, names, resources
from kybern.api.helpers import volume_backups
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.types import Node, Object, decode
from kybern.client.interface import Client
from kybern.config.live import LiveSettings
from kybern.rpc.agents import AgentDialer
from master.interface import Handlers, Target, User

# Each is a restic process on a node.
_MAX_PARALLEL_LISTS = 4


class BackupListHandler:
    """Answers those who may list a namespace's claims. `client` reads the credentials, which they may not."""

    def __init__(self, handlers: Handlers, client: Client, settings: LiveSettings, dialer: AgentDialer) -> None:
        self._handlers = handlers
        self._client = client
        self._settings = settings
        self._dialer = dialer
        self._limit = asyncio.Semaphore(_MAX_PARALLEL_LISTS)
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def list(self, user: User, query: Mapping[str, str]) -> bytes:
        """A JSON array of `Backup`, oldest first.

        Raises:
            StatusError: 400 with the reason when the backups cannot be read.
        """
        from master.controllers.backups import repository  # noqa: PLC0415

        namespace = query.get("namespace", "")
        if set(query) != {"namespace"} or names.label(namespace):
            raise errors.bad_request("the only parameter is `namespace`, and it must be the name of one")
        await self._handlers.permit(user, "list", Target(PERSISTENT_VOLUME_CLAIMS, namespace))
        settings, ask = self._settings.current.volume_backup, repository.over_grpc(self._dialer)
        async with self._turns.setdefault(namespace, asyncio.Lock()), self._limit:
            nodes = [decode(item, Node) for item in (await self._client.list(resources.NODES)).items]
            try:
                opened = await repository.Repository.open(self._client, ask, settings, namespace)
                return msgspec.json.encode(await opened.backups(nodes))
            except repository.NoRepositoryError as error:
                if await self._had_backups(namespace, settings.destination):
                    raise errors.bad_request(f"{error}, which had backups; is it mounted there?") from error
                return b"[]"
            except repository.BackupError as error:
                raise errors.bad_request(str(error)) from error

    async def _had_backups(self, namespace: str, destination: str) -> bool:
        claims = (decode(item, Object) for item in (await self._client.list(PERSISTENT_VOLUME_CLAIMS, namespace)).items)
        outcomes = (volume_backups.last_backup(claim.metadata.annotations) for claim in claims)
        return any(last is not None and last.destination == destination for last in outcomes)
