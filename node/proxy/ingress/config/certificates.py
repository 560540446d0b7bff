"""Decides which certificate is shown for which name, as HAProxy's `crt-list`. Pure.

Every line names its hosts. HAProxy would otherwise take them from the certificate, and prefer an ECDSA certificate to
an RSA one, whoever brought it.
"""

from __future__ import annotations

import hashlib
import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from kybern import reasons
from kybern.api.records.ingress.host_ownership import HOST, CertificateClaim, Ownership, Problems, wildcards_over
from kybern.key import Key
from kybern.tls_secrets import certificate_names

__all__ = ["CertificateClaim", "compile_certificates", "file_prefix"]

# A line may have 65,535 bytes and 2,048 words; a name has up to 256 bytes.
_NAMES_PER_LINE = 200


def file_prefix(secret: Key) -> str:
    """How the names of the files with a Secret's certificate begin."""
    return hashlib.sha256(str(secret).encode()).hexdigest()[:16]


def compile_certificates(
    claims: Iterable[CertificateClaim],
    secrets: Mapping[Key, str],
    ownership: Ownership,
    problems: Problems,
    automatic: Mapping[str, Key],
) -> tuple[dict[str, str], list[str], set[str]]:
    """The PEM files by name; the list's lines, each beginning with such a name; the hosts with a user's certificate.

    The `automatic` hosts get their certificate from ACME's Secret, unless a user's is served for them. A namespace
    that has joined a shared host does not replace the one that ACME has issued for it.
    """
    # A claim without a usable Secret holds its host too: the Secret may be on its way.
    holders: dict[str, CertificateClaim] = {}
    hosts: dict[Key, dict[str, None]] = defaultdict(dict)
    for claim in sorted(_expand(claims, secrets, ownership), key=lambda c: (c.since, c.source)):
        if ownership.is_foreign(claim, holders) or (claim.host in automatic and _has_joined(claim, ownership)):
            if not math.isinf(claim.since):
                text = f"the certificate for {claim.host} is not served: the host belongs to another namespace"
                problems.add(claim.source, reasons.CERTIFICATE_CONFLICT, text)
            continue
        holders.setdefault(claim.host, claim)
        if secrets.get(claim.secret):
            hosts[claim.secret][claim.host] = None
    for secret, host in list(_hiding(hosts, secrets)):
        del hosts[secret][host]
        if not hosts[secret]:
            del hosts[secret]
    certified = {host for names in hosts.values() for host in names}
    exclusions, under = _exclusions(holders), defaultdict(list)
    for host in sorted(host for host in certified if not host.startswith("*")):
        under[next(wildcards_over(host), "")].append(f"!{host}")
    # ACME's keys are ECDSA, so its wildcard would win over the RSA keys of users' certificates under it.
    spared = {host: under[host][:_NAMES_PER_LINE] for host in automatic if host in under and host not in certified}
    for host in (host for host in automatic if host not in certified):
        hosts[automatic[host]][host] = None
        exclusions.pop(host, None)
    files: dict[str, str] = {}
    lines: list[str] = []
    for secret, names in hosts.items():
        file = f"{file_prefix(secret)}-{hashlib.sha256(secrets[secret].encode()).hexdigest()[:16]}.pem"
        files[file] = secrets[secret]
        plain = [name for name in names if name not in exclusions and name not in spared]
        lines += [" ".join([file, name, *spared[name]]) for name in names if name in spared]
        lines += [" ".join([file, *plain[i : i + _NAMES_PER_LINE]]) for i in range(0, len(plain), _NAMES_PER_LINE)]
        for name in (name for name in names if name in exclusions):
            if (words := _wildcard_words(holders[name], exclusions[name], problems)) is not None:
                lines.append(" ".join([file, *words]))
    return files, lines, certified


def _hiding(hosts: Mapping[Key, Iterable[str]], secrets: Mapping[Key, str]) -> Iterator[tuple[Key, str]]:
    """Yield each Secret with a host that it does not cover, and that another Secret of its namespace does."""
    named: dict[tuple[str, str], list[Key]] = defaultdict(list)
    for secret, names in hosts.items():
        for host in names:
            named[secret.namespace, host].append(secret)
    for (_, host), rivals in named.items():
        if len(rivals) > 1:
            covering = {host, f"*.{host.partition('.')[2]}"}
            wrong = [secret for secret in rivals if covering.isdisjoint(certificate_names(secrets[secret]))]
            yield from ((secret, host) for secret in wrong if len(wrong) < len(rivals))


def _expand(
    claims: Iterable[CertificateClaim], secrets: Mapping[Key, str], ownership: Ownership
) -> Iterator[CertificateClaim]:
    """One claim for each name. A wildcard also claims the hosts under it on which its namespace has rules."""
    routed: dict[tuple[str, str], list[tuple[str, float]]] = defaultdict(list)
    for host, tenants in ownership.tenants.items():
        if host and not host.startswith("*"):
            for namespace, since in tenants.items():
                routed[namespace, f"*.{host.partition('.')[2]}"].append((host, since))
    unique: dict[tuple[str, Key, str], CertificateClaim] = {}
    for claim in sorted(claims, key=lambda c: (c.since, c.source)):
        unique.setdefault((claim.namespace, claim.secret, claim.host), claim)
    explicit = {(namespace, host) for namespace, _, host in unique}
    uses: Counter[tuple[str, str]] = Counter()
    for claim in unique.values():
        for name in filter(
            HOST.fullmatch, [claim.host] if claim.host else certificate_names(secrets.get(claim.secret, ""))
        ):
            # Names can be added to a Secret at any time, so by themselves they are newer than all other claims.
            since = claim.since if claim.host else ownership.tenants.get(name, {}).get(claim.namespace, math.inf)
            yield replace(claim, host=name, since=max(claim.since, since))
            # Two certificates for a wildcard, one of each key type, are all that HAProxy can use.
            if secrets.get(claim.secret):
                uses[claim.namespace, name] += 1
            if secrets.get(claim.secret) and uses[claim.namespace, name] <= 2:
                for host, routed_since in routed.get((claim.namespace, name), ()):
                    if (claim.namespace, host) not in explicit:
                        yield replace(claim, host=host, since=max(claim.since, routed_since))


def _has_joined(claim: CertificateClaim, ownership: Ownership) -> bool:
    """Whether another namespace had a rule on the host before this one had a rule or a certificate there."""
    tenants = ownership.tenants.get(claim.host, {})
    since = min(claim.since, tenants.get(claim.namespace, math.inf))
    return not ownership.reserved_for(claim.host) and any(other < since for other in tenants.values())


def _exclusions(holders: Mapping[str, CertificateClaim]) -> dict[str, list[CertificateClaim]]:
    """For each wildcard, the claims of other namespaces under it. Its ECDSA key would win over their RSA keys."""
    result: dict[str, list[CertificateClaim]] = defaultdict(list)
    for host, claim in holders.items():
        holder = None if host.startswith("*") else holders.get(next(wildcards_over(host), ""))
        if holder is not None and holder.namespace != claim.namespace:
            result[holder.host].append(claim)
    return result


def _wildcard_words(
    claim: CertificateClaim, others: Sequence[CertificateClaim], problems: Problems
) -> list[str] | None:
    """The wildcard and the hosts that it leaves out, oldest first; None if older hosts do not fit into the line."""
    if len(others) > _NAMES_PER_LINE and others[_NAMES_PER_LINE].since <= claim.since:
        text = f"the certificate for {claim.host} is served only for the hosts of this namespace's rules"
        problems.add(claim.source, reasons.CERTIFICATE_CONFLICT, f"{text}: other namespaces have many hosts under it")
        return None
    return [claim.host, *(f"!{other.host}" for other in others[:_NAMES_PER_LINE])]
