"""Certificate requests for the tests of the plugins that read them."""

from __future__ import annotations

import base64

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from kybern.document import Document


def csr(signer: str, name: str, group: str = "dev", host: x509.GeneralName | None = None) -> Document:
    attributes = [x509.NameAttribute(NameOID.COMMON_NAME, name), x509.NameAttribute(NameOID.ORGANIZATION_NAME, group)]
    builder = x509.CertificateSigningRequestBuilder(x509.Name(attributes))
    if host is not None:
        builder = builder.add_extension(x509.SubjectAlternativeName([host]), False)
    pem = builder.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256()).public_bytes(
        serialization.Encoding.PEM
    )
    return {"spec": {"signerName": signer, "request": base64.b64encode(pem).decode()}}
