"""Which hosts need a certificate. Pure."""

from __future__ import annotations

import itertools
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import NamedTuple

from kybern.api.helpers.route_claims import created_at
from kybern.api.types.acme import MAX_HOSTS, wants_certificates
from kybern.api.types.gateways import RoutingTable
from kybern.api.types.ingresses import Ingress
from kybern.key import Key

# The label of the Ingresses with which cert-manager answers its own challenges.
_SOLVER = "acme.cert-manager.io/http01-solver"
_NAME = re.compile(r"([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)+[a-z]([a-z0-9-]{0,61}[a-z0-9])?")
# Public CAs refuse names under these.
_PRIVATE = (".local", ".localhost", ".internal", ".lan", ".home", ".arpa", ".corp", ".test", ".example", ".invalid")


class Needed(NamedTuple):
    """The hosts, with the namespaces taking turns, and the first namespaces of which some are left out."""

    hosts: list[str]
    over_limit: tuple[str, ...]


def needed_hosts(
    ingresses: Iterable[Ingress],
    gateways: RoutingTable,
    exists: Callable[[Key], bool],
    *,
    cert_manager: bool,
    public: bool,
) -> Needed:
    """The hosts that a namespace serves and has no Secret for.

    Args:
        ingresses: those of the built-in proxy.
        gateways: their routing table.
        exists: whether there is such a Secret.
        cert_manager: whether that is installed.
        public: whether the CA is known to refuse private names.
    """
    named: dict[str, dict[str, None]] = {}
    # Only a namespace's own Secrets count: the proxy refuses a certificate for another namespace's host.
    covered: set[tuple[str, str]] = set()
    for ingress in sorted(ingresses, key=lambda i: (created_at(i), i.key)):
        hosts = [_plain(rule.host) for rule in ingress.spec.rules]
        for tls in ingress.spec.tls:
            if tls.secret_name and exists(Key(ingress.namespace, tls.secret_name)):
                covered.update((ingress.namespace, _plain(host)) for host in tls.hosts or hosts)
        metadata = ingress.metadata
        if _SOLVER not in metadata.labels and wants_certificates(metadata.annotations, cert_manager=cert_manager):
            listed = (_plain(host) for tls in ingress.spec.tls for host in tls.hosts)
            named.setdefault(ingress.namespace, {}).update(dict.fromkeys([*hosts, *listed]))
    for namespace, host in _of_gateways(gateways):
        named.setdefault(namespace, {})[host] = None

    def needs(namespace: str, host: str) -> bool:
        if len(host) > 253 or not _NAME.fullmatch(host) or (public and host.endswith(_PRIVATE)):
            return False
        return covered.isdisjoint({(namespace, host), (namespace, f"*.{host.partition('.')[2]}")})

    return _share({namespace: [h for h in hosts if needs(namespace, h)] for namespace, hosts in named.items()})


def _plain(host: str) -> str:
    return host.lower().rstrip(".")


def _of_gateways(table: RoutingTable) -> Iterator[tuple[str, str]]:
    for listener in (listener for listener in table.listeners if listener.secure):
        exact = listener.hostname and not listener.hostname.startswith("*")
        for host in [listener.hostname] if exact else itertools.chain(*listener.routes.values()):
            yield listener.gateway.namespace, host


def _share(by_namespace: Mapping[str, list[str]]) -> Needed:
    """Beyond the limit, the namespaces with the most hosts lose their newest."""
    turns = itertools.chain(*itertools.zip_longest(*by_namespace.values()))
    hosts = list(dict.fromkeys(filter(None, turns)))[:MAX_HOSTS]
    chosen = set(hosts)
    return Needed(hosts, tuple(name for name, own in by_namespace.items() if not chosen.issuperset(own))[:100])
