"""`/kybern/v1/volumeimports`: passes the pieces of an archive on to the node that unpacks it for a claim's import."""

from __future__ import annotations

from collections.abc import Mapping

from kybern.api import errors, resources
from kybern.api.helpers.backups import volume_transfers
from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.syntax import names
from kybern.api.types import Node, decode
from kybern.client.interface import Client
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.rpc.agents import AgentDialer
from master.interface import Handlers, Target, User

_PARAMETERS = ("namespace", "claim", "request", "offset", "last")


class ImportHandler:
    """Answers those who may patch the claim. The directory comes from the volume, which they cannot write."""

    def __init__(self, handlers: Handlers, client: Client, dialer: AgentDialer) -> None:
        self._handlers = handlers
        self._client = client
        self._dialer = dialer

    async def receive(self, user: User, query: Mapping[str, str], data: bytes) -> None:
        """Return once the node has taken a piece.

        Raises:
            StatusError: 400 when no import waits for it; 502 or 503 when it should be sent again.
        """
        from master.controllers.backups import agents  # noqa: PLC0415
        from master.controllers.storage.persistent_volumes import volume_name  # noqa: PLC0415

        namespace, name, request_id, offset, last = (query.get(key, "") for key in _PARAMETERS)
        valid = offset.isascii() and offset.isdecimal() and len(offset) < 19 and last in ("true", "false")
        if set(query) != set(_PARAMETERS) or names.label(namespace) or names.subdomain(name) or not valid:
            raise errors.bad_request(
                "the parameters are namespace and claim (names), request, offset (a number) and last (true or false)"
            )
        await self._handlers.permit(user, "patch", Target(PERSISTENT_VOLUME_CLAIMS, namespace, name))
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
        step = pb.VolumeRequest(
            step=pb.VolumeRequest.RECEIVE,
            directory=pb.VolumeDirectory(path=transfer.target.path, identity=transfer.target.identity),
            piece=pb.ArchivePiece(offset=int(offset), data=data, last=last == "true"),
        )
        await agents.over_grpc(self._dialer)(node, step)
