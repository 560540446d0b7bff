"""Calls to a CRI socket, with deadlines and with errors translated to ContainerRuntimeError."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import TypeVar

import grpc
import grpc.aio

from kybern.pb.cri import (
    containerd_containers_pb2_grpc,
    containerd_content_pb2_grpc,
    containerd_diff_pb2_grpc,
    containerd_events_pb2_grpc,
    containerd_images_pb2_grpc,
    containerd_leases_pb2_grpc,
    containerd_snapshots_pb2_grpc,
    containerd_tasks_pb2_grpc,
    runtime_pb2,
    runtime_pb2_grpc,
)
from kybern.rpc.credentials import DIRECT_OPTIONS, RECONNECT_OPTIONS
from node.runtime.interface import ContainerRuntimeError, DeadlineError

Q = TypeVar("Q")
A = TypeVar("A")

# Seconds. A runtime under load takes its time; one that hangs must be noticed all the same.
REQUEST_TIMEOUT = 20.0
# Lists of hundreds of containers, and what a command wrote (runtimes keep 16 MiB of it at most).
_MAX_RESPONSE_BYTES = 32 * 1024 * 1024
_PREFIX = "unix://"
_EXIT_RETRY_DELAYS = (0.05, 0.25, 1.0)


def unavailable_error(what: str) -> ContainerRuntimeError:
    """The failure of a runtime that does not answer."""
    return ContainerRuntimeError(f"the container runtime {what}", reason="RuntimeUnavailable", unavailable=True)


class CriClient:
    """One connection to one runtime; it comes back by itself when the runtime does.

    Raises:
        ContainerRuntimeError: from the constructor, when the endpoint is no `unix:///path`.
    """

    def __init__(self, endpoint: str) -> None:
        path = endpoint.removeprefix(_PREFIX)
        if not endpoint.startswith(_PREFIX) or not path.startswith("/"):
            raise ContainerRuntimeError(
                f"runtime.endpoint must be unix:///path of a CRI runtime's socket, not {endpoint!r}"
            )
        self.endpoint = endpoint
        self.socket = Path(path)
        options = [*RECONNECT_OPTIONS, ("grpc.max_receive_message_length", _MAX_RESPONSE_BYTES)]
        # A proxy that the environment names has nothing to do with a socket of this host.
        self._channel = grpc.aio.insecure_channel(f"unix:{path}", [*options, *DIRECT_OPTIONS])
        self.runtime = runtime_pb2_grpc.RuntimeServiceStub(self._channel)
        self.images = runtime_pb2_grpc.ImageServiceStub(self._channel)
        self.containerd = containerd_events_pb2_grpc.EventsStub(self._channel)
        self.tasks = containerd_tasks_pb2_grpc.TasksStub(self._channel)
        self.containers = containerd_containers_pb2_grpc.ContainersStub(self._channel)
        self.content = containerd_content_pb2_grpc.ContentStub(self._channel)
        self.diff = containerd_diff_pb2_grpc.DiffStub(self._channel)
        self.image_records = containerd_images_pb2_grpc.ImagesStub(self._channel)
        self.leases = containerd_leases_pb2_grpc.LeasesStub(self._channel)
        self.snapshots = containerd_snapshots_pb2_grpc.SnapshotsStub(self._channel)

    async def call(self, method: grpc.aio.UnaryUnaryMultiCallable[Q, A], request: Q, *, seconds: float | None) -> A:
        """The answer, within `seconds`.

        Raises:
            ContainerRuntimeError: with `gone` for what is not there, `unavailable` when nobody answers.
        """
        with self.translate_errors():
            return await method(request, timeout=seconds)

    async def pull(self, request: runtime_pb2.PullImageRequest) -> None:
        """As `call`, for a pull. A pull has no deadline, so a timeout is the registry's and not the runtime's."""
        with self.translate_errors():
            try:
                await self.images.PullImage(request)
            except grpc.aio.AioRpcError as error:
                if error.code() is not grpc.StatusCode.DEADLINE_EXCEEDED:
                    raise
                raise ContainerRuntimeError(error.details() or "timeout") from error

    async def end(self, method: grpc.aio.UnaryUnaryMultiCallable[Q, A], request: Q, *, seconds: float) -> A:
        """As `call`, for a stop or a removal, which the CRI allows to repeat.

        containerd fails these if the container exits by itself at that moment, until it has recorded the exit.
        That failure has no code of its own, so every refusal is tried again.
        """
        for pause in _EXIT_RETRY_DELAYS:
            try:
                return await self.call(method, request, seconds=seconds)
            except ContainerRuntimeError as failure:
                if failure.gone or failure.unavailable:
                    raise
            await asyncio.sleep(pause)
        return await self.call(method, request, seconds=seconds)

    async def follow(self, method: grpc.aio.UnaryStreamMultiCallable[Q, A], request: Q) -> AsyncIterator[A]:
        """The answers as they come.

        Raises:
            ContainerRuntimeError: as `call`.
        """
        with self.translate_errors():
            call = method(request)
            try:
                async for response in call:
                    yield response
            finally:
                call.cancel()

    @contextlib.contextmanager
    def translate_errors(self) -> Iterator[None]:
        """Turn gRPC's errors into ours."""
        try:
            yield
        except grpc.aio.AioRpcError as error:
            raise self._failure(error) from error
        except grpc.aio.UsageError as error:
            raise unavailable_error("is not in use any more") from error

    def _failure(self, error: grpc.aio.AioRpcError) -> ContainerRuntimeError:
        text = error.details() or error.code().name
        match error.code():
            case grpc.StatusCode.UNAVAILABLE:
                return unavailable_error(f"at {self.endpoint} does not answer: {self._why(text)}")
            case grpc.StatusCode.DEADLINE_EXCEEDED:
                text = f"the container runtime at {self.endpoint} has not answered in time: {text}"
                return DeadlineError(text, reason="RuntimeUnavailable", unavailable=True)
            case grpc.StatusCode.UNIMPLEMENTED:
                return UnimplementedError(text)
            case grpc.StatusCode.ALREADY_EXISTS:
                return ExistsError(text)
            case code:
                return ContainerRuntimeError(text, gone=code is grpc.StatusCode.NOT_FOUND)

    def _why(self, text: str) -> str:
        if not self.socket.exists():
            return "there is no such socket, so the runtime is probably not running"
        return text

    async def close(self) -> None:
        """Close the connection."""
        await self._channel.close()


class UnimplementedError(ContainerRuntimeError):
    """This version of the runtime does not have the call."""


class ExistsError(ContainerRuntimeError):
    """The runtime already has what the call would create."""


@contextlib.contextmanager
def ignore_not_found() -> Iterator[None]:
    """Suppress the failure for something that the runtime does not have."""
    try:
        yield
    except ContainerRuntimeError as failure:
        if not failure.gone:
            raise


@contextlib.contextmanager
def with_reason(reason: str, *, gone: bool | None = None) -> Iterator[None]:
    """Attach the reason for the pod's status to a runtime error."""
    try:
        yield
    except ContainerRuntimeError as failure:
        if failure.unavailable or failure.reason != "RuntimeError":
            raise
        raise ContainerRuntimeError(
            str(failure), reason=reason, gone=failure.gone if gone is None else gone
        ) from failure
