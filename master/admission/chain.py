"""The admission chain: every write passes the mutating plugins, then validation, then the validating plugins."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from random import Random
from typing import Protocol

from kybern.api.resources import Registry, Resource
from kybern.clock import Clock, SystemClock
from kybern.config.live import LiveSettings
from master.admission import heartbeats, skipped
from master.admission.attributes import AdmissionRequest
from master.admission.plugins.certificates import CertificateAdmission
from master.admission.plugins.cloud_nodes import CloudNodes
from master.admission.plugins.cluster_settings import ClusterSettings, RetentionStamps
from master.admission.plugins.compose_node_ports import ComposeNodePorts
from master.admission.plugins.copied_workloads import CopiedWorkloads
from master.admission.plugins.default_classes import DefaultClasses, PriorityAdmission, RuntimeClassAdmission
from master.admission.plugins.default_tolerations import DefaultTolerationSeconds
from master.admission.plugins.device_claims import DeviceAdminAccess
from master.admission.plugins.external_ips import ExternalIps
from master.admission.plugins.k3s_warnings import K3sWarnings
from master.admission.plugins.limit_ranger import LimitRanger, LimitRangerDefaults
from master.admission.plugins.made_by import LedgerAdmission, MadeByStamps
from master.admission.plugins.mountable_secrets import MountableSecrets
from master.admission.plugins.namespace_grants import NamespaceGrants
from master.admission.plugins.namespace_images import NamespaceImages
from master.admission.plugins.namespace_lifecycle import NamespaceLifecycle
from master.admission.plugins.network_policies import PoliciesForTheProxy
from master.admission.plugins.node_claims import NodeClaims
from master.admission.plugins.node_restriction import NodeRestriction
from master.admission.plugins.pod_certificates import PodCertificates
from master.admission.plugins.pod_security import PodSecurity
from master.admission.plugins.pod_topology import PodTopologyLabels
from master.admission.plugins.rbac_escalation import RbacEscalationCheck
from master.admission.plugins.requests import RequestGate
from master.admission.plugins.resource_quota import ResourceQuotaAdmission
from master.admission.plugins.route_claims import RouteClaims
from master.admission.plugins.service_account import ServiceAccountAdmission
from master.admission.plugins.tenant_events import TenantEvents
from master.admission.policy.mutating import MutatingPolicyAdmission
from master.admission.policy.validating import ValidatingPolicyAdmission
from master.admission.webhook.dispatcher import MutatingWebhookAdmission, ValidatingWebhookAdmission
from master.auth.authorizer import Authorizer
from master.auth.ledger import Ledgers
from master.storage.lookup import Lookup
from master.storage.store import Storage
from master.webhooks import Webhooks


class Plugin(Protocol):
    """One concern of admission. A plugin that lists resources in an attribute `only_for` sees only their writes."""

    async def admit(self, request: AdmissionRequest) -> None:
        """Change the object, or refuse the write by raising a StatusError."""
        ...


class _Phase:
    """The plugins of one phase by resource, so that a write costs nothing in those that are about other resources."""

    def __init__(self, plugins: Sequence[Plugin]) -> None:
        scopes: list[tuple[Plugin, Sequence[Resource]]] = [(one, getattr(one, "only_for", ())) for one in plugins]
        self._general = [plugin for plugin, scope in scopes if not scope]
        self._by_resource = {
            resource: [plugin for plugin, scope in scopes if not scope or resource in scope]
            for _, listed in scopes
            for resource in listed
        }

    def plugins_for(self, resource: Resource) -> Sequence[Plugin]:
        return self._by_resource.get(resource, self._general)


class Chain:
    """The mutating and validating plugins, in order."""

    def __init__(
        self, mutating: Sequence[Plugin], validating: Sequence[Plugin] = (), hooks: Sequence[Plugin] = ()
    ) -> None:
        self._mutating = _Phase(mutating)
        self._validating = _Phase(validating)
        self._hooks = hooks
        self._dynamic_plugins = [
            *hooks,
            *(p for p in validating if isinstance(p, (ValidatingPolicyAdmission, ValidatingWebhookAdmission))),
        ]
        # Returns once the cache that the plugins read is recent; raises a 503 if it cannot catch up.
        self.wait_for_cache: Callable[[], Awaitable[None]] | None = None

    async def _check_cache(self, request: AdmissionRequest) -> None:
        if self.wait_for_cache is not None and not heartbeats.is_system_lease(request):
            await self.wait_for_cache()

    async def admit(self, request: AdmissionRequest) -> None:
        """Run the built-in mutating plugins, then policies and webhooks, then the former again if needed.

        Raises:
            StatusError: a plugin refuses the write.
        """
        await self._check_cache(request)
        for plugin in self._mutating.plugins_for(request.resource):
            await plugin.admit(request)
        for plugin in self._hooks:
            await plugin.admit(request)
        if request.changed:
            for plugin in self._mutating.plugins_for(request.resource):
                await plugin.admit(request)

    async def consult(self, request: AdmissionRequest) -> None:
        """Ask webhooks and policies about a connection, a Scale or the like; our own plugins are about objects.

        Raises:
            StatusError: one of them refuses it.
        """
        await self._check_cache(request)
        for plugin in self._dynamic_plugins:
            await plugin.admit(request)

    async def validate(self, request: AdmissionRequest) -> None:
        """Run the validating plugins on the final object.

        Raises:
            StatusError: a plugin refuses the write.
        """
        for plugin in self._validating.plugins_for(request.resource):
            await plugin.admit(request)


def default_chain(
    lookup: Lookup,
    authorizer: Authorizer,
    storage: Storage,
    registry: Registry,
    webhooks: Webhooks,
    settings: LiveSettings,
    rng: Random,
    clock: Clock | None = None,
) -> Chain:
    """The chain of an API server."""
    skipped.resolve_on_change(lookup)
    return Chain(
        [
            NamespaceLifecycle(lookup),
            NodeRestriction(lookup),
            NodeClaims(lookup),
            CloudNodes(settings),
            CertificateAdmission(authorizer, clock or SystemClock()),
            ServiceAccountAdmission(lookup, rng),
            DefaultTolerationSeconds(settings),
            PriorityAdmission(lookup),
            RuntimeClassAdmission(lookup),
            PodTopologyLabels(lookup),
            LimitRangerDefaults(lookup),
            DefaultClasses(lookup),
            ComposeNodePorts(settings),
            RouteClaims(clock or SystemClock()),
            MadeByStamps(),
            TenantEvents(authorizer),
            RequestGate(lookup, authorizer),
            RetentionStamps(settings.current, clock or SystemClock()),
        ],
        [
            RbacEscalationCheck(authorizer),
            PodCertificates(lookup, authorizer),
            PodSecurity(lookup, authorizer.roles),
            NamespaceImages(lookup, authorizer),
            MountableSecrets(lookup),
            DeviceAdminAccess(lookup),
            CopiedWorkloads(lookup),
            ExternalIps(lookup, settings),
            PoliciesForTheProxy(lookup, settings),
            ClusterSettings(lookup, authorizer, settings.current),
            NamespaceGrants(authorizer),
            LimitRanger(lookup),
            K3sWarnings(lookup),
            ValidatingPolicyAdmission(lookup, registry, authorizer),
            ValidatingWebhookAdmission(lookup, webhooks, authorizer, registry),
            LedgerAdmission(lookup, Ledgers(storage, clock or SystemClock())),
            # Last, so that nothing is charged for what another one refuses.
            ResourceQuotaAdmission(lookup, storage),
        ],
        [
            MutatingPolicyAdmission(
                lookup, registry, authorizer, MutatingWebhookAdmission(lookup, webhooks, authorizer, registry)
            )
        ],
    )
