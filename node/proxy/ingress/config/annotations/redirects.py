"""Decides which plain requests are redirected to HTTPS. Pure.

The frontend notes in `txn.secured` whether the request's host has a certificate, and each backend acts on that as its
Ingress says.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator

from kybern.api.types.acme import CHALLENGE_PATH
from node.proxy.ingress.config.annotations.nginx import NginxOptions
from node.proxy.ingress.config.forwarding import SECURE

# The file with the hosts and wildcards that have a certificate.
SECURED = "secured.list"
TO_HTTPS = "http-request redirect code 308 location https://%[var(txn.host)]%[var(txn.tls_port)]%[pathq]"
IS_CHALLENGE = f"{{ path_reg '^{re.escape(CHALLENGE_PATH)}[A-Za-z0-9_-]+$' }}"
# Leaves out the challenges of other ACME clients, and the proxy's own requests for authentication, which follow no
# redirect.
REDIRECTABLE = f"{{ var(txn.host) -m found }} !{IS_CHALLENGE} !{{ req.fhdr(x-kybern-auth) -m found }}"
# A balancer that ends TLS would be redirected for ever. It need not be listed to be spared: browsers do not send this
# header, and a client that does only gives up its own protection. The line must come before the header is dropped.
NOTE_BALANCER = "http-request set-var(txn.balanced) bool(true) if { req.hdr(x-forwarded-proto) -i -m str https wss }"


def secured_hosts(certified: Iterable[str], issued: Collection[str], named: Iterable[str]) -> list[str]:
    """The lines of `SECURED`, from the hosts with a user's certificate, those with one by ACME, and those of rules."""
    return sorted({*certified, *issued, *(host for host in named if f"*.{host.partition('.')[2]}" in issued)})


def frontend_lines(folder: str, ports: tuple[int, int], *, has_certificates: bool) -> Iterator[str]:
    """The lines that come after the request's host and scheme are known."""
    http, https = ports
    if https != 443:
        # A client that names no port comes through a forwarding from port 80, which has its like for 443.
        yield f"http-request set-var(txn.tls_port) str(:{https}) if {{ req.fhdr(host) -m end :{http} }}"
    if has_certificates:
        plain = f"!{SECURE} !{{ var(txn.balanced) -m found }}"
        for kind, name in (("wildcard", "var(txn.host),regsub(^[^.]+,*)"), ("host", "var(txn.host)")):
            listed = f"{{ {name} -m str -f {folder}/{SECURED} }}"
            yield f"http-request set-var(txn.secured) str({kind}) if {plain} {listed} {REDIRECTABLE}"


def backend_lines(options: NginxOptions, *, everywhere: bool, by_wildcard: bool) -> Iterator[str]:
    """The redirect of one Ingress. `everywhere` is the setting `ingress.redirect_to_https`.

    Any namespace may bring a certificate for a wildcard, even a worthless one. So that counts only `by_wildcard`, or
    for an Ingress that asks for the redirect.
    """
    if options.force_ssl_redirect:
        yield f"{TO_HTTPS} if !{SECURE}"
    elif options.ssl_redirect is False:
        return
    elif everywhere:
        yield f"{TO_HTTPS} if !{SECURE} {REDIRECTABLE}"
    else:
        kinds = "host wildcard" if by_wildcard or options.ssl_redirect else "host"
        yield f"{TO_HTTPS} if {{ var(txn.secured) -m str {kinds} }}"
