"""Certificates that an Ingress or a Gateway names for hosts which they are not valid for."""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice

import msgspec
from cryptography import x509

from kybern import reasons
from kybern.api.resources import SECRETS
from kybern.api.types import Secret
from kybern.api.types.gateways import GatewaySpec
from kybern.api.types.ingresses import Ingress
from kybern.findings import Finding, Next, Ref
from kybern.formatting import argument, kubectl, sentence, several
from kybern.tls_secrets import MAX_PEM_BYTES
from master.explain.cluster_state import AnyObject, ClusterState

# Of one object; each is a question to the API.
_MAX_SECRETS = 100


def of_ingress(world: ClusterState, ingress: Ingress) -> Iterator[Finding]:
    """At most one finding."""
    named = ((tls.secret_name, tls.hosts) for tls in ingress.spec.tls if tls.secret_name and tls.hosts)
    return _mismatch(world, Ref("Ingress", ingress.name, ingress.namespace), named)


def of_gateway(world: ClusterState, gateway: AnyObject) -> Iterator[Finding]:
    """The same for a Gateway. Nothing is told about Secrets of other namespaces."""
    try:
        listeners = msgspec.convert(gateway.wanted, GatewaySpec).listeners
    except msgspec.ValidationError:
        return iter(())
    named = (
        (reference.name, (one.hostname,))
        for one in listeners
        if one.hostname and all(r.name and r.namespace in ("", gateway.namespace) for r in one.tls.certificate_refs)
        for reference in one.tls.certificate_refs
    )
    return _mismatch(world, Ref("Gateway", gateway.name, gateway.namespace), named)


def _mismatch(world: ClusterState, about: Ref, named: Iterable[tuple[str, Sequence[str]]]) -> Iterator[Finding]:
    """`named` are Secrets with their hosts. Of several for one host, any may be the right one."""
    wrong: dict[str, tuple[str, set[str]]] = {}
    served = set()
    for secret, hosts in islice(named, _MAX_SECRETS):
        names = _names_in(world.get(SECRETS, Secret, secret, about.namespace))
        for host in hosts:
            if names is None or _covers(names, host):
                served.add(host)
            else:
                wrong.setdefault(host, (secret, names))
    if not (host := next((host for host in wrong if host not in served), "")):
        return
    secret, names = wrong[host]
    others = sentence(several(sorted(names)), 200) if names else "no host"
    cause = f"The certificate in Secret {secret} is for {others}, not for {host}, so clients refuse it."
    line = kubectl(about.namespace, "create", "secret", "tls", argument(secret), "--cert=FILE", "--key=FILE")
    step = Next(
        "Correct the host, or replace the certificate", f"{line} --dry-run=client -o yaml | kubectl replace -f -"
    )
    yield Finding(reasons.CERTIFICATE_UNUSABLE, cause, step, about)


def _names_in(secret: Secret | None) -> set[str] | None:
    """None without a certificate: the proxy reports that."""
    if secret is None:
        return None
    try:
        certificate = x509.load_pem_x509_certificate(b64decode(secret.data["tls.crt"][: MAX_PEM_BYTES * 2]))
        alternatives = (e.value for e in certificate.extensions if isinstance(e.value, x509.SubjectAlternativeName))
        names = [name for value in alternatives for name in value.get_values_for_type(x509.DNSName)]
        # Some clients, such as curl, fall back on this.
        common = (str(name.value) for name in certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME))
        return {name.lower() for name in names or common}
    except (KeyError, ValueError, x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType):
        return None


def _covers(names: set[str], host: str) -> bool:
    """A wildcard may be meant for only some hosts under it."""
    if host.startswith("*."):
        return any(name.endswith(host[1:]) for name in names)
    return host in names or f"*.{host.partition('.')[2]}" in names
