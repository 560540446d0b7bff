"""What all handlers of one API server share."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

from kybern.api import errors
from kybern.api.resources import Registry
from kybern.api.selectors import Operator
from kybern.clock import Clock
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster
from master.admission.chain import Chain
from master.apiserver.crd_handler import CrdHandler
from master.apiserver.registry.allocator import Allocator
from master.apiserver.registry.event_leases import EventLeases
from master.apiserver.reviews import ReviewHandlers
from master.auth.attributes import AccessRequest
from master.auth.authorizer import Authorizer
from master.auth.ledger import Ledgers
from master.auth.service_account_tokens import TokenSigner
from master.auth.standing import Standing
from master.interface import Target, User
from master.storage.cache.cacher import Cacher
from master.storage.cache.selection import Selection
from master.storage.lookup import Lookup
from master.storage.store import Storage
from master.usage.scraper import Scraper


@dataclass(frozen=True)
class ServerContext:
    """Parts that handlers are made of."""

    registry: Registry
    storage: Storage
    cacher: Cacher
    definitions: CrdHandler
    lookup: Lookup
    authorizer: Authorizer
    reviews: ReviewHandlers
    admission: Chain
    allocator: Allocator
    event_leases: EventLeases
    signer: TokenSigner
    standing: Standing
    ledgers: Ledgers
    scraper: Scraper
    cluster: Cluster
    settings: LiveSettings
    clock: Clock
    rng: Random

    async def authorize(self, user: User, verb: str, target: Target, selection: Selection | None = None) -> None:
        """Check that the user is authorized and that the resource supports the verb.

        Raises:
            StatusError: 403, 404 (no such subresource) or 405.
        """
        name, node, labels = "", "", frozenset[str]()
        if selection is not None:
            name = selection.exact("metadata.name") or ""
            node = selection.exact("spec.nodeName") or ""
            labels = frozenset(r.key for r in selection.labels.requirements if r.operator is Operator.EXISTS)
        subject = target.resource, target.request_namespace(verb), target.name, target.subresource
        access = AccessRequest(user, verb, *subject, name, node, selected_labels=labels)
        await self.authorizer.check(access)
        _supported(verb, target)


def _supported(verb: str, target: Target) -> None:
    resource = target.resource
    if not target.subresource:
        if verb not in resource.verbs and not (verb == "create" and resource.defined_by):
            raise errors.method_not_allowed(verb, resource.plural, resource.group)
        return
    subresource = resource.subresource(target.subresource)
    if subresource is None:
        raise errors.no_such_path()
    if not subresource.takes(verb):
        raise errors.method_not_allowed(verb, f"{resource.plural}/{subresource.name}", resource.group)
