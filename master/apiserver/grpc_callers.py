"""Identifies the client of a gRPC call, and records its requests in the audit log."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import grpc.aio

from kybern.api.errors import StatusError
from kybern.rpc.credentials import peer_address, peer_identity
from master import audit_annotations
from master.apiserver.audit import AuditLog, Exchange
from master.apiserver.seen import Seen
from master.auth import users
from master.interface import Target


class Caller:
    """The client of one call. A `Write` stream carries many requests."""

    def __init__(self, context: grpc.aio.ServicerContext[Any, Any], audit: AuditLog | None) -> None:
        self.user = users.of_identity(peer_identity(context))
        self._audit = audit
        if audit is not None:
            self._address = peer_address(context)
            self._agent = next((str(v) for k, v in context.invocation_metadata() or () if k == "user-agent"), "")

    @contextmanager
    def audited(self, verb: str, target: Target, body: bytes | None = None) -> Iterator[None]:
        """Log the request that the block serves, with the status code that REST would give it."""
        if self._audit is None:
            yield
            return
        seen = Seen("POST", self.user, verb, target.resource, target.namespace, target.name, target.subresource)
        exchange = Exchange("/kybern.v1.Objects", [self._address], self._agent, self._audit.clock.now(), request=body)
        try:
            with audit_annotations.collected(seen.annotations):
                yield
            exchange.code = 201 if verb == "create" else 200
        except Exception as error:
            exchange.code = error.code if isinstance(error, StatusError) else 500
            raise
        finally:
            self._audit.write(seen, exchange)
