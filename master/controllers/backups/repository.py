"""A namespace's restic repository, which masters reach through nodes. Reads Secrets, and creates the password's."""

from __future__ import annotations

import base64
import contextlib
import secrets
from collections.abc import Awaitable, Callable, Iterable
from datetime import UTC
from typing import Any

import grpc
import grpc.aio

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.volume_backups import PASSWORD_SECRET, Backup
from kybern.api.types import Node, Secret, decode
from kybern.client.interface import Client
from kybern.config.models import VolumeBackup
from kybern.config.volume_backup import is_bucket
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.pb.v1 import node_agent_pb2_grpc
from kybern.rpc.agents import AgentAddress, AgentDialer
from kybern.rpc.connections import PATIENT_OPTIONS
from kybern.rpc.errors import from_rpc

Step = pb.VolumeRequest
# Has a node do a step. Raises StatusError.
AskNode = Callable[[Node, pb.VolumeRequest], Awaitable[pb.VolumeResponse]]

SYSTEM = "kube-system"
_CREDENTIALS = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
_DEFAULT_PORT = 10250
_SHORT_TIMEOUT, _DATA_TIMEOUT = 60.0, 24 * 3600.0
_SHORT_STEPS = (Step.LIST, Step.INIT, Step.FIND, Step.INSPECT)
_MAX_NODES_TRIED = 3
# A busy node must not lose an hour's work to one late ping.
_OPTIONS = [*PATIENT_OPTIONS, ("grpc.max_receive_message_length", 64 << 20)]
_CONNECT_TIMEOUT = 10.0


class BackupError(Exception):
    """A backup, restore or move cannot be done; the message is for the user."""


class NoRepositoryError(BackupError):
    """A node sees no repository at the destination."""


def over_grpc(dialer: AgentDialer) -> AskNode:
    """Calls to node agents. Each has a connection of its own, which ends with it."""

    async def ask(node: Node, request: pb.VolumeRequest) -> pb.VolumeResponse:
        host = f"[{node.internal_ip}]" if ":" in node.internal_ip else node.internal_ip
        address = f"{host}:{node.status.daemon_endpoints.kubelet_endpoint.port or _DEFAULT_PORT}"
        timeout = _SHORT_TIMEOUT if request.step in _SHORT_STEPS else _DATA_TIMEOUT
        try:
            connection = await dialer.connect(AgentAddress(node.name, address), _OPTIONS, patience=_CONNECT_TIMEOUT)
        except StatusError as error:
            raise StatusError(502, Reason.INTERNAL, f"its agent does not answer: {error.message}") from error
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(connection.close)
            stub = node_agent_pb2_grpc.NodeAgentStub(connection.channel)
            try:
                response: pb.VolumeResponse = await stub.Volume(request, timeout=timeout)
            except grpc.aio.AioRpcError as error:
                texts = {
                    grpc.StatusCode.UNIMPLEMENTED: "its agent is too old for backups: upgrade it",
                    grpc.StatusCode.UNAVAILABLE: "its agent does not answer",
                    grpc.StatusCode.DEADLINE_EXCEEDED: f"its agent has not finished within {timeout:g} s",
                }
                if error.code() in texts:
                    raise StatusError(502, Reason.INTERNAL, texts[error.code()]) from error
                raise from_rpc(error) from error
        return response

    return ask


async def ask_node(ask: AskNode, node: Node, request: pb.VolumeRequest) -> pb.VolumeResponse:
    """Have a node do a step.

    Raises:
        BackupError: naming the node.
    """
    try:
        return await ask(node, request)
    except StatusError as error:
        location = request.repository.location
        if error.reason == Reason.NOT_FOUND:
            raise NoRepositoryError(f"node {node.name} finds no repository at {location}") from error
        if error.message == "wrong password":
            raise BackupError(
                f"the password in the Secret {SYSTEM}/{PASSWORD_SECRET} does not open {location}; "
                "put the password there with which the repository was created"
            ) from error
        raise BackupError(f"on node {node.name}: {error.message}") from error


async def _secret(client: Client, name: str) -> dict[str, bytes] | None:
    try:
        secret = decode(await client.get(resources.SECRETS, name, SYSTEM), Secret)
    except StatusError as error:
        if error.reason != Reason.NOT_FOUND:
            raise
        return None
    return {key: base64.b64decode(value) for key, value in secret.data.items()}


def _text(data: dict[str, bytes], secret: str, key: str) -> str:
    """Without the line break that a file ends with, as restic reads a password file."""
    value = data.get(key, b"").strip()
    with contextlib.suppress(UnicodeDecodeError):
        if value and b"\0" not in value:
            return value.decode()
    raise BackupError(f"the Secret {SYSTEM}/{secret} must have the key {key}, with text")


async def password(client: Client) -> str:
    """The password of all repositories; it is made up at the first call.

    Raises:
        BackupError: when its Secret has none.
        StatusError: when the API does not answer.
    """
    if (data := await _secret(client, PASSWORD_SECRET)) is None:
        fresh = base64.b64encode(secrets.token_urlsafe(32).encode()).decode()
        document = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": PASSWORD_SECRET}}
        try:
            await client.create(resources.SECRETS, document | {"data": {"password": fresh}}, SYSTEM)
        except StatusError as error:
            if error.reason != Reason.ALREADY_EXISTS:
                raise
        data = await _secret(client, PASSWORD_SECRET)
    return _text(data or {}, PASSWORD_SECRET, "password")


def backup_of(message: pb.VolumeBackup) -> Backup:
    """A snapshot with what its tags say. Pure."""
    tags = dict(tag.partition("=")[::2] for tag in message.tags)
    return Backup(
        message.id,
        message.claim,
        message.time.ToDatetime(tzinfo=UTC),
        size=int(tags["bytes"]) if tags.get("bytes", "").isdecimal() else 0,
        storage=tags.get("storage", ""),
        storage_class=tags.get("class", ""),
        access_modes=tuple(filter(None, tags.get("modes", "").split("+"))),
    )


class Repository:
    """The backups of one namespace. No request can name another's: the location comes from the namespace alone."""

    def __init__(self, ask: AskNode, access: pb.BackupRepository) -> None:
        self._ask = ask
        self._access = access
        self.location = access.location

    @classmethod
    async def open(cls, client: Client, ask: AskNode, settings: VolumeBackup, namespace: str) -> Repository:
        """Read the credentials.

        Raises:
            BackupError: when there is no destination, or credentials are missing.
            StatusError: when the API does not answer.
        """
        if not settings.destination:
            raise BackupError(
                "backups have no destination; set one with `kybern config set volume_backup.destination=...`"
            )
        location = f"{settings.destination.rstrip('/')}/{namespace}"
        access = pb.BackupRepository(location=location, password=await password(client))
        if is_bucket(location):
            name = settings.credentials_secret
            if (data := await _secret(client, name)) is None:
                literals = " ".join(f"--from-literal={key}=..." for key in _CREDENTIALS)
                raise BackupError(
                    f"the bucket's credentials are missing: kubectl -n {SYSTEM} create secret generic {name} {literals}"
                )
            keys = {*_CREDENTIALS, *(key for key in data if key.startswith("AWS_"))}
            access.environment.update({key: _text(data, name, key) for key in sorted(keys)})
            access.ca = data.get("ca.crt", b"")
        return cls(ask, access)

    async def ask(self, node: Node, step: pb.VolumeRequest.Step.ValueType, **fields: Any) -> pb.VolumeResponse:
        """Have a node do a step in this repository.

        Raises:
            BackupError: naming the node.
        """
        access = pb.BackupRepository(location=self.location) if step == Step.FIND else self._access
        return await ask_node(self._ask, node, pb.VolumeRequest(step=step, repository=access, **fields))

    async def backups(self, nodes: Iterable[Node]) -> list[Backup]:
        """All backups, oldest first, as the first of the nodes sees them that finds the repository.

        Raises:
            BackupError: when none can say; NoRepositoryError when all that were asked see no repository.
        """
        failures: list[BackupError] = []
        for node in [node for node in nodes if node.ready][:_MAX_NODES_TRIED]:
            try:
                response = await self.ask(node, Step.LIST)
            except BackupError as error:
                failures.append(error)
            else:
                return sorted(map(backup_of, response.backups), key=lambda backup: backup.time)
        failures.sort(key=lambda error: isinstance(error, NoRepositoryError))
        raise failures[0] if failures else BackupError("no node is ready to read the backups")
