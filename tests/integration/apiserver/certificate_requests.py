"""Certificate requests, and the authority that signs them."""

from __future__ import annotations

import base64
from datetime import UTC, datetime
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from kybern import pki
from master.auth import users
from master.interface import User

AUTHORITY = pki.new_ca("ca", datetime.now(UTC))
NODE = User("system:node:n1", ("system:nodes", users.AUTHENTICATED))


def request(name: str, groups: tuple[str, ...] = (), signer: str = "kube-apiserver-client") -> dict[str, Any]:
    attributes = [x509.NameAttribute(NameOID.ORGANIZATION_NAME, g) for g in groups]
    subject = x509.Name([*attributes, x509.NameAttribute(NameOID.COMMON_NAME, name)])
    builder = x509.CertificateSigningRequestBuilder().subject_name(subject)
    pem = builder.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256()).public_bytes(
        serialization.Encoding.PEM
    )
    spec = {
        "request": base64.b64encode(pem).decode(),
        "signerName": f"kubernetes.io/{signer}",
        "usages": ["client auth", "digital signature"],
        "expirationSeconds": 3600,
    }
    return {"metadata": {"name": name.replace(":", "-")}, "spec": spec}


def decided(word: str = "Approved") -> dict[str, Any]:
    return {"status": {"conditions": [{"type": word, "status": "True", "reason": "ByHand", "message": "yes"}]}}
