"""Certificates of Ingresses and Gateways that have expired, or will soon."""

from __future__ import annotations

import functools
from base64 import b64decode
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from itertools import islice

import msgspec
from cryptography import x509

from kybern import reasons
from kybern.api.resources import CONFIG_MAPS, SECRETS
from kybern.api.types import ConfigMap, Secret, acme
from kybern.api.types.gateways import GatewaySpec
from kybern.api.types.ingresses import Ingress
from kybern.explain.calendar import Deadline, site_notice
from kybern.findings import Finding, Next, Ref
from kybern.formatting import argument, kubectl
from kybern.key import Key
from kybern.tls_secrets import MAX_PEM_BYTES
from master.explain.cluster_state import AnyObject, ClusterState

_CERT_MANAGER = "cert-manager.io/certificate-name"
# Of one object; each is a question to the API.
_MAX_SECRETS = 100


def of_ingress(world: ClusterState, ingress: Ingress) -> Iterator[Finding]:
    """Findings about its own certificates, and those that ACME has issued for its other hosts."""
    about = Ref("Ingress", ingress.name, ingress.namespace)
    named = [tls for tls in ingress.spec.tls if tls.secret_name]
    yield from _of_secrets(world, (Key(ingress.namespace, tls.secret_name) for tls in named))
    brought = {
        host for tls in named if not world.missing(SECRETS, tls.secret_name, about.namespace) for host in tls.hosts
    }
    yield from _issued(world, about, (rule.host for rule in ingress.spec.rules if rule.host not in brought))


def has_certificate(world: ClusterState, ingress: Ingress) -> bool:
    """Whether an Ingress asks for TLS, or ACME has issued a certificate for one of its hosts."""
    return bool(ingress.spec.tls) or any(_issued_secrets(world, (rule.host for rule in ingress.spec.rules)))


def of_gateway(world: ClusterState, gateway: AnyObject) -> Iterator[Finding]:
    """The same for a Gateway's listeners."""
    try:
        listeners = msgspec.convert(gateway.wanted, GatewaySpec).listeners
    except msgspec.ValidationError:
        return
    about = Ref("Gateway", gateway.name, gateway.namespace)
    statuses = gateway.found.get("listeners")
    # Only a resolved reference to another namespace is granted; naming a Secret must not tell about it.
    granted = {
        status.get("name")
        for status in (statuses if isinstance(statuses, list) else ())
        if (condition := AnyObject(status=status).condition("ResolvedRefs")) is not None and condition.true
        # An older status is about other references, and stays if the Gateway's class no longer has a controller.
        if condition.observed_generation == gateway.metadata.generation
    }
    keys = (
        Key(reference.namespace or about.namespace, reference.name)
        for listener in listeners
        for reference in listener.tls.certificate_refs
        if reference.name and (reference.namespace in ("", about.namespace) or listener.name in granted)
    )
    yield from _of_secrets(world, keys)
    yield from _issued(world, about, (one.hostname for one in listeners if not one.tls.certificate_refs))


def _of_secrets(world: ClusterState, keys: Iterable[Key]) -> Iterator[Finding]:
    for key in islice(dict.fromkeys(keys), _MAX_SECRETS):
        secret = world.get(SECRETS, Secret, key.name, key.namespace)
        if secret is None:
            continue
        renewed = _CERT_MANAGER in secret.metadata.annotations
        line = kubectl(key.namespace, "create", "secret", "tls", argument(key.name), "--cert=FILE", "--key=FILE")
        step = Next("Replace it", f"{line} --dry-run=client -o yaml | kubectl replace -f -")
        if renewed:
            step = Next("See why cert-manager does not renew it", kubectl(key.namespace, "describe", "certificates"))
        about = Ref("Secret", key.name, key.namespace)
        yield from _expiry(secret, f"The certificate in Secret {key.name}", about, step, world.now, renewed=renewed)


def _issued(world: ClusterState, about: Ref, hosts: Iterable[str]) -> Iterator[Finding]:
    for host, secret in _issued_secrets(world, hosts):
        step = Next("Its events say why it is not renewed", kubectl(about.namespace, "describe", str(about)))
        yield from _expiry(secret, f"The automatic certificate of {host}", about, step, world.now, renewed=True)


def _issued_secrets(world: ClusterState, hosts: Iterable[str]) -> Iterator[tuple[str, Secret]]:
    if (table := world.peek(CONFIG_MAPS, ConfigMap, acme.TABLE.name, acme.TABLE.namespace)) is None:
        return
    # A host's own certificate is left to expire once a wildcard's stands in for it.
    covered = _covered(table.data.get(acme.ENTRY, ""))
    for host in islice(dict.fromkeys(covered.get(host, host) for host in hosts if host), _MAX_SECRETS):
        key = acme.secret_of(host)
        if (secret := world.peek(SECRETS, Secret, key.name, key.namespace)) is not None:
            yield host, secret


@functools.lru_cache(maxsize=1)
def _covered(table: str) -> Mapping[str, str]:
    try:
        return msgspec.json.decode(table, type=acme.AcmeTable).covered
    except msgspec.DecodeError:
        return {}


def _chain(secret: Secret) -> list[x509.Certificate]:
    return x509.load_pem_x509_certificates(b64decode(secret.data["tls.crt"][: MAX_PEM_BYTES * 2]))


def end_of(secret: Secret) -> datetime | None:
    """The earliest expiry in a Secret's chain of certificates; None if it has none."""
    try:
        return min(certificate.not_valid_after_utc for certificate in _chain(secret))
    except (KeyError, ValueError, x509.InvalidVersion):
        return None


def _expiry(secret: Secret, name: str, about: Ref, step: Next, now: datetime, *, renewed: bool) -> Iterator[Finding]:
    """Nothing for a Secret without a certificate: the proxy reports that."""
    try:
        chain = _chain(secret)
        # Of several that have expired, the site's own counts.
        certificate = min(chain, key=lambda one: max(one.not_valid_after_utc, now))
        start, end = chain[0].not_valid_before_utc, certificate.not_valid_after_utc
    except (KeyError, ValueError, x509.InvalidVersion):
        return
    # Browsers may know another way to a root; other clients follow the chain that they are sent.
    own = certificate is chain[0]
    subject = name if own else f"{name} has an issuer in its chain that"
    clients = "clients" if own else "some clients"
    if end <= now:
        cause = f"{subject} expired on {end:%Y-%m-%d %H:%M} UTC, so {clients} refuse it."
        yield Finding(reasons.CERTIFICATE_EXPIRED, cause, step, about)
    elif start > now + timedelta(minutes=5):
        cause = f"{name} is valid only from {start:%Y-%m-%d %H:%M} UTC on, so clients refuse it."
        yield Finding(reasons.CERTIFICATE_NOT_YET_VALID, cause, step, about)
    elif (deadline := Deadline(subject, about, end, site_notice(end - start, renewed=renewed), step)).is_near(now):
        yield deadline.warning(now)
