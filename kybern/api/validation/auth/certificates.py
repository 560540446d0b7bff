"""Rules for certificate requests and their approval."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from typing import Any

from cryptography import x509

from kybern.api.field_errors import Causes, duplicate, forbidden, invalid, not_supported, required
from kybern.api.syntax import names

_USAGES = frozenset(
    {
        "any", "cert sign", "client auth", "code signing", "content commitment", "crl sign", "data encipherment",
        "decipher only", "digital signature", "email protection", "encipher only", "ipsec end system", "ipsec tunnel",
        "ipsec user", "key agreement", "key encipherment", "microsoft sgc", "netscape sgc", "ocsp signing", "s/mime",
        "server auth", "signing", "timestamping",
    }
)  # fmt: skip
_DECISIONS = ("Approved", "Denied")
_MIN_EXPIRATION_SECONDS = 600


def request(document: Mapping[str, Any], out: Causes) -> None:
    """Validate a CertificateSigningRequest."""
    spec = document.get("spec") or {}
    signer(spec.get("signerName") or "", "spec.signerName", out)
    try:
        parse_csr(spec)
    except ValueError as error:
        out.append(invalid("spec.request", "<request>", str(error)))
    usages = spec.get("usages") or ()
    if not usages:
        out.append(required("spec.usages"))
    first = {usage: index for index, usage in reversed(list(enumerate(usages)))}
    for index, usage in enumerate(usages):
        if usage not in _USAGES:
            out.append(not_supported(f"spec.usages[{index}]", usage, _USAGES))
        elif first[usage] < index:
            out.append(duplicate(f"spec.usages[{index}]", usage))
    seconds = spec.get("expirationSeconds")
    if seconds is not None and seconds < _MIN_EXPIRATION_SECONDS:
        out.append(
            invalid(
                "spec.expirationSeconds",
                seconds,
                f"may not specify a duration less than {_MIN_EXPIRATION_SECONDS} seconds",
            )
        )


def parse_csr(spec: Mapping[str, Any]) -> x509.CertificateSigningRequest:
    """The request itself, whose signature shows that its author has the key.

    Raises:
        ValueError: when it is malformed.
    """
    try:
        csr = x509.load_pem_x509_csr(base64.b64decode(spec.get("request") or ""))
        valid = csr.is_signature_valid
    except Exception as error:  # the library raises several kinds for keys that it does not know
        raise ValueError("must be a certificate request in PEM") from error
    if not valid:
        raise ValueError("the request is not signed with its key")
    return csr


def signer(name: str, path: str, out: Causes) -> None:
    """Validate the name of a signer."""
    domain, slash, rest = name.partition("/")
    if not name:
        out.append(required(path))
    elif not slash or not rest or "." not in domain:
        out.append(
            invalid(path, name, "must be a fully qualified domain and path of the form 'example.com/signer-name'")
        )
    elif name == "kubernetes.io/legacy-unknown":
        out.append(invalid(path, name, "the legacy signerName is not allowed via this API version"))
    else:
        out += [invalid(path, name, f"domain part {w}") for w in names.subdomain(domain)]
        out += [invalid(path, name, f"path part {w}") for w in names.subdomain(rest)]


def request_update(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Reject changes to the request."""
    if new.get("spec") != old.get("spec"):
        out.append(forbidden("spec", "updates to certificatesigningrequest spec are forbidden"))


def request_status(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Reject contradictory or withdrawn decisions, and changes to the certificate."""
    status, before = new.get("status") or {}, old.get("status") or {}
    types = [c.get("type") for c in status.get("conditions") or ()]
    old_types = [c.get("type") for c in before.get("conditions") or ()]
    first = {kind: index for index, kind in reversed(list(enumerate(types)))}
    if all(d in types for d in _DECISIONS):
        out.append(invalid("status.conditions", types, "Approved and Denied conditions are mutually exclusive"))
    out += [
        forbidden("status.conditions", f'updates may not remove a condition of type "{t}"')
        for t in old_types
        if t in (*_DECISIONS, "Failed") and t not in first
    ]
    for index, condition in enumerate(status.get("conditions") or ()):
        path = f"status.conditions[{index}]"
        if first[condition.get("type")] < index:
            out.append(duplicate(f"{path}.type", condition["type"]))
        if condition.get("type") in (*_DECISIONS, "Failed") and condition.get("status") != "True":
            out.append(not_supported(f"{path}.status", condition.get("status"), ["True"]))
    if before.get("certificate") and status.get("certificate") != before["certificate"]:
        out.append(forbidden("status.certificate", "updates may not modify existing certificate content"))
    elif status.get("certificate") and not before.get("certificate"):
        try:
            x509.load_pem_x509_certificates(base64.b64decode(status["certificate"]))
        except ValueError:
            out.append(invalid("status.certificate", "<certificate data>", "must contain certificates in PEM"))
