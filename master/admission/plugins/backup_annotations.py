"""Keeps the annotations of claims true on which backups and restores rely. Writes two of these annotations."""

from __future__ import annotations

from kybern.api.helpers.backups.volume_backups import LAST_BACKUP
from kybern.api.helpers.backups.volume_transfers import REQUEST, REQUEST_REVISION, request_of
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.document import Document
from master.admission.attributes import AdmissionRequest
from master.auth.attributes import AccessRequest
from master.auth.authorizer import Authorizer
from master.storage.lookup import Lookup

_IGNORED = f"the annotation {LAST_BACKUP} is ignored: changing it takes the right to patch claims in all namespaces"


class LastBackupRestriction:
    """Keeps tenants from changing a claim's last backup, which tells the cluster whose the destination is."""

    def __init__(self, authorizer: Authorizer) -> None:
        self._authorizer = authorizer

    async def admit(self, request: AdmissionRequest) -> None:
        """Put the stored value back. A refusal would break the manifests that were exported with the annotation."""
        if request.resource != PERSISTENT_VOLUME_CLAIMS or request.document is None:
            return
        stored, sent = _annotations(request.old).get(LAST_BACKUP), _annotations(request.document).get(LAST_BACKUP)
        everywhere = AccessRequest(request.user, "patch", PERSISTENT_VOLUME_CLAIMS)
        if sent != stored and not (await self._authorizer.decide(everywhere)).allowed:
            _annotate(request.document, LAST_BACKUP, stored)
            request.warnings.append(_IGNORED)


class OverwriteRevision:
    """Notes the store's revision on a claim that gets a request to overwrite its files.

    The claim's resourceVersion cannot tell the request's age, because a restore of the store renumbers all objects.
    """

    def __init__(self, lookup: Lookup) -> None:
        self._lookup = lookup

    async def admit(self, request: AdmissionRequest) -> None:
        """Set, keep or remove the annotation, whatever the user has sent in it."""
        if request.resource != PERSISTENT_VOLUME_CLAIMS or request.document is None:
            return
        stored, sent = _annotations(request.old), _annotations(request.document)
        if (asked := request_of(sent)) is None or not asked.overwrite:
            revision = None
        elif sent[REQUEST] == stored.get(REQUEST):
            revision = stored.get(REQUEST_REVISION)
        else:
            revision = str(await self._lookup.revision())
        _annotate(request.document, REQUEST_REVISION, revision)


def _annotations(claim: Document | None) -> dict[str, str]:
    return (claim or {}).get("metadata", {}).get("annotations") or {}


def _annotate(claim: Document, key: str, value: str | None) -> None:
    annotations = dict(_annotations(claim))
    if annotations.pop(key, None) == value:
        return
    if value is not None:
        annotations[key] = value
    claim["metadata"]["annotations"] = annotations
    if not annotations:
        del claim["metadata"]["annotations"]
