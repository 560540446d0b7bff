"""Records who made a certificate request, and checks the right to approve or sign for its signer."""

from __future__ import annotations

from typing import Any

from kybern.api import errors
from kybern.api.kinds.certificates import CERTIFICATE_REQUESTS
from kybern.api.resources import Resource
from kybern.api.validation.certificates import parsed
from kybern.pki import GROUP_ADMINS, GROUP_MASTERS, MASTER_USER_PREFIX, identity_of
from master.admission.request import Admission, Verb
from master.auth.authorizer import Authorizer
from master.auth.request import Access
from master.storage.entry import Document

_SIGNERS = Resource("certificates.k8s.io", "v1", "", "signers")
_CLIENT = "kubernetes.io/kube-apiserver-client"
_DECISIONS = ("Approved", "Denied")


class CertificateRequests:
    """Writes the requester into new requests, and keeps decisions and certificates apart."""

    def __init__(self, authorizer: Authorizer) -> None:
        self._authorizer = authorizer

    async def admit(self, request: Admission) -> None:
        """Complete or refuse a write of a CertificateSigningRequest."""
        if request.resource != CERTIFICATE_REQUESTS or request.document is None:
            return
        if request.verb is Verb.CREATE:
            self._created(request, request.document)
        elif request.subresource and request.old is not None:
            await self._decided(request, request.document, request.old)

    def _created(self, request: Admission, document: Document) -> None:
        spec, user = document.setdefault("spec", {}), request.user
        told: Document = {"username": user.name, "uid": user.uid, "groups": list(user.groups)}
        told["extra"] = {key: list(values) for key, values in user.extra}
        for field, value in told.items():
            if value:
                spec[field] = value
            else:
                spec.pop(field, None)
        if spec.get("signerName") == _CLIENT:
            try:
                identity = identity_of(parsed(spec))
            except ValueError:
                # Validation says what is wrong with it.
                return
            if GROUP_ADMINS in identity.groups or GROUP_MASTERS in identity.groups:
                raise _forbidden(request, f"use of {_CLIENT} signer with system:masters group is not allowed")
            if identity.name.startswith(MASTER_USER_PREFIX):
                # Extension servers trust the identity headers of any client with a master's name.
                raise _forbidden(request, f"use of {_CLIENT} signer with a master's name is not allowed")

    async def _decided(self, request: Admission, document: Document, old: Document) -> None:
        """`approval` changes only the decision, and `status` everything else."""
        status, before = document.setdefault("status", {}), old.get("status") or {}
        conditions, known = status.get("conditions") or [], before.get("conditions") or []
        approval = request.subresource == "approval"
        if approval:
            _set(status, "certificate", before.get("certificate"))
            taken = [c for c in conditions if c.get("type") in _DECISIONS]
            kept = [c for c in known if c.get("type") not in _DECISIONS]
        else:
            taken = [c for c in conditions if c.get("type") not in _DECISIONS]
            kept = [c for c in known if c.get("type") in _DECISIONS]
        _set(status, "conditions", kept + taken if not approval else taken + kept)
        if (status.get("conditions") or []) != known or status.get("certificate") != before.get("certificate"):
            signer = (old.get("spec") or {}).get("signerName", "")
            await check_signer(self._authorizer, request, "approve" if approval else "sign", signer)


async def check_signer(authorizer: Authorizer, request: Admission, verb: str, signer: str) -> None:
    """Refuse a user who may not approve, sign or attest for a signer.

    Raises:
        StatusError: 403.
    """
    # A right on `example.com/*` is one for every signer of the domain.
    for name in (signer, f"{signer.partition('/')[0]}/*"):
        if (await authorizer.decide(Access(request.user, verb, _SIGNERS, name=name))).allowed:
            return
    what = "for" if verb == "attest" else "requests with"
    raise _forbidden(request, f'user not permitted to {verb} {what} signerName "{signer}"')


def _set(document: Document, field: str, value: Any) -> None:
    if value:
        document[field] = value
    else:
        document.pop(field, None)


def _forbidden(request: Admission, message: str) -> errors.StatusError:
    return errors.forbidden(request.resource.plural, request.resource.group, request.name, message)
