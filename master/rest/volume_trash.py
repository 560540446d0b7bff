"""`/kybern/v1/volumetrash`: passes administrators' requests about the trash on to the nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from datetime import UTC

import msgspec

from kybern.api import errors, resources
from kybern.api.errors import StatusError
from kybern.api.records.backups import namespace_uids
from kybern.api.records.routes.volume_trash import Item, Listing, Piece, Room
from kybern.api.resources import Resource
from kybern.api.syntax import names
from kybern.api.types import Node, Object, decode
from kybern.client.interface import Client
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.rpc.agents import AgentDialer
from master.interface import Handlers, Target, User

# It exists only in RBAC rules. It has no namespace, because a namespace's name may have passed to another tenant.
TRASH = Resource("kybern.io", "v1", "VolumeTrash", "volumetrash", namespaced=False)
_MAX_PARALLEL_NODES = 32
_LIST_TIMEOUT = 45.0
_MAX_OFFSET_DIGITS = 18


class TrashHandler:
    """Answers those who have the verbs `list`, `get` and `delete` on `TRASH`."""

    def __init__(self, handlers: Handlers, client: Client, dialer: AgentDialer) -> None:
        self._handlers = handlers
        self._client = client
        self._dialer = dialer
        self._limit = asyncio.Semaphore(_MAX_PARALLEL_NODES)

    async def handle(self, user: User, method: str, query: Mapping[str, str]) -> bytes:
        """The JSON answer to a request.

        Raises:
            StatusError: when the request is forbidden or invalid, or the node cannot do it.
        """
        if method not in ("GET", "DELETE"):
            raise errors.method_not_allowed(method, TRASH.plural, "")
        verb = method.lower() if query or method == "DELETE" else "list"
        await self._handlers.permit(user, verb, Target(TRASH))
        if verb == "list":
            return msgspec.json.encode(await self._list())
        request = _step_of(method, query)
        response = await self._ask(decode(await self._client.get(resources.NODES, query["node"]), Node), request)
        if request.step == pb.VolumeRequest.READ_TRASH:
            return msgspec.json.encode(Piece(response.archive))
        return msgspec.json.encode(Room(response.used_bytes, response.spare_bytes) if verb == "get" else {})

    async def _ask(self, node: Node, request: pb.VolumeRequest) -> pb.VolumeResponse:
        from master.controllers.backups import agents  # noqa: PLC0415

        return await agents.over_grpc(self._dialer)(node, request)

    async def _list(self) -> Listing:
        nodes = [decode(item, Node) for item in (await self._client.list(resources.NODES)).items]
        listings = await asyncio.gather(*map(self._list_node, nodes))
        namespaces = (decode(item, Object) for item in (await self._client.list(resources.NAMESPACES)).items)
        lineages = {namespace.name: namespace_uids.lineage_of(namespace) for namespace in namespaces}

        def marked(item: Item) -> Item:
            uids = lineages.get(item.claim.partition("/")[0])
            return msgspec.structs.replace(item, earlier=not namespace_uids.belongs(item.namespace_uid, uids))

        return Listing(
            tuple(marked(item) for listing in listings for item in listing.items),
            tuple(warning for listing in listings for warning in listing.warnings),
            tuple(item for listing in listings for item in listing.undeleted),
        )

    async def _list_node(self, node: Node) -> Listing:
        try:
            async with self._limit, asyncio.timeout(_LIST_TIMEOUT):
                response = await self._ask(node, pb.VolumeRequest(step=pb.VolumeRequest.LIST_TRASH))
        except (StatusError, TimeoutError) as error:
            reason = str(error) or "its agent does not answer"
            return Listing(warnings=(f"the trash of node {node.name} is not listed: {reason}",))
        return Listing(
            tuple(_item_of(node.name, entry) for entry in response.trash),
            tuple(f"on node {node.name}: {warning}" for warning in response.warnings),
            tuple(_item_of(node.name, entry) for entry in response.undeleted),
        )


def _step_of(method: str, query: Mapping[str, str]) -> pb.VolumeRequest:
    reads = method == "GET" and "offset" in query
    offset = query.get("offset", "0")
    if (
        set(query) != ({"node", "entry", "reader", "offset"} if reads else {"node", "entry"})
        or any(names.subdomain(value) for value in query.values())
        or not (offset.isdecimal() and len(offset) <= _MAX_OFFSET_DIGITS)
    ):
        raise errors.bad_request(
            "the parameters are node and entry (names), and for reading also reader (a name) and offset (a number)"
        )
    steps = pb.VolumeRequest
    step = steps.PURGE_TRASH if method == "DELETE" else steps.READ_TRASH if reads else steps.MEASURE_TRASH
    return pb.VolumeRequest(step=step, entry=query["entry"], reader=query.get("reader", ""), offset=int(offset))


def _item_of(node: str, entry: pb.TrashEntry) -> Item:
    return Item(
        name=entry.name,
        node=node,
        path=entry.path,
        reason=entry.reason,
        time=entry.time.ToDatetime(UTC) if entry.HasField("time") else None,
        claim=entry.claim,
        storage=entry.storage,
        storage_class=entry.storage_class,
        access_modes=tuple(entry.access_modes),
        secondary=entry.secondary,
        namespace_uid=entry.namespace_uid,
    )
