"""Serves Ingresses and Gateways with HAProxy. Reads informers and Secrets, writes HAProxy's files and events, runs it.

A change that HAProxy cannot take by commands triggers a reload; open connections finish on the old configuration.
Compiling and writing happen in a thread.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from kybern import reasons
from kybern.api.records.ingress.host_ownership import reservations_of
from kybern.api.records.ingress.ingress_annotations import auth_secret
from kybern.api.records.ingress.route_claims import created_at
from kybern.api.types import Namespace, Service, acme
from kybern.api.types.acme import AcmeTable
from kybern.api.types.base import Object, ObjectMeta
from kybern.api.types.gateways import ENTRY, GROUP, TABLE, RoutingTable
from kybern.api.types.ingresses import REPORT_INTERVAL, STARTING, Ingress, IngressClass, is_ours
from kybern.backoff import Backoff
from kybern.client import kinds
from kybern.client.events import EventRecorder
from kybern.client.informer import Informer, Informers
from kybern.client.interface import Client
from kybern.clock import Clock, until_tick
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster
from kybern.findings import Finding
from kybern.formatting import sentence
from kybern.key import Key
from kybern.problems import problems
from node.findings import see_log
from node.kept_files import RESTORE_INTERVAL
from node.network.informers import NetworkInformers
from node.network.ipam import Address
from node.network.linux.commands import RoutingError
from node.proxy.ingress.api.reach_watch import ReachWatch
from node.proxy.ingress.api.reporting import Reporter
from node.proxy.ingress.api.secrets import TlsSecrets, wait_for_sync
from node.proxy.ingress.api.tables import FollowedTable
from node.proxy.ingress.backends.reach import Reach
from node.proxy.ingress.backends.services import Services
from node.proxy.ingress.config.acme import stands_in
from node.proxy.ingress.config.compiler import Files, compile_ingresses
from node.proxy.ingress.config.gateways import route_source
from node.proxy.ingress.config.ownership import Reservations, Source
from node.proxy.ingress.haproxy import ipv6, watchdog
from node.proxy.ingress.haproxy.config_check import bisect_rejected, validate
from node.proxy.ingress.haproxy.files import ConfigDirectory
from node.proxy.ingress.haproxy.loader import Loader
from node.proxy.ingress.haproxy.process import worker_identity
from node.proxy.model import Target

log = logging.getLogger(__name__)

# Changes that come together are taken together.
BATCH = 0.2
# Seconds after which changed endpoints are in the configuration on disk too.
_SAVE_INTERVAL = 10.0
_STALE_AFTER = 20.0
_STALE_TTL = 60.0


@dataclass
class _Snapshot:
    """What one configuration is made of. A thread reads it while the informers go on."""

    ingresses: Sequence[Ingress]
    table: RoutingTable
    automatic: AcmeTable
    secrets: Mapping[Key, str]
    services: Services
    passwords: Mapping[Key, Mapping[str, str]]
    reservations: Reservations
    cluster: Cluster
    classes: Mapping[str, IngressClass]
    ipv6: bool

    def versions(self) -> dict[Source, object]:
        """The objects, each with a value that changes when it does."""
        listeners = defaultdict(list)
        for listener in (*self.table.listeners, *self.table.closed_listeners):
            listeners[listener.gateway].append(listener)
        return {
            **{Source("Gateway", key): value for key, value in listeners.items()},
            **{Source("Ingress", i.key): (i.spec, i.metadata.annotations) for i in self.ingresses},
            **{route_source(name): rules for name, rules in (self.table.routes | self.table.closed_routes).items()},
        }


class IngressServer:
    """Configures and runs HAProxy for the Ingresses and Gateways. Run it in a task.

    `ports` are the ports for HTTP and HTTPS, on all addresses of the host.
    """

    def __init__(
        self,
        client: Client,
        informers: Informers,
        folder: Path,
        ports: tuple[int, int],
        clock: Clock,
        *,
        live: LiveSettings,
        node: str = "",
    ) -> None:
        self._client = client
        # Not shared, so that they end with the proxy.
        self._ingresses = Informer(client, kinds.INGRESSES)
        self._classes = Informer(client, kinds.INGRESS_CLASSES)
        self._namespaces = informers.of(kinds.NAMESPACES)
        self._shared = NetworkInformers(informers)
        self._live = live
        self._cluster = live.current
        self._folder = ConfigDirectory(folder)
        self._routing = FollowedTable(client, TABLE, ENTRY, RoutingTable, self._folder, "table")
        self._acme = FollowedTable(client, acme.TABLE, acme.ENTRY, AcmeTable, self._folder, "acme")
        self._tables = (self._routing.informer, self._acme.informer)
        self._reach = Reach(self._cluster)
        self._loader = Loader(self._folder, ports, self._shared, self._reach)
        self._haproxy = self._loader.haproxy
        self.counters = self._loader.counters
        self.has_stopped = self._loader.has_stopped
        self._ports = ports
        self._clock = clock
        self._events = EventRecorder(client, "kybern-ingress", clock, host=node)
        self._reporter = Reporter(self._events, clock, folder / "warned")
        self._wake = asyncio.Event()
        self._loaded: Files | None = None
        # What the configuration depends on; None while it is compiled. What has changed meanwhile is looked at then.
        self._services: Services | None = None
        self._changed: set[Key | Address] = set()
        # The same for the configuration that is in force.
        self._served: Services | None = None
        # What HAProxy refuses: the object's version, and the complaint.
        self._rejected: dict[Source, tuple[object, str]] = {}
        self._problem: str | None = None
        # Called when `problem` has changed.
        self.on_change: Callable[[], None] = lambda: None
        watched = (self._ingresses, self._classes, *self._tables)
        self._endings = [informer.on_change(lambda old, new: self._wake.set()) for informer in watched]
        self._endings.append(self._namespaces.on_change(self._on_namespace))
        self._endings.append(self._shared.services.on_change(self._on_service))
        self._endings += self._shared.on_service_change(self._on_endpoints)
        self._watch = ReachWatch(informers, self._cluster, self._reach, self._on_endpoints)
        self._endings.append(self._watch.close)

    def close(self) -> None:
        """Stop following the shared informers."""
        for end in self._endings:
            end()

    @property
    def problem(self) -> str:
        """Why the proxy does not listen; empty while it does."""
        if self._problem is None:
            return "" if self._haproxy.running() else STARTING
        return self._problem

    def endpoints(self, service: Key) -> Mapping[str, Collection[Target]] | None:
        """Those to which it sends a Service's requests, by the name of the port. None until that is known."""
        return None if self._served is None else self._served.endpoints(service)

    def _set_problem(self, problem: str) -> None:
        if problem != self._problem:
            self._problem = problem
            self.on_change()

    def _on_namespace(self, old: Namespace | None, new: Namespace | None) -> None:
        if reservations_of(filter(None, [old])) != reservations_of(filter(None, [new])):
            self._wake.set()

    def _on_service(self, old: Service | None, new: Service | None) -> None:
        if self._services is None or any(self._services.depends_on(s) for s in (old, new) if s is not None):
            self._wake.set()

    def _on_endpoints(self, changed: Key | Address | None) -> None:
        """Those of a Service have changed, the pod behind an address, or who may reach which."""
        if changed is None:
            self._loader.all_endpoints_changed()
            self._wake.set()
            return
        if isinstance(changed, Key):
            self._loader.endpoints_changed(changed)
        if self._services is None:
            self._changed.add(changed)
            return
        for key in [changed] if isinstance(changed, Key) else list(self._services.listing(changed)):
            self._loader.endpoints_changed(key)
            if self._services.outdated(key):
                self._wake.set()

    async def run(self) -> None:
        """Serve until cancelled; HAProxy keeps running."""
        await asyncio.to_thread(self._folder.prepare, self._clock.now())
        self._loaded = None
        # After a reboot, the last good state is served before any master answers.
        last_good = await asyncio.to_thread(self._folder.current)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.counters.run(), name="ingress counters")
            tasks.create_task(self._loader.pump.run(), name="ingress access log")
            if self._haproxy.running():
                await self._loader.adopt()
            elif last_good:
                with contextlib.suppress(RoutingError):
                    await self._loading(self._loader.load())
            tasks.create_task(self._ingresses.run(), name="ingresses")
            tasks.create_task(self._classes.run(), name="ingress classes")
            shared = self._shared
            for informer in (self._ingresses, self._classes, self._namespaces, shared.services, shared.slices):
                await informer.synced()
            await self._watch.synced()
            for table in self._tables:
                tasks.create_task(table.run(), name="ingress table")
            tasks.create_task(self._loader.follow_endpoints(self._wake.set), name="ingress endpoints")
            tasks.create_task(self._events.run(), name="ingress events")
            tasks.create_task(self._follow_settings(self._live.current), name="ingress settings")
            tasks.create_task(watchdog.watch(self._haproxy, self._clock, self._reload), name="ingress watchdog")
            # Masters of a version without Gateways or ACME refuse to tell; Ingresses are served all the same.
            await wait_for_sync(self._tables)
            await self._serve(TlsSecrets(self._client, self._folder, tasks, self._wake.set))

    def _reload(self) -> None:
        log.warning("HAProxy has lost its socket or its pid file, so it is reloaded")
        self._loader.stale = True
        self._wake.set()

    async def _follow_settings(self, seen: Cluster) -> None:
        while True:
            seen = await self._live.changed(seen)
            self._wake.set()

    async def _serve(self, secrets: TlsSecrets) -> None:
        backoff, due = Backoff(base=0.5, cap=5.0), 0.0
        while True:
            self._wake.clear()
            began = self._clock.monotonic()
            if began >= due:
                # The cause may have been the host's, such as a lack of memory.
                self._rejected, due = {}, began + REPORT_INTERVAL / 2
            try:
                await self._update(secrets)
            except (RoutingError, OSError) as error:
                log.warning("Ingresses and Gateways are served as they were: %s", error)
                self._set_problem("" if self._haproxy.running() else str(error))
                if not self._problem:
                    cause = f"The node's proxy ignores changes to Ingresses and Gateways: {sentence(str(error))}."
                    problems().report(
                        Finding(reasons.INGRESS_STALE, cause, see_log()), after=_STALE_AFTER, ttl=_STALE_TTL
                    )
                await asyncio.sleep(backoff.next())
                continue
            problems().resolve(reasons.INGRESS_STALE)
            backoff = Backoff(base=0.5, cap=5.0)
            with self._haproxy.notifying_of_end(self._wake.set):
                await self._keep_files(due)
            await asyncio.sleep(BATCH)

    async def _keep_files(self, until: float) -> None:
        """Keep HAProxy's files up to date until that time, or until there is other work."""
        restore_at = self._clock.monotonic() + RESTORE_INTERVAL - _SAVE_INTERVAL / 2
        while self._haproxy.running() and not self._wake.is_set() and self._clock.monotonic() < until:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(until_tick(_SAVE_INTERVAL)):
                    await self._wake.wait()
            with contextlib.suppress(OSError):
                await self._loader.save_endpoints()
            if self._clock.monotonic() >= restore_at:
                restore_at += RESTORE_INTERVAL
                try:
                    await asyncio.to_thread(self._folder.restore)
                except OSError:
                    # The update meets the same error, and reports it.
                    return

    async def _update(self, secrets: TlsSecrets) -> None:
        await asyncio.to_thread(self._folder.restore)
        if self._loaded is not None and not self._haproxy.running():
            await self._loader.save_endpoints()
            await self._loading(self._loader.load())
        classes = {c.name: c for c in self._classes.all()}
        ingresses = sorted((i for i in self._ingresses.all() if is_ours(i, classes)), key=created_at)
        table, automatic = await self._routing.read(), await self._acme.read()
        users = await asyncio.to_thread(_users_of_secrets, ingresses, table)
        issued = [acme.secret_of(host) for host, state in automatic.certificates().items() if state.issued]
        logins = _password_secrets(ingresses)
        pems, errors = await secrets.read(users, issued, logins)
        await self._watch.refresh()
        by_key = {service.key: service for service in self._shared.services.all()}
        services = Services(by_key.get, self._reach, self._shared.slices_of, by_key.values())
        passwords = {key: secret.data for key in logins if (secret := secrets.get(key)) is not None}
        reservations = reservations_of(self._namespaces.all())
        cluster = self._live.current
        on_ipv6 = ipv6.listens(cluster, self._ports)
        snapshot = _Snapshot(
            ingresses, table, automatic, pems, services, passwords, reservations, cluster, classes, on_ipv6
        )
        self._services = None
        files = await self._apply(snapshot)
        self._services = self._served = services
        while self._changed:
            self._on_endpoints(self._changed.pop())
        messages_of = defaultdict(dict, {source: dict(messages) for source, messages in files.problems.items()})
        by_source = {Source("Ingress", ingress.key): ingress for ingress in ingresses}
        for key, error in errors.items():
            for source in users.get(key, ()):
                if not (
                    key in secrets.missing and source in by_source and stands_in(automatic, by_source[source], key)
                ):
                    messages_of[source].setdefault(reasons.CERTIFICATE_UNUSABLE, error)
        for source, (_, error) in self._rejected.items():
            messages_of[source][reasons.PROXY_REFUSED] = (
                f"HAProxy refuses it, so its rules answer with an error: {error}"
            )
        await self._reporter.report(_objects(ingresses, table), messages_of)

    async def _apply(self, snapshot: _Snapshot) -> Files:
        """Load the configuration, without the objects that HAProxy refuses."""
        versions = await asyncio.to_thread(snapshot.versions)
        self._rejected = {
            source: rejection for source, rejection in self._rejected.items() if versions.get(source) == rejection[0]
        }
        files = await asyncio.to_thread(self._compile, snapshot, self._rejected.keys())
        if files == self._loaded and not self._loader.stale:
            return files
        if await self._loader.adjust(files):
            self._loaded = files
            return files

        async def check(sources: Sequence[Source]) -> str:
            rejected = versions.keys() - set(sources)
            whole = rejected == self._rejected.keys()
            trial = files if whole else await asyncio.to_thread(self._compile, snapshot, rejected)
            return await validate(self._folder, (await asyncio.to_thread(self._folder.stage, trial)).text)

        if refused := await bisect_rejected([source for source in versions if source not in self._rejected], check):
            self._rejected |= {source: (versions[source], error) for source, error in refused.items()}
            files = await asyncio.to_thread(self._compile, snapshot, self._rejected.keys())
        if files != self._loaded or self._loader.stale:
            await self._loading(self._loader.switch(files))
            self._loaded = files
            log.info("serving %d Ingresses and %d HTTPRoutes", len(snapshot.ingresses), len(snapshot.table.routes))
        return files

    def _compile(self, snapshot: _Snapshot, rejected: Collection[Source]) -> Files:
        return compile_ingresses(
            snapshot.ingresses,
            snapshot.services,
            snapshot.secrets,
            folder=self._folder.path_in_config,
            ports=self._ports,
            passwords=snapshot.passwords,
            cluster=snapshot.cluster,
            classes=snapshot.classes,
            gateways=snapshot.table,
            automatic=snapshot.automatic,
            ipv6=snapshot.ipv6,
            reservations=snapshot.reservations,
            rejected=rejected,
            user=worker_identity(),
        )

    async def _loading(self, loading: Awaitable[None]) -> None:
        try:
            await loading
        except RoutingError as error:
            self._set_problem("" if self._haproxy.running() else str(error))
            raise
        self._set_problem("")


def _password_secrets(ingresses: Iterable[Ingress]) -> list[Key]:
    return [Key(i.namespace, name) for i in ingresses if (name := auth_secret(i.metadata.annotations, i.namespace))]


def _users_of_secrets(ingresses: Iterable[Ingress], table: RoutingTable) -> dict[Key, set[Source]]:
    users: dict[Key, set[Source]] = defaultdict(set)
    for listener in table.listeners:
        for key in listener.certificates:
            users[key].add(Source("Gateway", listener.gateway))
    for ingress in ingresses:
        for tls in (tls for tls in ingress.spec.tls if tls.secret_name):
            users[Key(ingress.namespace, tls.secret_name)].add(Source("Ingress", ingress.key))
    return users


def _objects(ingresses: Iterable[Ingress], table: RoutingTable) -> dict[Source, Object]:
    """What events can be about. Of Gateways and routes, the table holds just enough for that."""
    uids = {Source("Gateway", listener.gateway): listener.uid for listener in table.listeners}
    uids |= {route_source(name): origin.uid for name, origin in table.origins.items()}
    objects: dict[Source, Object] = {Source("Ingress", ingress.key): ingress for ingress in ingresses}
    for source, uid in uids.items():
        if uid:
            metadata = ObjectMeta(namespace=source.key.namespace, name=source.key.name, uid=uid)
            objects[source] = Object(api_version=f"{GROUP}/v1", kind=source.kind, metadata=metadata)
    return objects
