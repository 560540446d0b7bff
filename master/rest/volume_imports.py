"""`/kybern/v1/volumeimports`: passes the pieces of an archive on to the node that unpacks it for a claim's import."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass

import msgspec

from kybern.api import errors, resources
from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.records.backups import volume_transfers
from kybern.api.syntax import names
from kybern.api.types import Node, decode
from kybern.client.interface import Client
from kybern.formats import packing
from kybern.formats.tar import MAX_PIECES_IN_FLIGHT, PIECE_BYTES, reuse_buffers
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.rpc.agents import AgentDialer
from kybern.rpc.connections import Connection
from kybern.tasks import spawn
from master.interface import Handlers, Target, User
from master.rest.volume_trash import TRASH

_PARAMETERS = ("namespace", "claim", "request", "offset")
_UNDELETE_PARAMETERS = ("namespace", "claim", "request", "entry")
_IDLE_TIMEOUT = 2.0

# The namespace, the claim and the id of its request.
_ImportKey = tuple[str, str, str]


@dataclass(slots=True, eq=False)
class _Route:
    """The way to the node of one import. The node refuses pieces once that import has ended."""

    connection: Connection
    directory: pb.VolumeDirectory
    limit: int | None
    expiry: asyncio.TimerHandle | None = None


class ImportHandler:
    """Answers those who may patch the claim. The directory comes from the volume, which they cannot write."""

    def __init__(self, handlers: Handlers, client: Client, dialer: AgentDialer) -> None:
        self._handlers = handlers
        self._client = client
        self._dialer = dialer
        # A handshake and three reads for each piece would take longer than sending it.
        self._idle: dict[_ImportKey, list[_Route]] = {}

    async def receive(self, user: User, query: Mapping[str, str], data: bytes) -> bytes:
        """Return the JSON of a `Receipt` once the node has taken a piece.

        Raises:
            StatusError: 400 when no import waits for it; 502 or 503 when it should be sent again.
        """
        from master.controllers.backups import agents  # noqa: PLC0415

        if "entry" in query:
            await self._undelete(user, query)
            return b"{}"
        namespace, name, request_id, offset = (query.get(key, "") for key in _PARAMETERS)
        further, checksum = "checksum" if "checksum" in query else "last", query.get("checksum", "")
        is_checksum = len(checksum) == 64 and not checksum.strip("0123456789abcdef") and not data
        is_number = offset.isascii() and offset.isdecimal() and len(offset) < 19
        valid = is_number and (is_checksum or query.get("last") in ("true", "false"))
        packed = [packing.PARAMETER] if query.get(packing.PARAMETER) == "true" else []
        if (
            set(query) != {*_PARAMETERS, further, *packed}
            or names.label(namespace)
            or names.subdomain(name)
            or not valid
        ):
            raise errors.bad_request(
                "the parameters are namespace and claim (names), request, offset (a number) and last (true or false); "
                "without a body, checksum (64 hexadecimal digits) may take the place of last"
            )
        await self._handlers.permit(user, "patch", Target(PERSISTENT_VOLUME_CLAIMS, namespace, name))
        if packed:
            try:
                data = await asyncio.to_thread(packing.unpack, data, PIECE_BYTES)
            except packing.PackingError as error:
                raise errors.bad_request(f"the body: {error}") from error
        key = (namespace, name, request_id)
        route = self._take(key, self._idle[key][-1]) if key in self._idle else await self._open(*key)
        if route.expiry is not None:
            route.expiry.cancel()
        step = pb.VolumeRequest(step=pb.VolumeRequest.RECEIVE, directory=route.directory)
        step.piece.offset, step.piece.last = int(offset), query.get("last") == "true"
        step.piece.checksum = bytes.fromhex(checksum)
        try:
            if route.limit is not None and step.piece.offset + len(data) > route.limit:
                why = volume_transfers.OVER_QUOTA
                raise errors.forbidden(PERSISTENT_VOLUME_CLAIMS.plural, "", name, why)  # noqa: TRY301
            answer = await agents.ask_over(route.connection, step, data)
        except BaseException:
            await route.connection.close()
            raise
        if step.piece.last or len(self._idle.get(key, ())) >= MAX_PIECES_IN_FLIGHT:
            await route.connection.close()
        else:
            self._idle.setdefault(key, []).append(route)
            route.expiry = asyncio.get_running_loop().call_later(_IDLE_TIMEOUT, self._expire, key, route)
        continues = answer.continues if answer.HasField("continues") else None
        return msgspec.json.encode(volume_transfers.Receipt(answer.kept_bytes, answer.checksum_key, continues))

    async def _undelete(self, user: User, query: Mapping[str, str]) -> None:
        """Have the node rename an entry of its trash, which takes the rights to read the trash and to purge it."""
        from master.controllers.backups import agents  # noqa: PLC0415

        namespace, name, request_id, entry = (query.get(key, "") for key in _UNDELETE_PARAMETERS)
        valid = not (names.label(namespace) or names.subdomain(name) or names.subdomain(entry))
        if set(query) != set(_UNDELETE_PARAMETERS) or not valid:
            raise errors.bad_request(
                "the parameters of an undelete are namespace, claim and entry (names), and request"
            )
        await self._handlers.permit(user, "patch", Target(PERSISTENT_VOLUME_CLAIMS, namespace, name))
        for verb in ("get", "delete"):
            await self._handlers.permit(user, verb, Target(TRASH))
        route = await self._open(namespace, name, request_id)
        step = pb.VolumeRequest(step=pb.VolumeRequest.UNDELETE, directory=route.directory, entry=entry)
        try:
            await agents.ask_over(route.connection, step)
        finally:
            await route.connection.close()

    def _take(self, key: _ImportKey, route: _Route) -> _Route:
        self._idle[key].remove(route)
        if not self._idle[key]:
            del self._idle[key]
        return route

    def _expire(self, key: _ImportKey, route: _Route) -> None:
        spawn(self._take(key, route).connection.close(), name="import-route")

    async def _open(self, namespace: str, name: str, request_id: str) -> _Route:
        from master.controllers.backups import agents  # noqa: PLC0415
        from master.controllers.storage.persistent_volumes import volume_name  # noqa: PLC0415

        claim = decode(await self._client.get(PERSISTENT_VOLUME_CLAIMS, name, namespace), StorageObject)
        request = volume_transfers.request_of(claim.metadata.annotations)
        refusal = errors.bad_request(f"claim {name} does not wait for this archive")
        if request is None or (request.id, request.action) != (request_id, "import"):
            raise refusal
        volume = decode(
            await self._client.get(PERSISTENT_VOLUMES, claim.spec.get("volumeName") or volume_name(claim)),
            StorageObject,
        )
        transfer, owner = volume_transfers.transfer_of(volume.metadata.annotations), volume.spec.get("claimRef") or {}
        if transfer is None or transfer.request != request_id or claim.uid not in (transfer.new_for, owner.get("uid")):
            raise refusal
        node = decode(await self._client.get(resources.NODES, transfer.target.node), Node)
        directory = pb.VolumeDirectory(path=transfer.target.path, identity=transfer.target.identity)
        reuse_buffers()
        return _Route(await agents.connect_to(self._dialer, node), directory, transfer.limit)
