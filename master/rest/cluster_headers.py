"""Tells a `kybern` command which cluster it has reached and where the other masters are, so that it can turn to them.

The facts travel as headers of an answer that the command waits for anyway, and only if its request asks for them.
"""

from __future__ import annotations

import contextlib
from pathlib import Path

from aiohttp import web

from kybern import pki
from kybern.api import errors
from kybern.api.records.nodes.machines import API_SERVICE, master_addresses
from kybern.api.resources import ENDPOINT_SLICES
from kybern.api.types import EndpointSlice, decode
from kybern.api.wellknown import HEADER_ASK_CLUSTER, HEADER_MASTERS, HEADER_RESTORE, HEADER_VERSION, NOT_RESTORED
from kybern.version import PREVIOUS_RELEASE, is_too_old, version
from master.interface import ANONYMOUS, User
from master.storage.lookup import Lookup


def refuse_old_client(request: web.BaseRequest) -> None:
    """Raise StatusError if a `kybern` command is too old for this master."""
    if is_too_old(request.headers.get(HEADER_ASK_CLUSTER, "")):
        raise errors.bad_request(
            f"this cluster needs kybern {PREVIOUS_RELEASE} or later, so nothing was changed; upgrade your own"
        )


class ClusterHeaders:
    """Adds the headers. `certificate` is this master's client certificate, which names the cluster's restore."""

    def __init__(self, certificate: Path, lookup: Lookup | None) -> None:
        self._certificate = certificate
        self._lookup = lookup
        self._restore = ""

    def add(self, request: web.BaseRequest, response: web.StreamResponse, user: User) -> None:
        """Add the headers to an answer that has not begun. Anybody learns the restore, and users the masters too."""
        if HEADER_ASK_CLUSTER not in request.headers or response.prepared:
            return
        if user is not ANONYMOUS:
            response.headers[HEADER_VERSION] = version()
        # A certificate that cannot be read is a finding of its own, and must not fail the request.
        with contextlib.suppress(OSError, ValueError):
            self._restore = self._restore or self._read_restore()
            response.headers[HEADER_RESTORE] = self._restore
        if user is not ANONYMOUS and (masters := self._masters()):
            response.headers[HEADER_MASTERS] = " ".join(masters)

    def _read_restore(self) -> str:
        return pki.restore_id_of(pki.identity_of_pem(self._certificate.read_bytes())) or NOT_RESTORED

    def _masters(self) -> list[str]:
        """The `HOST:PORT` of each master, whether it is up or not."""
        if self._lookup is None or (entry := self._lookup.cached(ENDPOINT_SLICES, *API_SERVICE)) is None:
            return []
        api = decode(entry.raw, EndpointSlice)
        hosts = (f"[{host}]" if host.version == 6 else str(host) for host in master_addresses([api]))
        return sorted(f"{host}:{port.port}" for host in hosts for port in api.ports[:1])
