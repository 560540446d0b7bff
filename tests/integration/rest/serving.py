"""A REST server over TLS with certificates of its own, and the clients that speak to it."""

from __future__ import annotations

import asyncio
import os
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import aiohttp
import yaml

from kybern.config.models import Cluster, MasterConfig, Tls
from kybern.pki import Identity, issue, load_key_pair, new_ca, utc_now
from master.apiserver.audit import AuditLog
from master.control_plane_status import CONTROL_PLANE
from master.health.monitor import HealthMonitor
from master.interface import Authenticator, Handlers
from master.rest.server import RestServer
from tests.integration.kubectl import KubectlRunner
from tests.ports import free_port


def make_config(folder: Path) -> MasterConfig:
    """A master's configuration with new certificates: its own, an administrator's, and those of a stranger."""
    now = utc_now()
    authority = new_ca("ca", now)
    authority.write(folder / "ca.crt", folder / "ca.key")
    hosts = ["kubernetes", "localhost", "127.0.0.1"]
    pairs = {
        "server": issue(authority, Identity("master"), now, hosts=hosts, server=True),
        "admin": issue(authority, Identity("kubernetes-admin", ("system:masters",)), now),
        "node": issue(authority, Identity("system:node:n1", ("system:nodes",)), now, hosts=hosts, server=True),
        "master": issue(authority, Identity("system:kybern:master:m1", ("kybern:masters",)), now),
        "stranger": issue(new_ca("other", now), Identity("kubernetes-admin", ("system:masters",)), now),
    }
    for name, pair in pairs.items():
        pair.write(folder / f"{name}.crt", folder / f"{name}.key")
    return MasterConfig(
        name="m1",
        rest_address=f"127.0.0.1:{free_port()}",
        grpc_address=f"127.0.0.1:{free_port()}",
        store=[],
        tls=tls(folder, "server"),
        store_tls=tls(folder, "server"),
        client_tls=tls(folder, "master"),
        service_account_key=folder / "server.key",
        cluster=Cluster(),
    )


def tls(folder: Path, name: str) -> Tls:
    return Tls(folder / f"{name}.crt", folder / f"{name}.key", folder / "ca.crt")


def node_tls(folder: Path, name: str, *, named: bool = True) -> Tls:
    """A new certificate of a node on loopback, by the CA of `make_config`; without `named`, for its address only."""
    authority = load_key_pair(folder / "ca.crt", folder / "ca.key")
    hosts = ["127.0.0.1", name] if named else ["127.0.0.1"]
    pair = issue(authority, Identity(f"system:node:{name}", ("system:nodes",)), utc_now(), hosts=hosts, server=True)
    files = tls(folder, f"node-{name}")
    pair.write(files.cert, files.key)
    return files


@dataclass
class Served:
    """A running server, and where its files are."""

    server: RestServer
    config: MasterConfig
    folder: Path

    @property
    def url(self) -> str:
        return f"https://{self.config.rest_address}"

    def context(self, name: str | None = "admin") -> ssl.SSLContext:
        """TLS of a client with one of the certificates, or with none."""
        context = ssl.create_default_context(cafile=str(self.folder / "ca.crt"))
        if name is not None:
            context.load_cert_chain(self.folder / f"{name}.crt", self.folder / f"{name}.key")
        return context

    @asynccontextmanager
    async def session(self, name: str | None = "admin") -> AsyncIterator[aiohttp.ClientSession]:
        """An HTTP client."""
        connector = aiohttp.TCPConnector(ssl=self.context(name))
        async with aiohttp.ClientSession(self.url, connector=connector) as session:
            yield session
        # aiohttp closes TLS connections a moment after their session.
        await asyncio.sleep(0.05)

    def kubeconfig(self) -> Path:
        """A kubeconfig of the administrator."""
        path = self.folder / "kubeconfig"
        cluster = {"server": self.url, "certificate-authority": "ca.crt", "tls-server-name": "kubernetes"}
        user = {"client-certificate": "admin.crt", "client-key": "admin.key"}
        document = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "c", "cluster": cluster}],
            "users": [{"name": "u", "user": user}],
            "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u"}}],
            "current-context": "x",
        }
        path.write_text(yaml.safe_dump(document), encoding="utf-8")
        return path


@asynccontextmanager
async def serve(
    handlers: Handlers,
    authenticator: Authenticator,
    folder: Path,
    audit: AuditLog | None = None,
    monitor: HealthMonitor | None = None,
    **more: Any,
) -> AsyncIterator[Served]:
    """A started server, stopped at the end."""
    config = make_config(folder)
    pages = {CONTROL_PLANE: monitor.control_plane} if monitor is not None else None
    server = RestServer(handlers, authenticator, config, audit=audit, pages=pages, monitor=monitor, **more)
    await server.start()
    try:
        yield Served(server, config, folder)
    finally:
        await server.stop()


@dataclass
class Kubectl(KubectlRunner):
    """Runs kubectl against a server."""

    program: str
    served: Served

    def command(self, *arguments: str) -> list[str]:
        """The command line."""
        cache = self.served.folder / "cache"
        return [self.program, f"--kubeconfig={self.served.kubeconfig()}", f"--cache-dir={cache}", *arguments]

    def environment(self, **more: str) -> dict[str, str]:
        """The environment of a run."""
        return {"HOME": str(self.served.folder), "PATH": os.environ["PATH"], **more}
