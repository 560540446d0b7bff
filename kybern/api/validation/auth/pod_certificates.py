"""Rules for trust bundles and for requests of pods' certificates."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes

from kybern.api.field_errors import (
    IMMUTABLE,
    Causes,
    forbidden,
    invalid,
    not_supported,
    one_of,
    required,
    too_long,
)
from kybern.api.helpers.pods.pod_certificates import DEFAULT_SECONDS, OUTCOMES, certificates, outcome
from kybern.api.syntax import names
from kybern.api.validation import metadata
from kybern.api.validation.auth.certificates import signer

KEY_TYPES = frozenset({"RSA3072", "RSA4096", "ECDSAP256", "ECDSAP384", "ECDSAP521", "ED25519"})
_MIN_EXPIRATION_SECONDS = 3600
_MAX_EXPIRATION_SECONDS = 91 * 24 * 3600
_MAX_BUNDLE_BYTES = 1024 * 1024
# How far from both ends of a certificate's life its renewal must begin.
_MARGIN = timedelta(minutes=10)
_ISSUED = ("certificateChain", "notBefore", "beginRefreshAt", "notAfter")


def _is_ca(certificate: x509.Certificate) -> bool:
    try:
        return certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    except (ValueError, x509.ExtensionNotFound, x509.DuplicateExtension, x509.UnsupportedGeneralNameType):
        return False


def bundle(document: Mapping[str, Any], out: Causes) -> None:
    """Validate a ClusterTrustBundle."""
    spec, name = document.get("spec") or {}, document["metadata"].get("name", "")
    prefix = ""
    if spec.get("signerName"):
        signer(spec["signerName"], "spec.signerName", out)
        prefix = spec["signerName"].replace("/", ":") + ":"
    wrong = names.subdomain(name[len(prefix) :]) if name.startswith(prefix) else [f"must begin with {prefix}"]
    out += [invalid("metadata.name", name, text) for text in wrong]
    path, text = "spec.trustBundle", spec.get("trustBundle") or ""
    if len(text) > _MAX_BUNDLE_BYTES:
        out.append(too_long(path, _MAX_BUNDLE_BYTES))
        return
    try:
        anchors = certificates(text)
    except ValueError as error:
        out.append(invalid(path, "<value omitted>", str(error)))
        return
    if not all(map(_is_ca, anchors)):
        out.append(invalid(path, "<value omitted>", "every certificate must have the CA bit set"))
    if len(set(anchors)) != len(anchors):
        out.append(invalid(path, "<value omitted>", "must not hold a certificate twice"))


def bundle_update(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Reject a bundle that goes to another signer."""
    after, before = ((document.get("spec") or {}).get("signerName", "") for document in (new, old))
    if after != before:
        out.append(invalid("spec.signerName", after, IMMUTABLE))


def request_parameters(source: Mapping[str, Any], annotations: str, path: str, out: Causes) -> None:
    """Validate the fields that a request copies from a pod's volume; `annotations` names the annotations field."""
    signer(source.get("signerName") or "", f"{path}.signerName", out)
    seconds = source.get("maxExpirationSeconds", DEFAULT_SECONDS)
    if not _MIN_EXPIRATION_SECONDS <= seconds <= _MAX_EXPIRATION_SECONDS:
        # Conformance tests look for these words.
        bound = (
            f">= {_MIN_EXPIRATION_SECONDS}" if seconds < _MIN_EXPIRATION_SECONDS else f"<= {_MAX_EXPIRATION_SECONDS}"
        )
        out.append(
            invalid(f"{path}.maxExpirationSeconds", seconds, f"if provided, maxExpirationSeconds must be {bound}")
        )
    path, values = f"{path}.{annotations}", source.get(annotations) or {}
    metadata.validate_annotations(values, path, out)
    out += [invalid(path, key, "must be a domain-prefixed key") for key in values if "/" not in key]


def _public_key(spec: Mapping[str, Any]) -> CertificatePublicKeyTypes | None:
    """The key of a request that is signed with it."""
    try:
        stub = x509.load_der_x509_csr(base64.b64decode(spec.get("stubPKCS10Request") or ""))
        return stub.public_key() if stub.is_signature_valid else None
    except Exception:
        return None


def _key_type(key: CertificatePublicKeyTypes) -> str:
    if isinstance(key, rsa.RSAPublicKey):
        return f"RSA{key.key_size}"
    if isinstance(key, ec.EllipticCurvePublicKey):
        return f"ECDSAP{key.key_size}" if key.curve.name == f"secp{key.key_size}r1" else key.curve.name
    return "ED25519" if isinstance(key, ed25519.Ed25519PublicKey) else type(key).__name__


def request(document: Mapping[str, Any], out: Causes) -> None:
    """Validate a new PodCertificateRequest."""
    spec = document.get("spec") or {}
    request_parameters(spec, "unverifiedUserAnnotations", "spec", out)
    fields = (f"{kind}{part}" for kind in ("pod", "serviceAccount", "node") for part in ("Name", "UID"))
    out += [required(f"spec.{field}") for field in fields if not spec.get(field)]
    path, key = "spec.stubPKCS10Request", _public_key(spec)
    if key is None:
        out.append(invalid(path, "<request>", "must be a PKCS#10 request in DER, signed with its key"))
    else:
        one_of(path, _key_type(key), KEY_TYPES, out)


def request_status(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Reject a second decision, or a certificate that does not match the request."""
    status = new.get("status") or {}
    if outcome(old):
        if status != old["status"]:
            out.append(forbidden("status", "is immutable once the request is issued, denied or failed"))
        return
    answers = [c for c in status.get("conditions") or () if c.get("type") in OUTCOMES]
    if len(answers) > 1:
        out.append(forbidden("status.conditions", "may have only one of Issued, Denied and Failed"))
    out += [not_supported("status.conditions", c.get("status"), ["True"]) for c in answers if c.get("status") != "True"]
    if outcome(new).get("type") != "Issued":
        out += [forbidden(f"status.{f}", "may only be set with the condition Issued") for f in _ISSUED if f in status]
    elif missing := [required(f"status.{f}") for f in _ISSUED if not status.get(f)]:
        out += missing
    else:
        _issued(new["spec"], status, out)


def _issued(spec: Mapping[str, Any], status: Mapping[str, Any], out: Causes) -> None:
    path = "status.certificateChain"
    try:
        leaf = certificates(status["certificateChain"])[0]
    except ValueError as error:
        out.append(invalid(path, "<value omitted>", str(error)))
        return
    if leaf.public_key() != _public_key(spec):
        out.append(invalid(path, "<value omitted>", "the first certificate must be for the requested key"))
    begin, end, max_seconds = leaf.not_valid_before_utc, leaf.not_valid_after_utc, spec["maxExpirationSeconds"]
    if not _MIN_EXPIRATION_SECONDS <= (end - begin).total_seconds() <= max_seconds:
        out.append(
            invalid(path, "<value omitted>", f"must be valid for {_MIN_EXPIRATION_SECONDS} to {max_seconds} seconds")
        )
    for field, moment in (("notBefore", begin), ("notAfter", end)):
        if datetime.fromisoformat(status[field]) != moment:
            out.append(invalid(f"status.{field}", status[field], "must be that of the first certificate"))
    refresh = datetime.fromisoformat(status["beginRefreshAt"])
    if min(refresh - begin, end - refresh) < _MARGIN:
        text = "must be at least 10 minutes after notBefore and before notAfter"
        out.append(invalid("status.beginRefreshAt", status["beginRefreshAt"], text))
