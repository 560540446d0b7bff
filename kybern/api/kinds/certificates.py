"""The group `certificates.k8s.io`: requests for certificates, of users and of pods, and trust bundles."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from kybern.api import printers
from kybern.api.field_errors import same_spec
from kybern.api.helpers.pods.pod_certificates import DEFAULT_SECONDS, outcome
from kybern.api.kind import STATUS, Kind, Resource, Subresource
from kybern.api.kinds.validators import certificates, pod_certificates
from kybern.api.metadata import copy_json
from kybern.api.printers.base import NAME, NONE, Cell, Column, table
from kybern.api.syntax import names
from kybern.document import Document


def _keep_spec(new: Document, old: Mapping[str, Any]) -> None:
    """Changes are ignored, as in Kubernetes: a manifest that is applied again lacks the requester that we wrote."""
    new["spec"] = copy_json(old["spec"])


CERTIFICATE_REQUESTS = Resource(
    "certificates.k8s.io", "v1", "CertificateSigningRequest", "certificatesigningrequests", namespaced=False,
    short_names=("csr",), status_isolated=True, subresources=(STATUS, Subresource("approval", STATUS.verbs)),
    selectable_fields=("spec.signerName",),
    definition=Kind(
        name=names.path_segment, validate=certificates.request, validate_change=certificates.request_update,
        carry_over=_keep_spec, validate_status=certificates.request_status,
        printer=printers.certificates.CERTIFICATE_REQUESTS,
    ),
)  # fmt: skip

TRUST_BUNDLES = Resource(
    "certificates.k8s.io", "v1", "ClusterTrustBundle", "clustertrustbundles", namespaced=False,
    selectable_fields=("spec.signerName",),
    definition=Kind(
        name=names.path_segment, validate=pod_certificates.bundle, validate_change=pod_certificates.bundle_update,
        printer=table((NAME, Column("SignerName")), lambda obj, _: (obj["spec"].get("signerName", NONE),)),
    ),
)  # fmt: skip

_COLUMN_FIELDS = ("podName", "serviceAccountName", "nodeName", "signerName")


def _default_lifetime(document: Document) -> None:
    document.setdefault("spec", {}).setdefault("maxExpirationSeconds", DEFAULT_SECONDS)


def _request_row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    return *(obj["spec"][field] for field in _COLUMN_FIELDS), outcome(obj).get("type", "Pending")


POD_CERTIFICATE_REQUESTS = Resource(
    "certificates.k8s.io", "v1", "PodCertificateRequest", "podcertificaterequests", status_isolated=True,
    subresources=(STATUS,), selectable_fields=("spec.signerName", "spec.podName", "spec.nodeName"),
    definition=Kind(
        default=_default_lifetime, validate_new=pod_certificates.request, validate_change=same_spec,
        validate_status=pod_certificates.request_status, status_metadata=(),
        printer=table((NAME, *(Column(f[0].upper() + f[1:]) for f in _COLUMN_FIELDS), Column("State")), _request_row),
    ),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (CERTIFICATE_REQUESTS, POD_CERTIFICATE_REQUESTS, TRUST_BUNDLES)
