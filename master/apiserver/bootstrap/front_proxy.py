"""Tells extension servers which clients to trust, in `kube-system/extension-apiserver-authentication`.

They take a request's user from its headers when it comes with the certificate of a master. Each master writes its own
name and CA bundle into the ConfigMap and leaves those of the others.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping

import msgspec

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.backoff import Backoff
from kybern.client.interface import Client
from kybern.config.models import Tls
from kybern.daemon import StartupError
from kybern.document import Document
from kybern.pki import identity_of, load_certificates
from kybern.sync_loop import SyncLoop
from master.storage.lookup import Lookup

log = logging.getLogger(__name__)

NAME = "extension-apiserver-authentication"
NAMESPACE = "kube-system"
_INTERVAL = 30.0
_CLIENTS = "client-ca-file"
_PROXIES = "requestheader-client-ca-file"
_NAMES = "requestheader-allowed-names"
_HEADERS = {
    "requestheader-username-headers": '["X-Remote-User"]',
    "requestheader-group-headers": '["X-Remote-Group"]',
    "requestheader-uid-headers": '["X-Remote-Uid"]',
    "requestheader-extra-headers-prefix": '["X-Remote-Extra-"]',
}


def data(current: Mapping[str, str], name: str, ca_bundle: str) -> dict[str, str]:
    """The ConfigMap's data with a master in it."""
    try:
        names = [n for n in json.loads(current.get(_NAMES, "[]")) if isinstance(n, str)]
    except (ValueError, TypeError):
        names = []
    return {
        **current, **_HEADERS, _CLIENTS: ca_bundle, _PROXIES: ca_bundle,
        # Without a name any client's certificate would do.
        _NAMES: json.dumps(sorted({*names, name})),
    }  # fmt: skip


class ClusterAuthenticationTrustController:
    """Keeps a master's part of the ConfigMap; run it in a task."""

    def __init__(self, client: Client, tls: Tls, lookup: Lookup) -> None:
        self._client = client
        self._tls = tls
        self._lookup = lookup

    async def run(self) -> None:
        """Reconcile it until cancelled."""
        await SyncLoop().run(
            lambda _: self.write(),
            retry_on=(StatusError, StartupError),
            on_error=lambda error, wait: log.debug("cannot write %s (%s), retrying in %.1f s", NAME, error, wait),
            backoff=Backoff(base=0.2, cap=10.0),
            interval=_INTERVAL,
        )

    async def write(self) -> None:
        """Write what is missing.

        Raises:
            StatusError: when the API fails, or on a conflict.
            StartupError: when the certificate cannot be read.
        """
        name = identity_of(load_certificates(self._tls.cert)[0]).name
        ca_bundle = self._tls.ca.read_text(encoding="ascii")
        entry = self._lookup.cached(resources.CONFIG_MAPS, NAMESPACE, NAME)
        current: Document = entry.document() if entry is not None else {}
        if not current:
            document = {"metadata": {"name": NAME}, "data": data({}, name, ca_bundle)}
            try:
                await self._client.create(resources.CONFIG_MAPS, document, NAMESPACE)
            except StatusError as error:
                if error.reason != Reason.ALREADY_EXISTS:
                    raise
            else:
                return
            current = msgspec.json.decode(await self._client.get(resources.CONFIG_MAPS, NAME, NAMESPACE))
        before = current.get("data") or {}
        after = data(before, name, ca_bundle)
        if after != before:
            patch = {"metadata": {"resourceVersion": current["metadata"]["resourceVersion"]}, "data": after}
            await self._client.patch(resources.CONFIG_MAPS, NAME, patch, NAMESPACE)
