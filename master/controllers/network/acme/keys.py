"""The P-256 keys of the account and of certificates, as PEM."""

from __future__ import annotations

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat


def new_key() -> bytes:
    """A new private key."""
    return ec.generate_private_key(ec.SECP256R1()).private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def load(pem: bytes) -> ec.EllipticCurvePrivateKey:
    """Read a key.

    Raises:
        ValueError: when it is not one of `new_key`'s kind.
    """
    try:
        key = serialization.load_pem_private_key(pem, None)
    except TypeError as error:
        raise ValueError("the key has a password") from error
    if not isinstance(key, ec.EllipticCurvePrivateKey) or not isinstance(key.curve, ec.SECP256R1):
        raise ValueError("it is not a P-256 key")  # noqa: TRY004 - the text is wrong, not its type
    return key


def thumbprint(pem: bytes) -> str:
    """The key's thumbprint as ACME writes it.

    Raises:
        ValueError: as `load`.
    """
    from josepy import b64, jwk  # noqa: PLC0415 - not loaded while unused

    return b64.b64encode(jwk.JWKEC(key=load(pem)).thumbprint()).decode()
