"""Writes the makers into stored credentials, and guards the users' ledgers (`kybern.api.records.users.makers`)."""

from __future__ import annotations

import base64

from cryptography import x509

from kybern import pki
from kybern.api import errors, wellknown
from kybern.api.kinds.certificates import CERTIFICATE_REQUESTS
from kybern.api.records.users import makers
from kybern.api.records.users.credentials import USERS_NAMESPACE
from kybern.api.records.users.makers import MADE_BY, Made, MadeKind, Makers
from kybern.api.resources import CONFIG_MAPS, SECRETS, SERVICE_ACCOUNTS
from kybern.bootstrap import tokens
from kybern.clock import rfc3339
from kybern.document import Document
from master.admission.attributes import AdmissionRequest, Operation
from master.auth.ledger import Ledgers
from master.storage.lookup import Lookup

_TOKEN_TYPES = (tokens.SECRET_TYPE, wellknown.SECRET_TYPE_SERVICE_ACCOUNT_TOKEN)


class MadeByStamps:
    """Annotates users' accounts, join tokens, token Secrets and certificate requests."""

    only_for = (SERVICE_ACCOUNTS, SECRETS, CERTIFICATE_REQUESTS)

    async def admit(self, request: AdmissionRequest) -> None:
        """Write the annotation. What a client or a webhook has sent for it does not count."""
        document, old = request.document, request.old
        if document is None or request.has_own_kind:
            return
        is_user = request.resource == SERVICE_ACCOUNTS and request.namespace == USERS_NAMESPACE
        is_token = request.resource == SECRETS and document.get("type") in _TOKEN_TYPES
        if not (is_user or is_token or request.resource == CERTIFICATE_REQUESTS):
            return
        stamp = _annotations(old or {}).get(MADE_BY)
        if old is None or (is_token and _grant(old) != _grant(document)):
            chain = makers.extended(_makers(old or {}), *request.user.makers)
            # On a user, even an empty one says that all of the user's credentials have been recorded.
            stamp = " ".join(chain) if chain or is_user else None
        annotations = {key: value for key, value in _annotations(document).items() if key != MADE_BY}
        if stamp is not None:
            annotations[MADE_BY] = stamp
        if annotations != _annotations(document):
            document["metadata"]["annotations"] = annotations


class LedgerAdmission:
    """Records each signed certificate, since its request is deleted after an hour. Nobody else writes a ledger.

    Whoever deletes an account is kept here. Otherwise an administrator would lock herself out by deleting the account
    of the colleague who has added her.
    """

    def __init__(self, lookup: Lookup, ledgers: Ledgers) -> None:
        self._lookup = lookup
        self._ledgers = ledgers

    async def admit(self, request: AdmissionRequest) -> None:
        """Record a certificate, keep whoever deletes a maker, or refuse a change to the ledger of an existing user."""
        document, old = request.document or {}, request.old or {}
        if request.resource == CERTIFICATE_REQUESTS:
            signed = (document.get("status") or {}).get("certificate")
            if signed and not (old.get("status") or {}).get("certificate") and _makers(old) and not request.dry_run:
                await self._record(signed, _makers(old))
        elif request.resource == SERVICE_ACCOUNTS and request.verb is Operation.DELETE and not request.dry_run:
            who, chain = makers.maker(request.name, old["metadata"]["uid"]), request.user.makers
            if who in chain[:-1]:
                await self._ledgers.revoke_for(who, chain[-1])
        elif request.resource == CONFIG_MAPS and request.namespace == USERS_NAMESPACE:
            name = (document or old).get("metadata", {}).get("name", request.name)
            if name.startswith(makers.LEDGER_PREFIX) and _content(document) != _content(old):
                await self._lookup.catch_up()
                accounts = self._lookup.complete(SERVICE_ACCOUNTS, USERS_NAMESPACE)
                if any(makers.ledger_name(entry.document()["metadata"]["uid"]) == name for entry in accounts):
                    text = "it lists what a user has made, and only the masters write it"
                    raise errors.forbidden(CONFIG_MAPS.plural, "", name, text)

    async def _record(self, signed: str, chain: Makers) -> None:
        try:
            certificate = x509.load_pem_x509_certificate(base64.b64decode(signed))
            identity = pki.identity_of(certificate)
        except ValueError:
            # No TLS library would accept it either.
            return
        kind = MadeKind.CERTIFICATE if identity.makers == chain else MadeKind.FOREIGN_CERTIFICATE
        name = identity.name[:253] or "no name"
        await self._ledgers.record(Made(kind, name, chain, rfc3339(certificate.not_valid_after_utc)))


def _annotations(document: Document) -> dict[str, str]:
    return (document.get("metadata") or {}).get("annotations") or {}


def _makers(document: Document) -> Makers:
    return makers.annotated(_annotations(document))


def _grant(secret: Document) -> object:
    """What a Secret's token opens. Whoever changes that has made a new credential."""
    if secret.get("type") == tokens.SECRET_TYPE:
        return secret.get("data"), secret.get("stringData")
    return _annotations(secret).get(wellknown.ANNOTATION_SERVICE_ACCOUNT_NAME)


def _content(ledger: Document) -> object:
    return bool(ledger), ledger.get("data"), ledger.get("binaryData")
