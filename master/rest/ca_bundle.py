"""Verifies webhooks and extension API servers against their `caBundle`, accepting the certificates that Go accepts.

OpenSSL finds a certificate's issuer by name, and Go by signature. So OpenSSL takes a certificate with its CA's subject
for self-signed, and tries only the first of two CAs with one subject. Where that happens and a CA of the bundle has
signed the certificate, the call is repeated trusting that certificate alone. OpenSSL still checks its names, dates and
usages, and nothing is sent before.
"""

from __future__ import annotations

import base64
import re
import ssl
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, NamedTuple, TypeVar

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.x509.oid import ExtendedKeyUsageOID
from typing_extensions import override

from kybern.config.models import Tls
from kybern.tls_client import context_trusting

T = TypeVar("T")

_PEM = re.compile(rb"-----BEGIN CERTIFICATE-----[\sA-Za-z0-9+/=]*-----END CERTIFICATE-----")
# X509_V_ERR_CERT_SIGNATURE_FAILURE and X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT.
_WRONG_ISSUER = (7, 18)
# What OpenSSL asks of a chain.
_MIN_RSA_BITS = 2048
_MIN_DIGEST_BYTES = 28
_FOR_SERVERS = {ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE}
_UNDERSTOOD = (x509.BasicConstraints, x509.KeyUsage, x509.ExtendedKeyUsage, x509.SubjectAlternativeName)
_UNREADABLE = (ValueError, TypeError, x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType)


class _Refusal(NamedTuple):
    code: int
    # The server's own certificate in PEM; empty if it is not known.
    certificate: str


class _Connection(ssl.SSLObject):
    """Leaves the refused certificate on the error."""

    @override
    def do_handshake(self) -> None:
        try:
            super().do_handshake()
        except ssl.SSLCertVerificationError as error:
            # Python 3.13 has a public method for this, which calls the same.
            inner: Any = vars(self)["_sslobj"]
            chain = inner.get_unverified_chain()
            vars(error)["refusal"] = _Refusal(error.verify_code, chain[0].public_bytes() if chain else "")
            raise


class CaBundle:
    """The TLS contexts for one `caBundle`; the host's CAs if it is empty."""

    def __init__(self, bundle: str, *, insecure_skip_verify: bool = False, client: Tls | None = None) -> None:
        """`bundle` is in base64. As in Go, whatever stands between its certificates is ignored.

        Raises:
            ValueError: when it is not base64, or has no certificate.
            OSError: when its certificates or the client's files cannot be read.
        """
        self._cas = [block.decode() for block in _PEM.findall(base64.b64decode(bundle))]
        if bundle and not self._cas:
            raise ValueError("it has no certificate in PEM")
        self._insecure = insecure_skip_verify
        self._client = client
        self._ordinary = self._trusting("\n".join(self._cas))
        # Trusts the certificate that was last accepted by its signature, until its CA expires.
        self._pinned: tuple[ssl.SSLContext, datetime] | None = None

    async def call(self, attempt: Callable[[ssl.SSLContext], Awaitable[T]]) -> T:
        """What `attempt` returns. It is repeated only after a failed handshake; its last error propagates."""
        if self._pinned is not None and datetime.now(UTC) < self._pinned[1]:
            try:
                return await attempt(self._pinned[0])
            except Exception as error:
                if _refusal_behind(error) is None:
                    raise
        self._pinned = None
        try:
            return await attempt(self._ordinary)
        except Exception as error:
            refusal = _refusal_behind(error)
            if refusal is None or refusal.code not in _WRONG_ISSUER:
                raise
            until = max(_signers_expiries(refusal.certificate, self._cas, datetime.now(UTC)), default=None)
            if until is None:
                raise
        context = self._trusting(refusal.certificate)
        self._pinned = context, until
        return await attempt(context)

    def _trusting(self, certificates: str) -> ssl.SSLContext:
        context = context_trusting(certificates, insecure_skip_verify=self._insecure)
        context.sslobject_class = _Connection
        if self._client is not None:
            context.load_cert_chain(self._client.cert, self._client.key)
        return context


def _refusal_behind(error: BaseException | None) -> _Refusal | None:
    while error is not None and "refusal" not in vars(error):
        error = error.__cause__ or error.__context__
    return None if error is None else _Refusal(*vars(error)["refusal"])


def _signers_expiries(certificate: str, cas: list[str], now: datetime) -> Iterator[datetime]:
    """When the valid CAs expire that have signed a server's certificate."""
    for pem in cas:
        with suppress(InvalidSignature, UnsupportedAlgorithm, *_UNREADABLE):
            leaf, ca = (x509.load_pem_x509_certificate(text.encode()) for text in (certificate, pem))
            leaf.verify_directly_issued_by(ca)
            if _is_plain_leaf(leaf) and _may_sign(ca) and ca.not_valid_before_utc <= now <= ca.not_valid_after_utc:
                yield ca.not_valid_after_utc


def _is_plain_leaf(leaf: x509.Certificate) -> bool:
    """Whether its signature is strong, and trusting it trusts nothing that its key signs."""
    digest = leaf.signature_hash_algorithm
    signs = any(
        (isinstance(e.value, x509.BasicConstraints) and e.value.ca)
        or (isinstance(e.value, x509.KeyUsage) and e.value.key_cert_sign)
        for e in leaf.extensions
    )
    return leaf.version is x509.Version.v3 and not signs and (digest is None or digest.digest_size >= _MIN_DIGEST_BYTES)


def _may_sign(ca: x509.Certificate) -> bool:
    """Whether it is a CA for any server. Restrictions that are not checked here, such as on names, refuse it."""
    key = ca.public_key()
    if isinstance(key, rsa.RSAPublicKey) and key.key_size < _MIN_RSA_BITS:
        return False
    for extension in ca.extensions:
        match extension.value:
            case x509.NameConstraints() | x509.KeyUsage(key_cert_sign=False):
                return False
            case x509.ExtendedKeyUsage() as usages if _FOR_SERVERS.isdisjoint(usages):
                return False
            case value if extension.critical and not isinstance(value, _UNDERSTOOD):
                return False
    return any(isinstance(e.value, x509.BasicConstraints) and e.value.ca for e in ca.extensions)
