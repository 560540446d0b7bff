"""Orders and renews certificates. Writes three ConfigMaps and the certificates' Secrets, all in kube-system.

Nodes answer the challenges of HTTP-01, show the certificates, and report the table's problems on Ingresses and routes.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import importlib
import logging
import math
from base64 import b64decode, b64encode
from collections.abc import Collection, Mapping, Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, TypeVar

import msgspec

from kybern import reasons
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.records.backups import drills
from kybern.api.records.ingress.host_ownership import reservations_of
from kybern.api.resources import Resource
from kybern.api.types import acme, gateways
from kybern.api.types.acme import CERT_MANAGER, TABLE, AcmeTable, Attempts, HostState, secret_of
from kybern.api.types.base import Object, View
from kybern.api.types.ingresses import RESERVED_HOSTS, SERVING, is_ours, proxy_listens, proxy_ports, proxy_problem
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.events import WARNING
from kybern.client.kinds import Kind
from kybern.clock import rfc3339
from kybern.config.models import Acme, AcmeDns
from kybern.document import Document
from kybern.key import Key
from kybern.problems import FindingSet
from kybern.struct import replace
from master.controllers.network.acme import budget, keys, schedule, self_check
from master.controllers.network.acme.budget import Budgets, Ledger, Order
from master.controllers.network.acme.dns01.provider import Provider, ProviderError
from master.controllers.network.acme.dns01.solver import RecordLedger, Solver
from master.controllers.network.acme.findings import held_up, left_behind
from master.controllers.network.acme.hosts import Needed, needed_hosts
from master.controllers.network.acme.renewal_info import RenewalInfo
from master.controllers.network.acme.schedule import ACCOUNT_BACKOFF, ORDER_BACKOFF, AcmeError

if TYPE_CHECKING:
    from master.controllers.network.acme.protocol import Account, Certificate

log = logging.getLogger(__name__)

V = TypeVar("V", bound=View)

ACCOUNT = Key(TABLE.namespace, "kybern-acme-account")
# The ConfigMap with what each namespace has ordered. Nodes do not need it, and the table may fill its own.
LEDGER = Key(TABLE.namespace, "kybern-acme-budget")
# The ConfigMap with the TXT records that are yet to be deleted.
RECORDS = Key(TABLE.namespace, "kybern-acme-records")
# Annotations of a certificate's Secret. One without them is somebody else's, and is served but never written.
DIRECTORY = "kybern.io/acme-directory"
RENEW_AT = "kybern.io/renew-at"
EXPIRES_AT = "kybern.io/expires-at"
# The names in a wildcard's certificate, separated by commas.
NAMES = "kybern.io/acme-names"
MAX_PARALLEL_ORDERS = 4
# Timers stand still while a machine sleeps, and do not follow a clock that is set.
_MAX_WAIT = 3600.0
_RECHECK_INTERVAL = 10.0
_BATCH = 0.2


class AcmeController(Controller):
    """There is one key: all hosts share an account and a table."""

    name = "acme-controller"
    workers = 1

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._settings = context.settings
        self.settings_key = TABLE
        self._named_secrets: set[Key] = set()
        self._ingresses = self.watch(kinds.INGRESSES, self._if_on, delay=_BATCH)
        self._classes = self.watch(kinds.INGRESS_CLASSES, self._if_on)
        self._namespaces = self.watch(kinds.NAMESPACES, self._if_on, facts=_grants)
        self._nodes = self.watch(kinds.NODES, self._if_on, facts=proxy_listens, delay=_BATCH)
        self._definitions = self.watch(kinds.CUSTOM_RESOURCE_DEFINITIONS, self._if_on, facts=lambda _: None)
        self._maps = self.watch(
            Kind(resources.CONFIG_MAPS, Object),
            lambda m: [TABLE] if m.key in (TABLE, LEDGER, RECORDS, gateways.TABLE) else [],
        )
        self._secrets = self.watch(Kind(resources.SECRETS, Object), self._if_concerned, delay=_BATCH)
        self._stored: AcmeTable | None = None
        self._findings, self._leftovers = FindingSet(), FindingSet()
        self._namespaces_by_host: Mapping[str, Sequence[str]] = {}
        self._invalid_factors: set[tuple[str, str]] = set()
        # Issued, but not stored yet, with their annotations: ordering them again would count against its limits.
        self._unsaved: dict[str, tuple[Certificate, dict[str, str]]] = {}
        self._renewal_info = RenewalInfo(self._chain)

    def _if_on(self, _: Object) -> list[Key]:
        return [TABLE] if self._settings.current.acme.email else []

    def _if_concerned(self, secret: Object) -> list[Key]:
        ours = secret.key in (ACCOUNT, self._credentials()) or acme.is_certificate_secret(secret.key)
        return self._if_on(secret) if ours or secret.key in self._named_secrets else []

    async def reconcile(self, key: Key) -> float | None:
        """Delete the records of earlier challenges, publish the hosts, then order the certificates that are due."""
        settings = self._settings.current.acme
        self._stored = await self._read(TABLE, acme.ENTRY, AcmeTable)
        if self._unsaved and settings.email:
            await self._save()
        solver, cleaning = await self._solver(settings.dns), math.inf
        # A drill's ledger lists the records of the original's orders.
        if not self._settings.current.drill:
            await solver.clean(schedule.digest_of(settings, self._credentials_revision()), self._now())
            self._leftovers.replace(left_behind(solver.ledger, RECORDS))
            if solver.ledger.records:
                cleaning = max(solver.ledger.attempts.next_attempt - self._now(), _BATCH)
        wait = min(cleaning, await self._certify(settings, solver) if settings.email else await self._keep_serving())
        return None if math.isinf(wait) else wait

    async def _keep_serving(self) -> float:
        """While ACME is off, only the certificates that exist stay in the table."""
        if (table := self._stored) is not None:
            issued = {host: HostState(issued=True) for host, state in table.certificates().items() if state.issued}
            await self._publish(replace(_with_states(table, issued, table.covered), thumbprint="", over_limit=()))
        return math.inf

    async def _certify(self, settings: Acme, solver: Solver) -> float:
        """Returns the seconds until there is more to do."""
        needed = await self._needed(settings)
        self._namespaces_by_host = needed.hosts
        stored, revision = self._stored or AcmeTable(), self._credentials_revision()
        table = schedule.carried_over(stored, settings, set(needed.hosts), self._now(), revision)
        if solver.unusable or not table.provider.failures:
            table = replace(table, provider=Attempts(error=solver.unusable if settings.dns.provider else ""))
        await self._remove_expired(needed.hosts)
        budgets = await self._budgets(settings)
        if self._settings.current.drill:
            account = Attempts(error=drills.withheld("orders no certificate"))
            await self._publish(self._with_hosts(replace(table, account=account), needed, settings, budgets))
            return _MAX_WAIT
        try:
            account_key = await self._account_key() if needed.hosts else b""
            thumbprint = await asyncio.to_thread(keys.thumbprint, account_key) if account_key else ""
        except ValueError as error:
            problem = f"the key in Secret {ACCOUNT} is unusable ({error}): restore it, or delete it for a new account"
            account = Attempts(error=problem[: schedule.MAX_ERROR_LENGTH])
            await self._publish(self._with_hosts(replace(table, account=account), needed, settings, budgets))
            return math.inf
        table = self._with_hosts(replace(table, thumbprint=thumbprint), needed, settings, budgets)
        await self._publish(table)
        now, states = self._now(), table.certificates()
        starts = {host: self._start(table, host, needed, settings) for host in needed.hosts}
        if solver.unusable:
            # Nothing tells when the library has been installed.
            starts |= {host: max(start, now + _RECHECK_INTERVAL) for host, start in starts.items() if states[host].dns}
        listening = any(map(proxy_listens, self._nodes.all()))
        due = [host for host in starts if starts[host] <= now and (listening or states[host].dns)]
        # Hosts that keep failing must not hold up the others.
        due.sort(key=lambda host: table.orders.get(host, Attempts()).failures)
        orders = budgets.choose([o for h in due for o in self._orders(h, needed, settings)], MAX_PARALLEL_ORDERS, now)
        if not orders:
            later = (max(start, states[host].waits_until) for host, start in starts.items())
            wait = min([_MAX_WAIT, *(time - now for time in later if time > now)])
            return min(wait, await self._renew_early(needed, settings))
        table = await self._order(table, orders, needed, settings, account_key, budgets, solver)
        await self._save()
        await self._publish(self._with_hosts(table, needed, settings, budgets))
        return _BATCH

    async def _renew_early(self, needed: Needed, settings: Acme) -> float:
        """Bring the renewals forward that the CA asks for. Returns the seconds until it is asked again."""
        now = self._now()
        planned = {
            host: time for host in needed.hosts if now < (time := self._renewal(host, needed, settings)) < math.inf
        }
        for host, time in (await self._renewal_info.urgent(planned, settings, now)).items():
            if time < planned[host]:
                log.info("the CA asks for an early renewal of the certificate for %s", host)
                key, patch = secret_of(host), {"metadata": {"annotations": {RENEW_AT: _text(time)}}}
                await self.client.patch(resources.SECRETS, key.name, patch, key.namespace)
        return max(self._renewal_info.next_time - now, _BATCH)

    async def _chain(self, host: str) -> bytes:
        key = secret_of(host)
        secret = kinds.SECRETS.read(await self.client.get(resources.SECRETS, key.name, key.namespace))
        return b64decode(secret.data.get("tls.crt", ""))

    def _credentials(self) -> Key:
        return Key(TABLE.namespace, self._settings.current.acme.dns.credentials_secret)

    def _credentials_revision(self) -> int:
        secret = self._secrets.get(self._credentials())
        return 0 if secret is None else secret.revision

    async def _solver(self, settings: AcmeDns) -> Solver:
        provider: Provider | ProviderError = ProviderError("acme.dns.provider is not set")
        if settings.provider:
            key, data = self._credentials(), None
            if self._secrets.get(key) is not None:
                data = kinds.SECRETS.read(await self.client.get(resources.SECRETS, key.name, key.namespace)).data
            try:
                provider = await asyncio.to_thread(Provider, settings, data)
            except ProviderError as error:
                provider = error
        ledger = await self._read(RECORDS, acme.ENTRY, RecordLedger)
        return Solver(settings, provider, ledger or RecordLedger(), functools.partial(self._store, RECORDS))

    def _now(self) -> float:
        return self.clock.now().timestamp()

    async def _needed(self, settings: Acme) -> Needed:
        routing = await self._read(gateways.TABLE, gateways.ENTRY, gateways.RoutingTable) or gateways.RoutingTable()
        classes = {c.name: c for c in self._classes.all()}
        ingresses = [i for i in self._ingresses.all() if is_ours(i, classes)]
        self._named_secrets = {Key(i.namespace, tls.secret_name) for i in ingresses for tls in i.spec.tls}
        present = {key for key in self._named_secrets if self._secrets.get(key) is not None} | routing.certificates
        issued = {secret.key for secret in self._secrets.all() if acme.is_certificate_secret(secret.key)}
        names = {key: self._names_in(key) for key in issued}
        return await asyncio.to_thread(
            needed_hosts,
            ingresses,
            routing,
            (present | issued).__contains__,
            reservations=reservations_of(self._namespaces.all()),
            cert_manager=self._definitions.get(CERT_MANAGER) is not None,
            public=".letsencrypt.org/" in settings.directory,
            dns=settings.dns,
            certifies=lambda wildcard, name: name in names.get(secret_of(wildcard), ()),
        )

    def _names_in(self, key: Key) -> list[str]:
        secret = self._secrets.get(key)
        return [] if secret is None else secret.metadata.annotations.get(NAMES, "").split(",")

    async def _budgets(self, settings: Acme) -> Budgets:
        factors, invalid = {}, set()
        for namespace in self._namespaces.all():
            text = namespace.metadata.annotations.get(acme.BUDGET_FACTOR, "1")
            try:
                factors[namespace.name] = budget.parse_factor(text)
            except ValueError as error:
                invalid.add((namespace.uid, text))
                if (namespace.uid, text) not in self._invalid_factors:
                    self.events.record(namespace, reasons.INVALID_ANNOTATION, str(error), type=WARNING)
        self._invalid_factors = invalid
        ledger = await self._read(LEDGER, acme.ENTRY, Ledger)
        return Budgets(ledger or Ledger(), settings.directory, factors)

    def _orders(self, host: str, needed: Needed, settings: Acme) -> list[Order]:
        """The host's next order, once for each namespace that can pay for it."""
        secret = self._secrets.get(secret_of(host))
        renewal = secret is not None and secret.metadata.annotations.get(DIRECTORY) == settings.directory
        return [Order(host, namespace, renewal) for namespace in needed.hosts[host]]

    def _renewal(self, host: str, needed: Needed, settings: Acme) -> float:
        """When the host needs a new certificate."""
        if host in self._unsaved:
            return math.inf
        secret = self._secrets.get(secret_of(host))
        if secret is None:
            return 0.0
        if (directory := secret.metadata.annotations.get(DIRECTORY)) is None:
            return math.inf
        complete = set(needed.names[host]) <= {host, *self._names_in(secret.key)}
        return _time(secret, RENEW_AT) if directory == settings.directory and complete else 0.0

    def _start(self, table: AcmeTable, host: str, needed: Needed, settings: Acme) -> float:
        """When the host's next order may be made."""
        waits = (table.account.next_attempt, table.orders.get(host, Attempts()).next_attempt)
        provider = table.provider.next_attempt if settings.dns.applies_to(host) else 0.0
        return max(self._renewal(host, needed, settings), provider, *waits)

    def _with_hosts(self, table: AcmeTable, needed: Needed, settings: Acme, budgets: Budgets) -> AcmeTable:
        hosts, orders, now = {}, dict(table.orders), self._now()
        for host in sorted(needed.hosts):
            due = self._renewal(host, needed, settings) <= now
            if not due and host not in self._unsaved:
                orders.pop(host, None)
            room = min(map(budgets.room_at, self._orders(host, needed, settings))) if due else 0
            issued = self._secrets.get(secret_of(host)) is not None
            hosts[host] = HostState(issued, due, room if room > now else 0, settings.dns.applies_to(host))
        return replace(_with_states(table, hosts, needed.covered), orders=orders, over_limit=needed.over_limit)

    async def _order(
        self,
        table: AcmeTable,
        orders: Sequence[Order],
        needed: Needed,
        settings: Acme,
        key: bytes,
        budgets: Budgets,
        solver: Solver,
    ) -> AcmeTable:
        """Returns the table with the failures."""
        hosts = {order.host: solver if settings.dns.applies_to(order.host) else None for order in orders}
        await asyncio.to_thread(importlib.import_module, f"{__package__}.protocol")
        from master.controllers.network.acme import protocol  # noqa: PLC0415 - not loaded while unused

        async with contextlib.AsyncExitStack() as stack:
            try:
                account = await stack.enter_async_context(protocol.open_account(settings, key))
            except AcmeError as error:
                log.warning("no account with %s: %s", settings.directory, error)
                attempt = schedule.begun(table.account, ACCOUNT_BACKOFF, self._now())
                return replace(table, account=schedule.failed(attempt, error, self._now()))
            serving = (
                n for n in self._nodes.all() if SERVING in n.metadata.labels and n.ready and not proxy_problem(n)
            )
            proxies = [(node.internal_ip, proxy_ports(node)["HTTP"]) for node in serving]
            by_http = (host for host in hosts if hosts[host] is None)
            await asyncio.gather(*(self_check.wait_for_proxies(proxies, host, table.thumbprint) for host in by_http))
            begun = {h: schedule.begun(table.orders.get(h, Attempts()), ORDER_BACKOFF, self._now()) for h in hosts}
            table = replace(table, account=Attempts(), orders=table.orders | begun)
            for order in orders:
                budgets.charge(order, self._now())
            await self._store(LEDGER, budgets.ledger(self._now()))
            await self._publish(table)
            async with asyncio.TaskGroup() as tasks:
                attempts = {
                    h: tasks.create_task(self._order_one(account, needed.names[h], hosts[h], begun[h], settings))
                    for h in hosts
                }
        if solver.failure is not None:
            attempt = schedule.begun(table.provider, schedule.PROVIDER_BACKOFF, self._now())
            table = replace(table, provider=schedule.failed(attempt, solver.failure, self._now()))
        elif any(hosts.values()):
            table = replace(table, provider=Attempts())
        for order in orders:
            budgets.settle(order, self._now(), issued=order.host in self._unsaved)
        await self._store(LEDGER, budgets.ledger(self._now()))
        return replace(table, orders=table.orders | {host: task.result() for host, task in attempts.items()})

    async def _order_one(
        self, account: Account, names: Sequence[str], solver: Solver | None, attempt: Attempts, settings: Acme
    ) -> Attempts:
        host = names[0]
        marks = {DIRECTORY: settings.directory} | ({NAMES: ",".join(names)} if host.startswith("*") else {})
        try:
            self._unsaved[host] = (await account.order(names, solver), marks)
        except AcmeError as error:
            log.warning("no certificate for %s: %s", host, error)
            return schedule.failed(attempt, error, self._now())
        log.info("obtained a certificate for %s", host)
        return attempt

    async def _save(self) -> None:
        for host, (certificate, marks) in list(self._unsaved.items()):
            key = secret_of(host)
            renewal = schedule.renewal_time(certificate.not_before, certificate.not_after, self._now())
            annotations = {RENEW_AT: _text(renewal), EXPIRES_AT: _text(certificate.not_after)}
            metadata = {"name": key.name, "annotations": annotations | marks}
            data = {"tls.crt": b64encode(certificate.chain).decode(), "tls.key": b64encode(certificate.key).decode()}
            await self._write(resources.SECRETS, {"metadata": metadata, "type": "kubernetes.io/tls", "data": data})
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self.cache_wait):
                    await self._secrets.reached(self.client.written[resources.SECRETS])
            del self._unsaved[host]

    async def _remove_expired(self, hosts: Collection[str]) -> None:
        """A certificate outlives its Ingress: CAs limit how often they issue the same one."""
        used = set(map(secret_of, hosts))
        for secret in [s for s in self._secrets.all() if acme.is_certificate_secret(s.key) and s.key not in used]:
            if DIRECTORY in secret.metadata.annotations and _time(secret, EXPIRES_AT) < self._now():
                await self.client.delete(resources.SECRETS, secret.name, secret.namespace, uid=secret.uid)

    async def _account_key(self) -> bytes:
        try:
            secret = kinds.SECRETS.read(await self.client.get(resources.SECRETS, ACCOUNT.name, ACCOUNT.namespace))
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
            key = keys.new_key()
            document = {"metadata": {"name": ACCOUNT.name}, "data": {"tls.key": b64encode(key).decode()}}
            await self.client.create(resources.SECRETS, document, ACCOUNT.namespace)
            return key
        return b64decode(secret.data.get("tls.key", "")) or b"none"

    async def _read(self, key: Key, entry: str, view: type[V]) -> V | None:
        """A table in a ConfigMap; None if there is none, or somebody has damaged it."""
        if self._maps.get(key) is None:
            return None
        stored = kinds.CONFIG_MAPS.read(await self.client.get(resources.CONFIG_MAPS, key.name, key.namespace))
        try:
            return msgspec.json.decode(stored.data.get(entry, ""), type=view)
        except msgspec.DecodeError as error:
            log.warning("ConfigMap %s cannot be read: %s", key, error)
            return None

    async def _publish(self, table: AcmeTable) -> None:
        self._findings.replace(() if self._settings.current.drill else held_up(table, self._namespaces_by_host))
        if table != self._stored:
            await self._store(TABLE, table)
            self._stored = table

    async def _store(self, key: Key, table: View) -> None:
        data = {acme.ENTRY: msgspec.json.encode(table).decode()}
        await self._write(resources.CONFIG_MAPS, {"metadata": {"name": key.name}, "data": data})

    async def _write(self, resource: Resource, document: Document) -> None:
        try:
            await self.client.patch(resource, document["metadata"]["name"], document, TABLE.namespace)
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
            await self.client.create(resource, document, TABLE.namespace)


def _with_states(table: AcmeTable, states: Mapping[str, HostState], covered: Mapping[str, str]) -> AcmeTable:
    wildcards = {name: state for name, state in states.items() if name.startswith("*")}
    hosts = {name: state for name, state in states.items() if name not in wildcards}
    return replace(
        table, hosts=hosts, wildcards=wildcards, covered={h: w for h, w in covered.items() if w in wildcards}
    )


def _grants(namespace: Object) -> tuple[str | None, ...]:
    return tuple(map(namespace.metadata.annotations.get, (RESERVED_HOSTS, acme.BUDGET_FACTOR)))


def _text(time: float) -> str:
    return rfc3339(datetime.fromtimestamp(time, UTC))


def _time(secret: Object, annotation: str) -> float:
    """0 if it cannot be read."""
    try:
        return datetime.fromisoformat(secret.metadata.annotations.get(annotation, "")).timestamp()
    except ValueError:
        return 0.0
