"""Withholds a saved Ingress whose requests another namespace has got since the Ingress was deleted.

A restored Ingress counts as new, so a rule that it used to keep out would now keep its path. The site would look
restored, while a stranger answers a part of it under the owner's certificate. The restore does not take the host back
by itself, because the other namespace may be the site's rightful successor.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from dataclasses import replace

import msgspec

from cli.data.backups.restoring.namespace_plan import Choice, Plan
from cli.data.backups.restoring.side_effects import SideEffect
from kybern.api.records.ingress.claims import Claims
from kybern.api.records.ingress.host_ownership import Claim, Ownership, Problems, reservations_of, wildcards_over
from kybern.api.resources import INGRESSES, NAMESPACES
from kybern.api.types import Object
from kybern.api.types.gateways import RoutingTable
from kybern.api.types.ingresses import RESERVED_HOSTS, Ingress
from kybern.backups.cluster_state import Stored
from kybern.client.objects import ObjectsClient
from kybern.document import Document
from kybern.formatting import printable


async def without_taken(api: ObjectsClient, plan: Plan, namespace: Stored, choice: Choice) -> Plan:
    """Return the plan without such Ingresses. `staging_copy.py` sees to a copy's. Raises StatusError."""
    saved = [each for each in plan.missing if each.plural == INGRESSES.plural and not choice.names(each)]
    if not saved or choice.target != choice.namespace:
        return plan
    ingresses, namespaces = await asyncio.gather(api.documents(INGRESSES), api.documents(NAMESPACES))
    # A namespace that the restore creates gets its reservations back.
    is_missing = all(each["metadata"]["name"] != namespace.name for each in namespaces)
    harmful = list(_displacing(saved, list(ingresses), [*namespaces, *([namespace.document] if is_missing else ())]))
    away = {each.stored.key for each in harmful}
    objects, missing = ([each for each in some if each.key not in away] for some in (plan.objects, plan.missing))
    return replace(plan, objects=objects, missing=missing, harmful=[*plan.harmful, *harmful])


def _displacing(
    saved: Sequence[Stored], live: Sequence[Document], namespaces: Sequence[Document]
) -> Iterator[SideEffect]:
    """Yield the saved Ingresses of each host on which they would, at their old age, keep out a live rule. Pure."""
    reservations, present = reservations_of(msgspec.convert(namespaces, list[Object])), _claims([*live])
    with_saved = Ownership([*present, *_claims([each.document for each in saved])], reservations, Problems())
    kept_out = set(Ownership(present, reservations, Problems()).admitted) - set(with_saved.admitted)
    for stored in saved:
        hosts = {claim.host for claim in _claims([stored.document])}
        rivals = (each for each in kept_out if not hosts.isdisjoint((each.host, *wildcards_over(each.host))))
        if rival := min(rivals, key=lambda each: each.source, default=None):
            place = printable(f"{rival.host}{rival.path[:80]}")
            harm = f"the Ingress {rival.source.key} has got {place} meanwhile, and would keep it"
            yield SideEffect(stored, f"{harm}. Delete that, or reserve the host ({RESERVED_HOSTS}), and restore again")


def _claims(ingresses: Sequence[Document]) -> list[Claim]:
    return Claims(msgspec.convert(ingresses, list[Ingress]), RoutingTable(), cert_manager=False).rules
