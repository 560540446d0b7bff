"""Which hosts need a certificate, and which namespaces may have it ordered. Pure."""

from __future__ import annotations

import math
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import NamedTuple

from kybern.api.records.ingress.claims import Claims
from kybern.api.records.ingress.host_ownership import CertificateClaim, Ownership, Problems, Reservations
from kybern.api.types.acme import MAX_HOSTS, secret_of
from kybern.api.types.gateways import RoutingTable
from kybern.api.types.ingresses import Ingress
from kybern.config.models import AcmeDns
from kybern.key import Key

# So many hosts of a namespace get a place in the table even if other namespaces' certificates fill it.
MIN_HOSTS_PER_NAMESPACE = 50
_NAME = re.compile(r"([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)+[a-z]([a-z0-9-]{0,61}[a-z0-9])?")
# Public CAs refuse names under these.
_PRIVATE = (".local", ".localhost", ".internal", ".lan", ".home", ".arpa", ".corp", ".test", ".example", ".invalid")


class Needed(NamedTuple):
    """The hosts and wildcards to order, each with the namespaces that it is needed for."""

    hosts: dict[str, list[str]]
    # The first namespaces that lack room.
    over_limit: tuple[str, ...]
    # The hosts that need no order, with the wildcard that stands in for each.
    covered: dict[str, str]
    # The names that each certificate must have.
    names: dict[str, tuple[str, ...]]


def needed_hosts(
    ingresses: Iterable[Ingress],
    gateways: RoutingTable,
    exists: Callable[[Key], bool],
    *,
    reservations: Reservations,
    cert_manager: bool,
    public: bool,
    dns: AcmeDns | None = None,
    certifies: Callable[[str, str], bool] = lambda wildcard, name: False,
) -> Needed:
    """The hosts that a namespace has no Secret for, and for which the proxy would show its certificate.

    Args:
        ingresses: those of the built-in proxy.
        gateways: their routing table.
        exists: whether there is such a Secret.
        reservations: the namespaces for which hosts are reserved.
        cert_manager: whether that is installed.
        public: whether the CA is known to refuse private names.
        dns: where DNS-01 is used. Only there can a wildcard be had.
        certifies: whether the certificate that is stored for a wildcard has this name.
    """
    claims = Claims(ingresses, gateways, cert_manager=cert_manager)
    ownership = Ownership(claims.rules, reservations, Problems())
    provided = [claim for claim in claims.certificates if exists(claim.secret)]
    # Only a namespace's own Secrets count: the proxy refuses a certificate for another namespace's host.
    covered = {(claim.namespace, claim.host) for claim in provided}

    def needs(namespace: str, host: str) -> bool:
        name = host.removeprefix("*.") if dns is not None and dns.applies_to(host) else host
        if len(host) > 253 or not _NAME.fullmatch(name) or (public and host.endswith(_PRIVATE)):
            return False
        return covered.isdisjoint({(namespace, host), (namespace, f"*.{host.partition('.')[2]}")})

    def dated(request: CertificateClaim) -> CertificateClaim:
        return replace(
            request, since=min(request.since, ownership.tenants.get(request.host, {}).get(request.namespace, math.inf))
        )

    requested = dict.fromkeys(dated(request) for request in claims.requested if needs(request.namespace, request.host))
    holders: dict[str, CertificateClaim] = {}
    named: dict[str, dict[str, None]] = defaultdict(dict)
    for claim in sorted([*provided, *requested], key=lambda c: (c.since, c.source)):
        if ownership.is_foreign(claim, holders):
            continue
        # A wish holds no host: a namespace that has spent its budget would keep the host's other tenants waiting.
        if claim not in requested:
            holders.setdefault(claim.host, claim)
        elif not ownership.is_above_others(claim, holders.values()):
            named[claim.namespace][claim.host] = None
    hosts, over_limit = _share(named, lambda host: exists(secret_of(host)))
    names: dict[str, tuple[str, ...]] = {host: (host,) for host in hosts}
    stand_ins: dict[str, str] = {}
    for host in (host for host in hosts if not host.startswith("*")):
        candidates = (f"*.{host.partition('.')[2]}", f"*.{host}")
        wildcard = next((each for each in candidates if set(hosts[host]) <= set(hosts.get(each, ()))), "")
        if wildcard == candidates[1]:
            names[wildcard] += (host,)
        # A host keeps its own certificate, and renews it, until the other is there.
        if wildcard and (
            certifies(wildcard, host if wildcard == candidates[1] else wildcard) or not exists(secret_of(host))
        ):
            stand_ins[host] = wildcard
    return Needed({host: hosts[host] for host in hosts if host not in stand_ins}, over_limit, stand_ins, names)


def _share(
    by_namespace: Mapping[str, Iterable[str]], issued: Callable[[str], bool]
) -> tuple[dict[str, list[str]], tuple[str, ...]]:
    """Beyond the limit, the namespaces with the most hosts lose their newest, first those without a certificate."""
    places = [
        (turn >= MIN_HOSTS_PER_NAMESPACE and not issued(host), turn, namespace, host)
        for namespace, own in by_namespace.items()
        for turn, host in enumerate(sorted(own, key=lambda host: not issued(host)))
    ]
    hosts: dict[str, list[str]] = {}
    over_limit: dict[str, None] = {}
    for _, _, namespace, host in sorted(places):
        if host in hosts or len(hosts) < MAX_HOSTS:
            hosts.setdefault(host, []).append(namespace)
        else:
            over_limit[namespace] = None
    return hosts, tuple(over_limit)[:100]
