"""The rules for the settings `ingress` and `acme`. Pure."""

from __future__ import annotations

import re
import ssl
from collections.abc import Callable, Sequence
from ipaddress import ip_network

from kybern.api.syntax import names
from kybern.config.models import Acme, AcmeDns, ClusterIngress
from kybern.config.rules.dns import name_server
from kybern.tls_client import context_trusting

MAX_BALANCER_RANGES = 1000
MAX_DNS_DOMAINS = 200
MAX_RESOLVERS = 4
# A zone of its own for `_acme-challenge.NAME` has an underscore.
_DOMAIN = re.compile(r"(?=.{1,253}$)[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63})*")
_NO_PROVIDERS = {
    "auto": "name the provider itself",
    "localzone": "masters cannot write zone files; use ddns",
    "rfc2136": "dns-lexicon calls it ddns",
}


def check_ingress(ingress: ClusterIngress, named: Callable[[str], str]) -> None:
    """Check the addresses of load balancers.

    Raises:
        ValueError: naming the field and the rule.
    """
    _check_ranges(named("ingress.proxy_protocol_from"), ingress.proxy_protocol_from)
    field = named("ingress.forwarded_headers_from")
    _check_ranges(field, ingress.forwarded_headers_from)
    for text in ingress.forwarded_headers_from:
        if int(text.partition("/")[2] or 1) == 0:
            raise ValueError(f"{field}: with {text} every client could choose its address; list only the balancers")


def _check_ranges(field: str, texts: Sequence[str]) -> None:
    if len(texts) > MAX_BALANCER_RANGES:
        raise ValueError(f"{field} may have at most {MAX_BALANCER_RANGES} entries")
    for text in texts:
        # 192.168.1.7/24 may mean one machine or all of its network.
        try:
            ip_network(text)
            valid = re.fullmatch(r"[0-9a-fA-F:.]+(/[0-9]+)?", text) is not None
        except ValueError:
            valid = False
        if not valid:
            raise ValueError(f"{field}: {text[:64]!r} is not an IP address, or a range such as 10.0.0.0/24")


def check_acme(acme: Acme, named: Callable[[str], str]) -> None:
    """Check the settings for automatic certificates.

    Raises:
        ValueError: naming the field and the rule.
    """
    if acme.email and not re.fullmatch(r"[\w.+=-]{1,64}@[a-z0-9-]{1,63}(\.[a-z0-9-]{1,63})+", acme.email, re.A | re.I):
        raise ValueError(f"{named('acme.email')}: {acme.email!r} is not an address of the form NAME@DOMAIN")
    if not re.fullmatch(r"https://([\w.-]+|\[[0-9a-fA-F:]+\])(:\d{1,5})?(/[!-~]*)?", acme.directory, re.A):
        raise ValueError(f"{named('acme.directory')}: {acme.directory!r} is not a URL that starts with https://")
    if "PRIVATE KEY" in acme.ca:
        raise ValueError(f"{named('acme.ca')} holds a private key: give only certificates")
    try:
        if acme.ca:
            context_trusting(acme.ca)
    except (ssl.SSLError, TypeError, ValueError) as error:
        raise ValueError(f"{named('acme.ca')} must be the text of PEM certificates, not a file's name") from error
    _check_dns(acme.dns, lambda field: named(f"acme.dns.{field}"))


def check_provider(field: str, provider: str) -> None:
    """Check the name of a DNS provider, as far as that is possible without dns-lexicon.

    Raises:
        ValueError: naming the field and the rule.
    """
    if provider in _NO_PROVIDERS:
        raise ValueError(f"{field} cannot be {provider}: {_NO_PROVIDERS[provider]}")
    if not re.fullmatch("[a-z][a-z0-9]{0,39}", provider):
        raise ValueError(f"{field}: {provider[:64]!r} is not the name of a provider of dns-lexicon, such as cloudflare")


def _check_dns(dns: AcmeDns, named: Callable[[str], str]) -> None:
    if dns.provider:
        check_provider(named("provider"), dns.provider)
    if bool(dns.provider) != bool(dns.zones) or (dns.delegated and not dns.zones):
        raise ValueError(f"{named('provider')} and {named('zones')} must be set together")
    for field, domains in (("zones", dns.zones), ("delegated", dns.delegated)):
        if len(domains) > MAX_DNS_DOMAINS:
            raise ValueError(f"{named(field)} may have at most {MAX_DNS_DOMAINS} entries")
        for domain in (domain for domain in domains if not _DOMAIN.fullmatch(domain)):
            rule = "a domain such as example.org, in lower case, without a wildcard or a final dot"
            raise ValueError(f"{named(field)}: {domain[:64]!r} is not {rule}")
    if problems := names.subdomain(dns.credentials_secret):
        raise ValueError(f"{named('credentials_secret')} is not the name of a Secret: {problems[0]}")
    if len(dns.resolvers) > MAX_RESOLVERS:
        raise ValueError(f"{named('resolvers')} may have at most {MAX_RESOLVERS} entries")
    for text in dns.resolvers:
        try:
            name_server(text)
        except ValueError as error:
            raise ValueError(
                f"{named('resolvers')}: {text[:64]!r} is not an IP address with an optional port"
            ) from error
