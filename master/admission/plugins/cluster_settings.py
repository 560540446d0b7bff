"""Guards the ConfigMap of the cluster-wide settings, whichever client writes it."""

from __future__ import annotations

import asyncio
import contextlib

from kybern.api import errors, resources
from kybern.api.errors import Cause, Reason, StatusError
from kybern.api.resources import Resource
from kybern.config import settings
from kybern.config.models import Cluster
from kybern.document import Document
from master.admission.attributes import AdmissionRequest
from master.auth.attributes import AccessRequest
from master.auth.authorizer import Authorizer

# Exists only in RBAC rules, like the signers of certificates.
SETTINGS = Resource("kybern.io", "v1", "Settings", "settings", namespaced=False)


class ClusterSettings:
    """Many add-ons may write every ConfigMap, and the settings reach every host: a change needs a right of its own."""

    def __init__(self, authorizer: Authorizer, base: Cluster) -> None:
        self._authorizer = authorizer
        self._base = base

    async def admit(self, request: AdmissionRequest) -> None:
        """Refuse a change by a user without that right, and settings that are not valid or not safe."""
        if request.resource != resources.CONFIG_MAPS or request.namespace != settings.NAMESPACE:
            return
        metadata = (request.document or request.old or {}).get("metadata") or {}
        if metadata.get("name", request.name) != settings.NAME:
            return
        try:
            await self._authorizer.check(AccessRequest(request.user, "update", SETTINGS, "", "", ""))
        except StatusError as error:
            if error.reason != Reason.FORBIDDEN:
                raise
            message = f'User "{request.user.name}" cannot update resource "settings" in API group "kybern.io"'
            raise StatusError(403, Reason.FORBIDDEN, f'configmaps "{settings.NAME}" is forbidden: {message}') from None
        try:
            await asyncio.to_thread(self._check, request.document or {}, request.old or {})
        except ValueError as error:
            cause = Cause(f"data[{settings.KEY}]", str(error))
            raise errors.invalid("ConfigMap", "", settings.NAME, [cause]) from error

    def _check(self, document: Document, old: Document) -> None:
        if others := ({*(document.get("data") or ())} - {settings.KEY}) | {*(document.get("binaryData") or ())}:
            raise ValueError(f"the key {min(others)!r} would be ignored: the settings stand in {settings.KEY}")
        before = self._base
        with contextlib.suppress(ValueError):
            before = settings.overlay(self._base, settings.known(_stored(old)))
        settings.check_change(self._base, before, settings.overlay(self._base, _stored(document)))


def _stored(document: Document) -> Document:
    return settings.parse((document.get("data") or {}).get(settings.KEY) or "")
