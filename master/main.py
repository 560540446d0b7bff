"""`kybern-master --config /etc/kybern/master.yaml`: API server, scheduler and controllers of one master."""

from __future__ import annotations

import argparse
import asyncio
import logging
import os
import sys
from collections.abc import Callable, Coroutine, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any

from kybern import daemon, pki, presence
from kybern.api import resources
from kybern.bootstrap import bundles, encryption_key
from kybern.client.grpc import GrpcClient
from kybern.client.interface import Client
from kybern.client.settings import SettingsFollower, restart_on_change
from kybern.client.store import StoreClient
from kybern.clock import SystemClock
from kybern.config import authentication, encryption, legacy_defaults
from kybern.config.addresses import split
from kybern.config.live import LiveSettings
from kybern.config.loading import load
from kybern.config.models import Cluster, MasterConfig
from kybern.daemon import StartupError
from kybern.document import Document
from kybern.errors import UserError
from kybern.pki import KeyPair
from kybern.rpc.agents import AgentDialer
from kybern.rpc.machine import SERVICE_NAME as MACHINE_SERVICE
from kybern.rpc.machine import MachineService
from kybern.rpc.registration import all_of
from kybern.rpc.tunnels import TunnelClient
from kybern.tasks import supervise
from kybern.version import version
from master.alerts.switch import SERVICE_NAME as ALERTS_SERVICE
from master.apiserver.bootstrap.controller import BootstrapController
from master.apiserver.bootstrap.front_proxy import ClusterAuthenticationTrustController
from master.apiserver.bootstrap.master_leases import MasterLease
from master.apiserver.bootstrap.tenant_levels import label_namespaces
from master.apiserver.grpc.server import grpc_server
from master.apiserver.local_client import LocalClient
from master.assembly import Api, after, until_stopped
from master.auth import users
from master.auth.revocation import replace_revoked_admin
from master.controllers.autoscaling.metrics_client import no_metrics_api
from master.controllers.main import check_controllers
from master.controllers.network.acme.dns01.library import report_while_missing
from master.controllers.nodes.relay import Relay
from master.controllers.reboots.machines import GrpcMachines, MachineAccess
from master.encryption.keeper import Keeper
from master.health.growth import GrowthCheck
from master.health.peers import SERVICE_NAME as HEALTH_SERVICE
from master.health.restarts import ask_masters
from master.heartbeats import Heartbeats
from master.images.service import SERVICE_NAME as IMAGES_SERVICE
from master.joining.server import JoinServer
from master.leader_election import CONTROLLERS, READ_AT_START, SCHEDULER, LeaderElectedComponents
from master.migrations.legacy_clients import keep_policies
from master.migrations.runner import Migrations
from master.original_machines import guard_for
from master.rest.aggregation.availability import AvailabilityController
from master.rest.aggregation.namespace_cleanup import sweep
from master.rest.server import RestServer
from master.scheduler.profile import check_profiles
from master.store_members import follow_members
from master.tunnels import SERVICE_NAME as TUNNELS_SERVICE
from master.usage import saving
from master.usage.saving import HistoryFile
from master.workers.pool import worker_pool

log = logging.getLogger(__name__)

NAME = "kybern-master"
APISERVER = "apiserver"


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the daemon; the result is the exit code."""
    parser = argparse.ArgumentParser(prog=NAME, description="Kybern's API server, scheduler and controllers.")
    parser.add_argument("--version", action="version", version=f"{NAME} {version()}")
    parser.add_argument("--config", type=Path, default=Path("/etc/kybern/master.yaml"), help="default: %(default)s")
    options = parser.parse_args(arguments)
    # The folder comes last, so that a plugin's file cannot hide a library.
    sys.path.append(str(options.config.absolute().parent / bundles.PLUGINS))
    try:
        config = load(options.config, MasterConfig)
        check(config)
        written = legacy_defaults.file_settings(options.config.read_bytes())
    except StartupError as error:
        return daemon.fail(NAME, error)

    async def run(process: daemon.Daemon) -> None:
        await serve(config, written, process)

    config = encryption_key.provide(options.config, config)
    daemon.tune_gc()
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
        # First, so that a missing disk with all keys is reported as something that may pass.
        for tls in (config.tls, config.store_tls, config.client_tls):
            pki.check_files(tls.cert, tls.key, tls.ca, now)
        if config.encryption is not None:
            encryption.read(config.encryption)
        if config.authentication is not None:
            authentication.read(config.authentication)
    else:
        pki.check_files(config.client_tls.cert, config.client_tls.key, config.client_tls.ca, now)


async def serve(config: MasterConfig, written: Document, process: daemon.Daemon) -> None:
    """Run the components until the process is asked to stop. `written` has the settings that the file names."""
    async with AsyncExitStack() as stack:
        if APISERVER in config.components:
            await _with_api_server(config, written, process, stack)
        else:
            client = GrpcClient(config.api_servers, config.client_tls)
            stack.push_async_callback(client.close)
            process.ready(f"{', '.join(config.components)} at {', '.join(config.api_servers)}")
            settings = LiveSettings(config.cluster)
            follower = SettingsFollower(client, config.cluster, settings)
            tunnels = TunnelClient(config.client_tls, lambda: config.api_servers)
            stack.push_async_callback(tunnels.close)
            dialer = AgentDialer(config.client_tls, tunnels.open)
            elected = after(follower.synced.wait, _run_leader_elected(config, settings, client, client, dialer))
            await until_stopped(process, [follower.run(), elected])


async def _with_api_server(
    config: MasterConfig, written: Document, process: daemon.Daemon, stack: AsyncExitStack
) -> None:
    pool = stack.enter_context(worker_pool(config)) if config.api_workers else None
    api = Api(config, stack, pool.processes if pool is not None else None)
    store, server, own, follower, rest, images = api.store, api.server, api.client, api.follower, api.rest, api.images
    bootstrap = BootstrapController(own, store, config.cluster, store.learn_members)
    migrations = Migrations(store, own, follower, written)
    joining = JoinServer(config, own, SystemClock(), server.settings, server.standing, server.ledgers)
    further = [*joining.services, IMAGES_SERVICE, TUNNELS_SERVICE, ALERTS_SERVICE, HEALTH_SERVICE, MACHINE_SERVICE]
    guard = all_of(guard_for(config.client_tls), api.guard.admit_call)
    rpc = grpc_server(server.handlers, config.grpc_address, config.tls, further, api.audit, rest.queues, guard)
    images.serve(rpc)
    api.tunnels.serve(rpc)
    api.alerts.serve(rpc)
    api.peers.serve(rpc)
    MachineService().serve(rpc)
    rpc.serving_only_while(server.ready)
    joining.serve_members(rpc)
    await rpc.start()
    stack.push_async_callback(rpc.stop)
    await rest.start()
    stack.push_async_callback(rest.stop)
    for address in dict.fromkeys(config.extra_rest_addresses):
        try:
            await stack.enter_async_context(rest.also_at(address))
        except OSError as error:
            raise daemon.StartupError(f"cannot listen on {address}: {error.strerror or error}", retry=True) from error
    await joining.start()
    stack.push_async_callback(joining.stop)

    async def announce() -> None:
        async with process.waiting(f"the store at {', '.join(config.store)}"):
            await follower.synced.wait()
            if pool is not None:
                await pool.ready.wait()
        await rpc.serving(True)
        await joining.serving()
        process.ready(f"REST on {config.rest_address}, gRPC on {config.grpc_address}")

    keep_address = partial(_keep_virtual_address, config, own, store, server.ready, rest, joining)
    replace_admin = partial(replace_revoked_admin, api.revoked, joining.issue_admin, SystemClock())
    keep_backups = partial(_keep_backups, config, api)
    parts: list[Coroutine[Any, Any, None]] = [
        *api.parts(may_follow=migrations.checked.wait),
        after(server.synced, server.cacher.restart_on_new_epoch(migrations.run)),
        announce(),
        MasterLease(store, config.name, config.rest_address).run(),
        follow_members(store, joining.acquaint),
        after(migrations.checked.wait, bootstrap.run()),
        after(server.synced, label_namespaces(own, server.lookup, server.authorizer.roles)),
        after(server.synced, keep_policies(own, server.lookup)),
        ClusterAuthenticationTrustController(own, config.client_tls, server.lookup).run(),
        joining.run(),
        after(server.synced, supervise("encryption", Keeper(config, store, api.peers.gather).run)),
        supervise("replacing the revoked admin.kubeconfig", replace_admin),
        api.alerts.run(follower.synced.wait),
        after(follower.synced.wait, supervise("pushed images", images.run)),
        after(server.synced, supervise("the store's growth", GrowthCheck(server, store, api.health.plane).run)),
        after(follower.synced.wait, restart_on_change(server.settings, ["virtual_address"], keep_address)),
        after(follower.synced.wait, restart_on_change(server.settings, ["volume_backup", "drill"], keep_backups)),
        after(follower.synced.wait, restart_on_change(server.settings, ["acme"], report_while_missing)),
        after(server.synced, _measure(config, api)),
    ]
    if pool is not None:
        parts.append(pool.run())
    if SCHEDULER in config.components or CONTROLLERS in config.components:
        scheduler = LocalClient(server.handlers, users.SCHEDULER)
        controllers = LocalClient(server.handlers, users.CONTROLLERS)
        elected = partial(
            _run_leader_elected,
            config,
            server.settings,
            scheduler,
            controllers,
            api.dialer,
            store,
            rest.extensions,
            server.handlers.heartbeats,
            GrpcMachines(partial(ask_masters, api.peers, config.grpc_address, SystemClock()), api.dialer),
            # A master that is down still has its member, and several masters may share a store of one member.
            lambda: store.has_one_member and bootstrap.masters.keys() <= {config.name},
        )

        async def elect() -> None:
            await bootstrap.authorized.wait()
            # With the file's settings alone, controllers would take back what the stored ones gave.
            await follower.synced.wait()
            await server.cacher.restart_on_new_epoch(elected)

        parts.append(elect())
    await until_stopped(process, parts)


async def _measure(config: MasterConfig, api: Api) -> None:
    """Collect usage and requests, going on with the history that this master has saved."""
    server = api.server
    # systemd sets CACHE_DIRECTORY.
    folder = Path(os.environ.get("CACHE_DIRECTORY") or config.service_account_key.parent)
    while (system := server.lookup.cached(resources.NAMESPACES, "", "kube-system")) is None:  # noqa: ASYNC110 - only a new cluster waits
        await asyncio.sleep(1.0)
    file = HistoryFile(folder / saving.FILE, system.document()["metadata"]["uid"], server.scraper, server.clock)
    await file.load()
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(file.run(), name="usage history")
        await server.scraper.run(api.rest.nodes.stats)


async def _keep_backups(config: MasterConfig, api: Api, cluster: Cluster) -> None:
    if cluster.volume_backup.destination or cluster.drill:
        from master.cluster_backup.keeper import keep  # noqa: PLC0415

        run = partial(keep, config, api.client, api.store, api.server.settings, api.images.pushed, api.dialer)
        await supervise("the cluster's backups", run)


async def _keep_virtual_address(
    config: MasterConfig,
    client: Client,
    store: StoreClient,
    ready: Callable[[], bool],
    rest: RestServer,
    joining: JoinServer,
    cluster: Cluster,
) -> None:
    try:
        # An earlier address leads nowhere from now on.
        await joining.record_virtual_address("", unless=cluster.virtual_address)
    except UserError as error:
        log.warning("cannot take an earlier virtual address out of this master's files: %s", error)
    if cluster.virtual_address:
        from master.virtual_address.keeper import MasterParts, keep  # noqa: PLC0415

        parts = MasterParts(config, client, store, SystemClock(), ready, rest.also_at, joining.record_virtual_address)
        await supervise("the virtual address", partial(keep, cluster.virtual_address, parts))


def _run_leader_elected(
    config: MasterConfig,
    settings: LiveSettings,
    scheduler: Client,
    controllers: Client,
    dialer: AgentDialer,
    store: StoreClient | None = None,
    extensions: AvailabilityController | None = None,
    heartbeats: Heartbeats | None = None,
    machines: MachineAccess | None = None,
    is_alone: Callable[[], bool] = lambda: False,
) -> Coroutine[Any, Any, None]:
    if APISERVER in config.components:
        relay = Relay(config.client_tls, [config.grpc_address], own_host=split(config.rest_address)[0])
    else:
        relay = Relay(config.client_tls, config.api_servers)

    def run(cluster: Cluster) -> Coroutine[Any, Any, None]:
        return LeaderElectedComponents(
            config.components,
            config.name,
            scheduler=scheduler,
            controllers=controllers,
            cluster=cluster,
            clock=SystemClock(),
            ca_pem=config.client_tls.ca.read_bytes(),
            scheduling=config.scheduler,
            controlling=config.controllers,
            authority=lambda: load_ca_pair(config.client_tls.ca),
            ask=partial(extensions.get, users.AUTOSCALER) if extensions is not None else no_metrics_api,
            sweep=partial(sweep, extensions) if extensions is not None else None,
            store=store,
            settings=settings,
            dialer=dialer,
            heartbeats=heartbeats,
            relay=relay,
            machines=machines,
            is_alone=is_alone,
        ).run()

    return restart_on_change(settings, READ_AT_START, run)


def load_ca_pair(ca: Path) -> KeyPair | None:
    """The CA of a certificate file whose key lies beside it (`ca.crt`, `ca.key`); None when there is none.

    Read each time: it may have been exchanged.
    """
    key = ca.with_suffix(".key")
    try:
        return pki.load_key_pair(ca, key) if presence.exists(key) else None
    except StartupError as error:
        log.warning("certificates cannot be signed: %s", error)
        return None


if __name__ == "__main__":
    sys.exit(main())
