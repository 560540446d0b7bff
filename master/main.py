"""`kybern-master --config /etc/kybern/master.yaml`: API server, scheduler and controllers of one master."""

from __future__ import annotations

import argparse
import asyncio
import logging
import sys
from collections.abc import Coroutine, Iterable, Sequence
from contextlib import AsyncExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any

from kybern import daemon, pki
from kybern.client.encrypted import EncryptedStore, Keyring
from kybern.client.etcd import EtcdClient
from kybern.client.grpc import GrpcClient
from kybern.client.interface import Client
from kybern.clock import SystemClock
from kybern.config import authentication, encryption
from kybern.config.loading import load
from kybern.config.models import MasterConfig
from kybern.daemon import StartupError
from kybern.pki import KeyPair
from master.apiserver.audit import AuditLog
from master.apiserver.bootstrap import Bootstrap
from master.apiserver.front_proxy import TrustedProxy
from master.apiserver.grpc_server import grpc_server
from master.apiserver.living import Registration
from master.apiserver.local_client import LocalClient
from master.apiserver.server import ApiServer
from master.auth import users
from master.auth.tokens import load_signing_key
from master.controllers.autoscaling.figures import nobody
from master.controllers.main import check_controllers
from master.joining.server import Joining
from master.leading import CONTROLLERS, SCHEDULER, Leading
from master.members import follow_members
from master.rest.aggregation.extensions import Extensions
from master.rest.aggregation.sweeping import sweep
from master.rest.server import RestServer
from master.scheduler.profile import check_profiles

log = logging.getLogger(__name__)

NAME = "kybern-master"
APISERVER = "apiserver"


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the daemon; the result is the exit code."""
    parser = argparse.ArgumentParser(prog=NAME, description="Kybern's API server, scheduler and controllers.")
    parser.add_argument("--config", type=Path, default=Path("/etc/kybern/master.yaml"), help="default: %(default)s")
    options = parser.parse_args(arguments)
    try:
        config = load(options.config, MasterConfig)
        check(config)
    except StartupError as error:
        return daemon.fail(NAME, error)

    async def run(process: daemon.Daemon) -> None:
        await serve(config, process)

    daemon.tune_collector()
    return daemon.run(NAME, run, log_level=config.log.level, log_format=config.log.format)


def check(config: MasterConfig) -> None:
    """Check certificates, plugins and controllers before anything is opened; `load` has checked the rest.

    Raises:
        StartupError: naming the file or the plugin that is wrong.
    """
    try:
        check_profiles(config.scheduler)
    except ValueError as error:
        raise StartupError(f"scheduler: {error}") from error
    try:
        check_controllers(config.controllers)
    except ValueError as error:
        raise StartupError(f"controllers.{error}") from error
    now = SystemClock().now()
    if APISERVER in config.components:
        if config.encryption is not None:
            encryption.read(config.encryption)
        if config.authentication is not None:
            authentication.read(config.authentication)
        for tls in (config.tls, config.store_tls, config.client_tls):
            pki.check_files(tls.cert, tls.key, tls.ca, now)
    else:
        pki.check_files(config.client_tls.cert, config.client_tls.key, config.client_tls.ca, now)


async def serve(config: MasterConfig, process: daemon.Daemon) -> None:
    """Run the components until the process is asked to stop."""
    async with AsyncExitStack() as stack:
        if APISERVER in config.components:
            await _with_api_server(config, process, stack)
        else:
            client = GrpcClient(config.api_servers, config.client_tls)
            stack.push_async_callback(client.close)
            process.ready(f"{', '.join(config.components)} at {', '.join(config.api_servers)}")
            await _until_stopped(process, [_leading(config, client, client)])


async def _with_api_server(config: MasterConfig, process: daemon.Daemon, stack: AsyncExitStack) -> None:
    key = load_signing_key(config.service_account_key)
    store = EtcdClient(config.store, config.store_tls)
    stack.push_async_callback(store.close)
    kept = EncryptedStore(store, Keyring(encryption.read(config.encryption))) if config.encryption else store
    issuers = authentication.read(config.authentication) if config.authentication is not None else ()
    server = ApiServer(kept, cluster=config.cluster, signing_key=key, issuers=issuers)
    own = LocalClient(server.handlers, users.APISERVER)
    bootstrap = Bootstrap(own, store, config.cluster)
    joining = Joining(config, own, SystemClock())
    audit = stack.enter_context(closing(AuditLog(config.audit, SystemClock()))) if config.audit else None
    rpc = grpc_server(server.handlers, config.grpc_address, config.tls, joining.services, audit)
    joining.serve_members(rpc)
    rest = RestServer(
        server.handlers, server.authenticator, config, server.ready,
        ask_store=store.revision, lookup=server.lookup, client=own, audit=audit,
    )  # fmt: skip
    server.webhooks.post = rest.webhooks.post
    await rpc.start()
    stack.push_async_callback(rpc.stop)
    await rest.start()
    stack.push_async_callback(rest.stop)
    await joining.start()
    stack.push_async_callback(joining.stop)

    async def announce() -> None:
        async with process.waiting(f"the store at {', '.join(config.store)}"):
            await server.synced()
        await rpc.serving(True)
        await joining.serving()
        process.ready(f"REST on {config.rest_address}, gRPC on {config.grpc_address}")

    parts: list[Coroutine[Any, Any, None]] = [
        server.run(),
        announce(),
        Registration(store, config.name, config.rest_address).run(),
        follow_members(store, joining.acquaint),
        bootstrap.run(),
        TrustedProxy(own, config.client_tls, server.lookup).run(),
        joining.run(),
        server.meter.run(rest.nodes.stats),
    ]
    if rest.extensions is not None:
        parts.append(rest.extensions.run())
    if SCHEDULER in config.components or CONTROLLERS in config.components:
        scheduler = LocalClient(server.handlers, users.SCHEDULER)
        controllers = LocalClient(server.handlers, users.CONTROLLERS)
        parts.append(_once(bootstrap.authorized, _leading(config, scheduler, controllers, rest.extensions)))
    await _until_stopped(process, parts)


async def _once(event: asyncio.Event, part: Coroutine[Any, Any, None]) -> None:
    """Run a component once an event is set."""
    try:
        await event.wait()
    except asyncio.CancelledError:
        part.close()
        raise
    await part


def _leading(
    config: MasterConfig, scheduler: Client, controllers: Client, extensions: Extensions | None = None
) -> Coroutine[Any, Any, None]:
    return Leading(
        config.components,
        config.name,
        scheduler=scheduler,
        controllers=controllers,
        cluster=config.cluster,
        clock=SystemClock(),
        ca_pem=config.client_tls.ca.read_bytes(),
        scheduling=config.scheduler,
        controlling=config.controllers,
        authority=lambda: authority_beside(config.client_tls.ca),
        ask=partial(extensions.get, users.AUTOSCALER) if extensions is not None else nobody,
        sweep=partial(sweep, extensions) if extensions is not None else None,
    ).run()


def authority_beside(ca: Path) -> KeyPair | None:
    """The authority of a certificate file whose key lies beside it (`ca.crt`, `ca.key`); None when there is none.

    Read each time: it may have been exchanged.
    """
    key = ca.with_suffix(".key")
    try:
        return pki.load_pair(ca, key) if key.exists() else None
    except StartupError as error:
        log.warning("certificates cannot be signed: %s", error)
        return None


async def _until_stopped(process: daemon.Daemon, parts: Iterable[Coroutine[Any, Any, None]]) -> None:
    """Run components concurrently; if one fails, the daemon exits."""
    stopping = asyncio.create_task(process.run_until_stopped(), name="until-stopped")
    tasks = [asyncio.create_task(part) for part in parts]
    try:
        waiting: set[asyncio.Task[None]] = {stopping, *tasks}
        while not stopping.done():
            done, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
    finally:
        for task in (stopping, *tasks):
            task.cancel()
        await asyncio.gather(stopping, *tasks, return_exceptions=True)


if __name__ == "__main__":
    sys.exit(main())
