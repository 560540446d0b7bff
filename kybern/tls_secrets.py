"""Reads the certificate and key that a user has put into a Secret. Pure."""

from __future__ import annotations

from base64 import b64decode

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from kybern.api.types import Secret

MAX_PEM_BYTES = 64 * 1024
# Each handshake with a longer key would hold up the other hosts' requests.
MAX_RSA_BITS = 8192
MAX_NAMES = 200


def key_pair_pem(secret: Secret) -> str:
    """The certificate chain and its key as one PEM text.

    Raises:
        ValueError: when a proxy could not use them; the text says why.
    """
    if any(len(secret.data.get(name, "")) > MAX_PEM_BYTES * 4 // 3 + 4 for name in ("tls.crt", "tls.key")):
        raise ValueError(f"tls.crt and tls.key in Secret {secret.key} may have {MAX_PEM_BYTES // 1024} KiB each")
    try:
        chain = x509.load_pem_x509_certificates(b64decode(secret.data["tls.crt"]))
        keys = [certificate.public_key() for certificate in chain]
        # Testing an RSA key's primes takes up to seconds. The key is only copied here, never used.
        private = serialization.load_pem_private_key(
            b64decode(secret.data["tls.key"]), None, unsafe_skip_rsa_key_validation=True
        )
    except (KeyError, TypeError, ValueError, UnsupportedAlgorithm, x509.InvalidVersion) as error:
        raise ValueError(f"Secret {secret.key} needs a PEM certificate in tls.crt and its key in tls.key") from error
    if private.public_key() != keys[0]:
        raise ValueError(f"the key in Secret {secret.key} belongs to another certificate")
    # OpenSSL refuses these, and HAProxy would then reject all routes.
    if any(isinstance(key, RSAPublicKey) and key.key_size < 2048 for key in keys):
        raise ValueError(f"Secret {secret.key} has an RSA key of less than 2048 bits")
    if isinstance(keys[0], RSAPublicKey) and keys[0].key_size > MAX_RSA_BITS:
        raise ValueError(f"Secret {secret.key} has an RSA key of more than {MAX_RSA_BITS} bits")
    parts = [certificate.public_bytes(Encoding.PEM) for certificate in chain]
    return b"".join([*parts, private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())]).decode()


def certificate_names(pem: str) -> list[str]:
    """The first DNS names and common names of the certificate, in lower case; none if it cannot be read."""
    try:
        certificate = x509.load_pem_x509_certificate(pem.encode())
        alternatives = [e.value for e in certificate.extensions if isinstance(e.value, x509.SubjectAlternativeName)]
        names = [name for value in alternatives for name in value.get_values_for_type(x509.DNSName)]
        names += [str(part.value) for part in certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)]
    except (TypeError, ValueError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType):
        return []
    return list(dict.fromkeys(name.lower() for name in names))[:MAX_NAMES]
