"""Serves Ingresses and Gateways with HAProxy. Reads informers and Secrets, writes HAProxy's files, and runs it.

Changes trigger a reload; open connections finish on the old configuration.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import msgspec

from kybern import pki
from kybern.api.types import Secret
from kybern.api.types.gateways import ENTRY, TABLE, RoutingTable
from kybern.api.types.ingresses import Ingress, is_ours
from kybern.client import kinds
from kybern.client.informer import Informer, Informers
from kybern.client.interface import Client
from kybern.clock import Clock
from kybern.key import Key
from kybern.tls_secrets import pair_of
from node.network.informers import NetworkInformers
from node.network.tools import RoutingError, run_tool
from node.proxy.ingress.config import Files, compile_ingresses
from node.proxy.ingress.process import PROGRAM, Haproxy

log = logging.getLogger(__name__)

# Changes that come together are taken together.
BATCH = 0.2
_PATIENCE = 5.0
_CHECK_INTERVAL = 2.0


class IngressServer:
    """Run it in a task. `ports` are those for HTTP and HTTPS, on all addresses of the host."""

    def __init__(
        self,
        client: Client,
        informers: Informers,
        folder: Path,
        ports: tuple[int, int],
        clock: Clock,
        *,
        ipv6: bool = False,
    ) -> None:
        self._client = client
        self._ingresses = informers.of(kinds.INGRESSES)
        self._classes = informers.of(kinds.INGRESS_CLASSES)
        self._services = informers.of(kinds.SERVICES)
        self._shared = NetworkInformers(informers)
        self._tables = Informer(
            client, kinds.CONFIG_MAPS, namespace=TABLE.namespace, fields=f"metadata.name={TABLE.name}"
        )
        self._table = RoutingTable()
        self._pairs: dict[tuple[Key, int], str] = {}
        self._ipv6 = ipv6
        self._folder = folder.absolute()
        self._ports = ports
        self._clock = clock
        self._secrets: dict[Key, tuple[Informer[Secret], asyncio.Task[None]]] = {}
        self._wake = asyncio.Event()
        self._written: Files | None = None
        for informer in (self._ingresses, self._classes, self._services, self._tables):
            informer.on_change(lambda old, new: self._wake.set())
        self._shared.on_service_change(self._on_endpoints)

    def _on_endpoints(self, key: Key) -> None:
        service = self._services.get(key)
        if service is not None and service.spec.cluster_ip == "None":
            self._wake.set()

    async def run(self) -> None:
        """Serve until cancelled; HAProxy keeps running."""
        for informer in (self._ingresses, self._classes, self._services):
            await informer.synced()
        self._prepare()
        haproxy = Haproxy(self._folder)
        tables = asyncio.create_task(self._tables.run(), name="gateways")
        try:
            # Masters of a version without Gateways refuse to tell; Ingresses are served all the same.
            await _briefly([self._tables, self._shared.slices])
            while True:
                self._wake.clear()
                if await self._write() or not haproxy.running():
                    await haproxy.load()
                while haproxy.running() and not self._wake.is_set():
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(_CHECK_INTERVAL):
                            await self._wake.wait()
                await asyncio.sleep(BATCH)
        finally:
            tables.cancel()
            for _, task in self._secrets.values():
                task.cancel()
            self._secrets.clear()
            self._written = None

    def _prepare(self) -> None:
        """The folder, and the certificate for hosts without one."""
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        pair = pki.new_authority("Kybern Ingress: no certificate for this host", self._clock.now())
        pki.write_private(self._folder / "default.pem", pair.cert_pem + pair.key_pem)

    async def _write(self) -> bool:
        """Write what differs; False when nothing does, or HAProxy would refuse it."""
        classes = {c.name: c for c in self._classes.all()}
        served = [ingress for ingress in self._ingresses.all() if is_ours(ingress, classes)]
        self._read_table()
        secrets = await self._certificates(served)
        files = compile_ingresses(
            served,
            self._services.get,
            secrets,
            folder=str(self._folder),
            ports=self._ports,
            slices=self._shared.slices_of,
            gateways=self._table,
            ipv6=self._ipv6,
        )
        if files == self._written:
            return False
        for name, text in {**files.certificates, **files.texts}.items():
            pki.write_private(self._folder / name, text.encode())
        for stale in {p.name for p in self._folder.glob("*.pem")} - files.certificates.keys() - {"default.pem"}:
            (self._folder / stale).unlink()
        self._written = files
        try:
            await run_tool("", PROGRAM, "-c", "-f", str(self._folder / "haproxy.cfg"), package=PROGRAM)
        except RoutingError as error:
            log.warning("Ingresses are served as they were: %s", error)
            return False
        log.info("serving %d Ingresses and %d HTTPRoutes", len(served), len(self._table.routes))
        return True

    def _read_table(self) -> None:
        found = self._tables.get(TABLE)
        try:
            self._table = msgspec.json.decode("{}" if found is None else found.data.get(ENTRY, ""), type=RoutingTable)
        except msgspec.DecodeError as error:
            log.warning("Gateways are served as they were: ConfigMap %s cannot be read: %s", TABLE, error)

    # --- certificates

    async def _certificates(self, ingresses: Iterable[Ingress]) -> dict[Key, str]:
        """The pairs of the Secrets that are named. Each Secret is followed by itself: a node may not list them."""
        wanted = {Key(i.namespace, tls.secret_name) for i in ingresses for tls in i.spec.tls if tls.secret_name}
        wanted |= self._table.certificates
        new = wanted - self._secrets.keys()
        for key in self._secrets.keys() - wanted:
            self._secrets.pop(key)[1].cancel()
        for key in new:
            informer = Informer(
                self._client, kinds.SECRETS, namespace=key.namespace, fields=f"metadata.name={key.name}"
            )
            informer.on_change(lambda old, new: self._wake.set())
            self._secrets[key] = (informer, asyncio.create_task(informer.run(), name=f"secret {key}"))
        await _briefly(self._secrets[key][0] for key in new)
        present = (informer.get(key) for key, (informer, _) in self._secrets.items())
        # Checking an RSA key takes tens of milliseconds, so each version of a Secret is checked once.
        known, self._pairs = self._pairs, {}
        for secret in filter(None, present):
            version = (secret.key, secret.revision)
            self._pairs[version] = known[version] if version in known else await self._usable(secret)
        return {key: pem for (key, _), pem in self._pairs.items()}

    async def _usable(self, secret: Secret) -> str:
        """The pair, or nothing if HAProxy refuses it: one bad certificate must not stop everybody's routes."""
        trial, config = self._folder / "trial.pem", self._folder / "trial.cfg"
        try:
            pem = pair_of(secret)
            pki.write_private(trial, pem.encode())
            pki.write_private(config, f"frontend trial\n  timeout client 1s\n  bind :1 ssl crt {trial}\n".encode())
            await run_tool("", PROGRAM, "-c", "-f", str(config), package=PROGRAM)
        except (ValueError, RoutingError) as error:
            log.warning("the certificate in %s is not served: %s", secret.key, error)
            return ""
        finally:
            trial.unlink(missing_ok=True)
        return pem


async def _briefly(informers: Iterable[Informer[Any]]) -> None:
    """Wait a moment for first lists, so that a proxy does not start with routes or certificates missing."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(_PATIENCE):
            for informer in informers:
                await informer.synced()
