"""The admission chain: every write passes the mutating plugins, then validation, then the validating plugins."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Protocol

from kybern.api.resources import Registry
from kybern.config.models import Cluster
from master.admission.certificates import CertificateRequests
from master.admission.classes import DefaultClasses, Priorities, Runtimes
from master.admission.escalation import NoEscalation
from master.admission.hooks import MutatingHooks, ValidatingHooks
from master.admission.limits import DefaultLimits, Limits
from master.admission.mutating import Mutations
from master.admission.namespaces import NamespaceLifecycle
from master.admission.node_restriction import NodeRestriction
from master.admission.pod_certificates import PodCertificates
from master.admission.pod_security import PodSecurity
from master.admission.policies import Policies
from master.admission.quotas import Quotas
from master.admission.request import Admission
from master.admission.service_accounts import ServiceAccounts
from master.admission.tolerations import DefaultTolerations
from master.auth.authorizer import Authorizer
from master.storage.lookup import Lookup
from master.storage.store import Storage
from master.webhooks import Webhooks


class Plugin(Protocol):
    """One concern of admission."""

    async def admit(self, request: Admission) -> None:
        """Change the object, or refuse the write by raising a StatusError."""
        ...


class Chain:
    """The mutating and validating plugins, in order."""

    def __init__(
        self, mutating: Sequence[Plugin], validating: Sequence[Plugin] = (), hooks: Sequence[Plugin] = ()
    ) -> None:
        self._mutating = mutating
        self._validating = validating
        self._hooks = hooks
        self._asked = [*hooks, *(p for p in validating if isinstance(p, (Policies, ValidatingHooks)))]

    async def admit(self, request: Admission) -> None:
        """Run the built-in mutating plugins, then policies and webhooks, then the former again if needed.

        Raises:
            StatusError: a plugin refuses the write.
        """
        for plugin in self._mutating:
            await plugin.admit(request)
        for plugin in self._hooks:
            await plugin.admit(request)
        if request.changed:
            for plugin in self._mutating:
                await plugin.admit(request)

    async def consult(self, request: Admission) -> None:
        """Ask webhooks and policies about a connection, a Scale or the like; our own plugins are about objects.

        Raises:
            StatusError: one of them refuses it.
        """
        for plugin in self._asked:
            await plugin.admit(request)

    async def validate(self, request: Admission) -> None:
        """Run the validating plugins on the final object.

        Raises:
            StatusError: a plugin refuses the write.
        """
        for plugin in self._validating:
            await plugin.admit(request)


def standard(
    lookup: Lookup,
    authorizer: Authorizer,
    storage: Storage,
    registry: Registry,
    webhooks: Webhooks,
    cluster: Cluster,
    rng: Random,
) -> Chain:
    """The chain of an API server."""
    return Chain(
        [
            NamespaceLifecycle(lookup),
            NodeRestriction(),
            CertificateRequests(authorizer),
            ServiceAccounts(lookup, rng),
            DefaultTolerations(cluster.default_toleration_seconds),
            Priorities(lookup),
            Runtimes(lookup),
            DefaultLimits(lookup),
            DefaultClasses(lookup),
        ],
        [
            NoEscalation(authorizer),
            PodCertificates(lookup, authorizer),
            PodSecurity(lookup),
            Limits(lookup),
            Policies(lookup, registry, authorizer),
            ValidatingHooks(lookup, webhooks, authorizer, registry),
            # Last, so that nothing is charged for what another one refuses.
            Quotas(lookup, storage),
        ],
        [Mutations(lookup, registry, authorizer, MutatingHooks(lookup, webhooks, authorizer, registry))],
    )
