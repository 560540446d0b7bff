"""`/kybern/v1/summaries/NAME`: reads what a summary needs with the user's rights, and answers with JSON."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from datetime import datetime

import msgspec

from kybern.api import errors, offload, resources
from kybern.api.kinds.apps import DAEMON_SETS, DEPLOYMENTS, STATEFUL_SETS
from kybern.api.kinds.batch import CRON_JOBS, JOBS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.kinds.rbac import CLUSTER_ROLE_BINDINGS, ROLE_BINDINGS
from kybern.api.records import record_json
from kybern.api.records.backups import backup_state
from kybern.api.records.nodes import reboots
from kybern.api.records.users import accounts, credentials
from kybern.api.syntax import names
from kybern.api.types import Node, Object, Secret, acme, gateways
from kybern.api.types.rbac import RoleBinding
from kybern.bootstrap.certificates import ADMIN_USER
from kybern.clock import Clock
from kybern.config.live import LiveSettings
from kybern.config.rules.alerts import in_force
from kybern.explain.control_plane import ControlPlane
from master.auth.users import ACCOUNT_PREFIX, APISERVER
from master.control_plane_status import CONTROL_PLANE
from master.explain.cluster_state import AnyObject
from master.health.monitor import HealthMonitor
from master.interface import Authenticator, Handlers, User
from master.rest.summaries import applications, cluster, deploys, stakes, volumes
from master.rest.summaries.reader import Reader
from master.rest.summaries.workloads import Workload

_WORKLOADS = (DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS, CRON_JOBS, JOBS)
_WITH_OWN_PARAMETERS: Mapping[str, Callable[[Reader, Mapping[str, str], datetime], Awaitable[object]]] = {
    "deploys": deploys.answer,
    "rollbacks": deploys.rollbacks,
    "stakes": stakes.answer,
}


class SummaryHandler:
    """Makes the summaries."""

    def __init__(
        self,
        handlers: Handlers,
        authenticator: Authenticator,
        settings: LiveSettings,
        monitor: HealthMonitor | None,
        clock: Clock,
    ) -> None:
        self._handlers = handlers
        self._authenticator = authenticator
        self._settings = settings
        self._monitor = monitor
        self._clock = clock
        self._summaries: Mapping[str, Callable[[Reader, str], Awaitable[Mapping[str, object]]]] = {
            "applications": self._applications,
            "certificates": self._certificates,
            "machines": self._machines,
            "namespaces": self._namespaces,
            "silences": self._silences,
            "users": self._users,
        }

    async def get(self, user: User, name: str, query: Mapping[str, str]) -> bytes:
        """A summary. Its key `unseen` names what the user may not read.

        Raises:
            StatusError: when the request is invalid or forbidden, or an object cannot be read.
        """
        offload.set_tenant(user.name)
        reader = Reader(self._handlers, user)
        if name in _WITH_OWN_PARAMETERS:
            items = await _WITH_OWN_PARAMETERS[name](reader, query, self._clock.now())
            return msgspec.json.encode({"items": items, "unseen": reader.unseen})
        if name not in self._summaries:
            raise errors.no_such_path()
        namespace = query.get("namespace", "")
        if set(query) - {"namespace"} or (namespace and names.label(namespace)):
            raise errors.bad_request("the only parameter is `namespace`, and it must be the name of one")
        return msgspec.json.encode({**await self._summaries[name](reader, namespace), "unseen": reader.unseen})

    async def _applications(self, reader: Reader, namespace: str) -> Mapping[str, object]:
        listed = [each for kind in _WORKLOADS for each in await reader.visible(kind, Workload, namespace)]
        find = self._handlers.registry.find
        kinds = {
            "Service": resources.SERVICES,
            "Ingress": resources.INGRESSES,
            "HTTPRoute": find(gateways.GROUP, "v1", "httproutes"),
            "Gateway": find(gateways.GROUP, "v1", "gateways"),
        }
        network = {kind: await reader.visible(resource, AnyObject, namespace) for kind, resource in kinds.items()}
        claims = await reader.visible(PERSISTENT_VOLUME_CLAIMS, AnyObject, namespace)
        stored = await reader.visible(PERSISTENT_VOLUMES, AnyObject) if claims else []
        state = await reader.record(backup_state.NAME) if claims else {}
        has_node_ports = any(service.wanted.get("type") == "NodePort" for service in network["Service"])
        nodes = await reader.visible(resources.NODES, Node) if has_node_ports else []
        certified = await self._certified_hosts()
        settings, now = self._settings.current.volume_backup, self._clock.now()
        is_drill = self._settings.current.drill

        def summarize() -> Mapping[str, object]:
            # A CronJob stands for its Jobs.
            workloads = [each for each in listed if each.kind != JOBS.kind or each.controller is None]
            data = list(volumes.of_claims(claims, stored, workloads, state, settings, now, is_drill=is_drill))
            data += volumes.of_folders(workloads)
            node_address = next((cluster.address_of(node) for node in nodes if node.ready), "")
            sites = applications.sites_of(network, certified, node_address)
            return {
                "applications": applications.applications_of(workloads, network["Service"], sites, data),
                "volumes": data,
                "sites": sites,
                "hasDestination": bool(settings.destination),
            }

        return await offload.run_in_worker(summarize)

    async def _certified_hosts(self) -> set[str]:
        """Read with the server's rights, since anybody can see on port 443 whether a host has a certificate."""
        data = await Reader(self._handlers, APISERVER).record(acme.TABLE.name)
        table = record_json.decode(data.get(acme.ENTRY), acme.AcmeTable) or acme.AcmeTable()
        return {host for host in (*table.hosts, *table.covered) if (state := table.state(host)) and state.issued}

    async def _plane(self, reader: Reader) -> ControlPlane:
        try:
            await self._handlers.visit(reader.user, "get", CONTROL_PLANE)
        except errors.StatusError as error:
            if error.reason != errors.Reason.FORBIDDEN:
                raise
            reader.unseen.append("masters")
            return ControlPlane({}, {})
        return await self._monitor.plane() if self._monitor is not None else ControlPlane({}, {})

    async def _machines(self, reader: Reader, _namespace: str) -> Mapping[str, object]:
        nodes = await reader.all(resources.NODES, Node)
        try:
            state = reboots.state_of(await reader.record(reboots.NAME))
        except msgspec.DecodeError:
            state = reboots.State()
            reader.unseen.append(reboots.NAME)
        return {"items": list(cluster.machines_of(await self._plane(reader), nodes, state))}

    async def _certificates(self, reader: Reader, namespace: str) -> Mapping[str, object]:
        secrets = await reader.all(resources.SECRETS, Secret, namespace, "type=kubernetes.io/tls")
        items = await offload.run_in_worker(lambda: list(cluster.site_certificates(secrets)))
        items += cluster.own_certificates(await self._plane(reader))
        return {"items": sorted(items, key=lambda certificate: certificate.expires)}

    async def _silences(self, reader: Reader, _namespace: str) -> Mapping[str, object]:
        # That page has all settings.
        await self._handlers.visit(reader.user, "get", "/configz")
        silences = self._settings.current.alerts.silences
        return {"items": {name: each for name, each in silences.items() if in_force(each, self._clock.now())}}

    async def _users(self, reader: Reader, _namespace: str) -> Mapping[str, object]:
        listed = await reader.all(resources.SERVICE_ACCOUNTS, Object, credentials.USERS_NAMESPACE)
        bindings = [b for kind in (CLUSTER_ROLE_BINDINGS, ROLE_BINDINGS) for b in await reader.all(kind, RoleBinding)]
        key_set = msgspec.json.decode(self._authenticator.published(accounts.KEYS_PATH) or b'{"keys": []}')
        now = self._clock.now()
        revocations = await reader.record(credentials.REVOCATIONS)
        users = await offload.run_in_worker(lambda: accounts.users_of(listed, bindings, key_set, now, revocations))
        return {"items": users if reader.unseen else [*users, accounts.shared_key_user(ADMIN_USER, revocations)]}

    async def _namespaces(self, reader: Reader, _namespace: str) -> Mapping[str, object]:
        """The namespaces in which a binding names the user, who may be unable to list namespaces."""
        own = {("User", reader.user.name), *(("Group", group) for group in reader.user.groups)}

        def names_user(binding: RoleBinding) -> bool:
            return any(
                f"{ACCOUNT_PREFIX}{subject.namespace or binding.namespace}:{subject.name}" == reader.user.name
                if subject.kind == "ServiceAccount"
                # A right that everybody has does not make a namespace the user's own.
                else (subject.kind, subject.name) in own and subject.name != "system:authenticated"
                for subject in binding.subjects
            )

        bindings = await Reader(self._handlers, APISERVER).all(ROLE_BINDINGS, RoleBinding)
        return {"items": await offload.run_in_worker(lambda: sorted({b.namespace for b in bindings if names_user(b)}))}
