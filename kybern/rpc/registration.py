"""Registers gRPC services without per-call overhead, optionally behind an access check.

gRPC's own health and reflection services do not check their callers.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing
from typing import Any

import grpc
import grpc.aio

Context = grpc.aio.ServicerContext[Any, Any]
# Aborts the call if its certificate is not allowed.
Admit = Callable[[Context], Awaitable[None]]


def all_of(*checks: Admit | None) -> Admit:
    """A check that admits the calls which each of these admits."""

    async def admit(context: Context) -> None:
        for check in filter(None, checks):
            await check(context)

    return admit


class GenericServices:
    """Stands in for a server when generated code adds a servicer; `admit` guards its methods.

    Methods are not registered by name with gRPC's core: grpc.aio polls each registered method separately, which slows
    down every call. An interceptor, the usual way to check access, would also slow down every service.
    """

    def __init__(self, server: grpc.aio.Server, admit: Admit | None) -> None:
        self._server = server
        self._admit = admit

    def add_generic_rpc_handlers(self, handlers: Sequence[grpc.GenericRpcHandler]) -> None:
        """Serve these methods."""
        self._server.add_generic_rpc_handlers([_GuardedHandler(handler, self._admit) for handler in handlers])

    def add_registered_method_handlers(self, _service: str, _handlers: Mapping[str, Any]) -> None:
        """Do nothing: the generic handlers serve these methods."""


class _GuardedHandler(grpc.GenericRpcHandler):
    """A service whose methods are guarded by `admit`."""

    def __init__(self, service: grpc.GenericRpcHandler, admit: Admit | None) -> None:
        self._service = service
        self._admit = admit

    def service(self, handler_call_details: grpc.HandlerCallDetails) -> Any:
        """The method's handler; None when it is not of this service."""
        handler: Any = self._service.service(handler_call_details)
        if handler is None or self._admit is None:
            return handler
        coders = {
            "request_deserializer": handler.request_deserializer,
            "response_serializer": handler.response_serializer,
        }
        match bool(handler.request_streaming), bool(handler.response_streaming):
            case False, False:
                return grpc.unary_unary_rpc_method_handler(_guarded(handler.unary_unary, self._admit), **coders)
            case False, True:
                return grpc.unary_stream_rpc_method_handler(_guarded(handler.unary_stream, self._admit), **coders)
            case True, False:
                return grpc.stream_unary_rpc_method_handler(_guarded(handler.stream_unary, self._admit), **coders)
            case _:
                return grpc.stream_stream_rpc_method_handler(_guarded(handler.stream_stream, self._admit), **coders)


def _guarded(behaviour: Callable[[Any, Context], Any], admit: Admit) -> Callable[[Any, Context], Any]:
    if inspect.isasyncgenfunction(behaviour):

        async def answers(request: Any, context: Context) -> AsyncIterator[Any]:
            await admit(context)
            async with aclosing(behaviour(request, context)) as stream:
                async for answer in stream:
                    yield answer

        return answers

    async def answer(request: Any, context: Context) -> Any:
        await admit(context)
        return await behaviour(request, context)

    return answer
