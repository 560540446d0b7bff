"""Certificate requests."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

from kybern.api.printers.base import AGE, NAME, NONE, Cell, Column, age, printer
from kybern.api.types.certificates import CertificateRequest
from kybern.duration import format_age


def _condition(csr: CertificateRequest) -> str:
    types = {c.type for c in csr.status.conditions}
    words: list[str] = [d for d in ("Approved", "Denied") if d in types] or ["Pending"]
    if "Failed" in types:
        words.append("Failed")
    if csr.status.certificate:
        words.append("Issued")
    return ",".join(words)


def _request(csr: CertificateRequest, now: datetime) -> Sequence[Cell]:
    spec = csr.spec
    requested_duration = format_age(spec.expiration_seconds) if spec.expiration_seconds else NONE
    return (
        csr.name,
        age(csr.metadata.creation_timestamp, now),
        spec.signer_name,
        spec.username,
        requested_duration,
        _condition(csr),
    )


CERTIFICATE_REQUESTS = printer(
    CertificateRequest,
    (NAME, AGE, Column("SignerName"), Column("Requestor"), Column("RequestedDuration"), Column("Condition")),
    _request,
)
