"""Records who made a certificate request, and checks the right to approve or sign for its signer."""

from __future__ import annotations

from typing import Any

from kybern.api import errors
from kybern.api.field_errors import forbidden
from kybern.api.kinds.certificates import CERTIFICATE_REQUESTS
from kybern.api.resources import Resource
from kybern.api.validation.auth.certificates import parse_csr
from kybern.clock import Clock, rfc3339
from kybern.document import Document
from kybern.pki import GROUP_ADMINS, GROUP_MASTERS, MASTER_USER_PREFIX, identity_of
from master.admission.attributes import AdmissionRequest, Operation
from master.auth.attributes import AccessRequest
from master.auth.authorizer import Authorizer

_SIGNERS = Resource("certificates.k8s.io", "v1", "", "signers")
_CLIENT_SIGNER = "kubernetes.io/kube-apiserver-client"
_DECISIONS = ("Approved", "Denied")


class CertificateAdmission:
    """Writes the requester into new requests, and keeps decisions and certificates apart."""

    only_for = (CERTIFICATE_REQUESTS,)

    def __init__(self, authorizer: Authorizer, clock: Clock) -> None:
        self._authorizer = authorizer
        self._clock = clock

    async def admit(self, request: AdmissionRequest) -> None:
        """Complete or refuse a write of a CertificateSigningRequest."""
        if request.document is None:
            return
        if request.verb is Operation.CREATE:
            self._admit_create(request, request.document)
        elif request.subresource and request.old is not None:
            await self._admit_status(request, request.document, request.old)

    def _admit_create(self, request: AdmissionRequest, document: Document) -> None:
        spec, user = document.setdefault("spec", {}), request.user
        requester: Document = {"username": user.name, "uid": user.uid, "groups": list(user.groups)}
        requester["extra"] = {key: list(values) for key, values in user.extra}
        for field, value in requester.items():
            if value:
                spec[field] = value
            else:
                spec.pop(field, None)
        if spec.get("signerName") == _CLIENT_SIGNER:
            try:
                identity = identity_of(parse_csr(spec))
            except ValueError:
                # Validation says what is wrong with it.
                return
            if GROUP_ADMINS in identity.groups or GROUP_MASTERS in identity.groups:
                raise _forbidden(request, f"use of {_CLIENT_SIGNER} signer with system:masters group is not allowed")
            if identity.name.startswith(MASTER_USER_PREFIX):
                # Extension servers trust the identity headers of any client with a master's name.
                raise _forbidden(request, f"use of {_CLIENT_SIGNER} signer with a master's name is not allowed")

    async def _admit_status(self, request: AdmissionRequest, document: Document, old: Document) -> None:
        """`approval` changes only conditions, and `status` everything but the decision."""
        status, before = document.setdefault("status", {}), old.get("status") or {}
        conditions, old_conditions = status.get("conditions") or [], before.get("conditions") or []
        approval = request.subresource == "approval"
        if approval:
            _set_or_remove(status, "certificate", before.get("certificate"))
        else:
            conditions = _keep_decisions(request, conditions, old_conditions)
        now = rfc3339(self._clock.now())
        _set_or_remove(status, "conditions", [_with_times(c, old_conditions, now) for c in conditions])
        if (status.get("conditions") or []) != old_conditions or status.get("certificate") != before.get("certificate"):
            signer = (old.get("spec") or {}).get("signerName", "")
            await check_signer(self._authorizer, request, "approve" if approval else "sign", signer)


async def check_signer(authorizer: Authorizer, request: AdmissionRequest, verb: str, signer: str) -> None:
    """Refuse a user who may not approve, sign or attest for a signer.

    Raises:
        StatusError: 403.
    """
    # A right on `example.com/*` is one for every signer of the domain.
    for name in (signer, f"{signer.partition('/')[0]}/*"):
        if (await authorizer.decide(AccessRequest(request.user, verb, _SIGNERS, name=name))).allowed:
            return
    what = "for" if verb == "attest" else "requests with"
    raise _forbidden(request, f'user not permitted to {verb} {what} signerName "{signer}"')


def _keep_decisions(request: AdmissionRequest, conditions: list[Document], old: list[Document]) -> list[Document]:
    """The conditions, with each decision as it was stored.

    Raises:
        StatusError: 422 when they hold a new decision.
    """
    decisions = {c.get("type"): c for c in old if c.get("type") in _DECISIONS}
    for kind in (c.get("type") for c in conditions):
        if kind in _DECISIONS and kind not in decisions:
            cause = forbidden("status.conditions", f'updates may not add a condition of type "{kind}"')
            raise errors.invalid(request.resource.kind, request.resource.group, request.name, [cause])
    return [decisions.get(c.get("type"), c) for c in conditions]


def _with_times(condition: Document, old: list[Document], now: str) -> Document:
    same = (c for c in old if (c.get("type"), c.get("status")) == (condition.get("type"), condition.get("status")))
    since = next(same, {}).get("lastTransitionTime") or now
    return {"lastUpdateTime": now, "lastTransitionTime": since, **condition}


def _set_or_remove(document: Document, field: str, value: Any) -> None:
    if value:
        document[field] = value
    else:
        document.pop(field, None)


def _forbidden(request: AdmissionRequest, message: str) -> errors.StatusError:
    return errors.forbidden(request.resource.plural, request.resource.group, request.name, message)
