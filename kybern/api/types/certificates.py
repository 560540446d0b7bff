"""Views of certificate requests."""

from __future__ import annotations

import msgspec

from kybern.api.types.base import Condition, Object, View


class CertificateRequestSpec(View):
    """The requester and the requested certificate. `request` is a base64-encoded PEM request."""

    request: str = ""
    signer_name: str = ""
    usages: tuple[str, ...] = ()
    expiration_seconds: int = 0
    username: str = ""
    uid: str = ""
    groups: tuple[str, ...] = ()
    extra: dict[str, tuple[str, ...]] = {}


class CertificateRequestStatus(View):
    """The decision, and the certificate in base64 once it is issued."""

    conditions: tuple[Condition, ...] = ()
    certificate: str = ""


class CertificateRequest(Object):
    """A CertificateSigningRequest."""

    spec: CertificateRequestSpec = msgspec.field(default_factory=CertificateRequestSpec)
    status: CertificateRequestStatus = msgspec.field(default_factory=CertificateRequestStatus)

    def has(self, condition: str) -> bool:
        """Whether a condition of that type is present."""
        return any(c.type == condition for c in self.status.conditions)
