"""Keeps true what backups and restores rely on. Writes two annotations of claims, and keys of `backup-state`."""

from __future__ import annotations

from kybern.api import resources
from kybern.api.helpers.backups import backup_state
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


class BackupRequestRevisions:
    """As `OverwriteRevision`, for each request in the ConfigMap `backup-state`."""

    def __init__(self, lookup: Lookup) -> None:
        self._lookup = lookup

    async def admit(self, request: AdmissionRequest) -> None:
        """Set, keep or remove each request's revision, whatever the user has sent for it."""
        if request.name != backup_state.NAME or request.namespace != "kube-system":
            return
        if request.resource != resources.CONFIG_MAPS or request.document is None or not request.document.get("data"):
            return
        stored, sent = (request.old or {}).get("data") or {}, request.document["data"]
        data = {key: text for key, text in sent.items() if not key.startswith(backup_state.REVISION)}
        for key in (key for key in sent if key.startswith(backup_state.REQUEST)):
            revision_key = backup_state.REVISION + key.removeprefix(backup_state.REQUEST)
            if sent[key] != stored.get(key):
                data[revision_key] = str(await self._lookup.revision())
            elif revision_key in stored:
                data[revision_key] = stored[revision_key]
        request.document["data"] = data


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
