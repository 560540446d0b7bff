"""Reads the certificate and key that a user has put into a Secret. Pure."""

from __future__ import annotations

from base64 import b64decode

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from kybern.api.types import Secret


def pair_of(secret: Secret) -> str:
    """The certificate chain and its key as one PEM text.

    Raises:
        ValueError: when a proxy could not use them; the text says why.
    """
    try:
        chain = x509.load_pem_x509_certificates(b64decode(secret.data["tls.crt"]))
        keys = [certificate.public_key() for certificate in chain]
        private = serialization.load_pem_private_key(b64decode(secret.data["tls.key"]), None)
    except (KeyError, TypeError, ValueError, UnsupportedAlgorithm) as error:
        raise ValueError(f"Secret {secret.key} needs a PEM certificate in tls.crt and its key in tls.key") from error
    if private.public_key() != keys[0]:
        raise ValueError(f"the key in Secret {secret.key} belongs to another certificate")
    # OpenSSL refuses these, and HAProxy would then reject all routes.
    if any(isinstance(key, RSAPublicKey) and key.key_size < 2048 for key in keys):
        raise ValueError(f"Secret {secret.key} has an RSA key of less than 2048 bits")
    parts = [certificate.public_bytes(Encoding.PEM) for certificate in chain]
    return b"".join([*parts, private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())]).decode()
