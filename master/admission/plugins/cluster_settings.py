"""Guards the ConfigMaps of the cluster-wide settings, reboots, revocations and nodes, whoever writes them."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence

import msgspec

from kybern import linux
from kybern.api import errors, resources
from kybern.api.errors import Cause, Reason, StatusError
from kybern.api.records.nodes import descriptions, machines, reboots
from kybern.api.records.users import credentials, makers
from kybern.api.resources import Resource
from kybern.api.syntax import ip
from kybern.api.types import EndpointSlice, Node
from kybern.clock import Clock
from kybern.config import changes, retention, settings
from kybern.config.models import Cluster
from kybern.document import Document
from kybern.pki import utc_now
from master.admission.attributes import AdmissionRequest
from master.admission.plugins.node_addresses import api_slices
from master.auth.attributes import AccessRequest
from master.auth.authorizer import Authorizer
from master.auth.users import APISERVER
from master.storage.entry import Entry
from master.storage.lookup import Lookup

# Exists only in RBAC rules, like the signers of certificates.
SETTINGS = Resource("kybern.io", "v1", "Settings", "settings", namespaced=False)


class ClusterSettings:
    """Many add-ons may write every ConfigMap, and these reach every host: a change needs a right of its own."""

    only_for = (resources.CONFIG_MAPS,)

    def __init__(self, lookup: Lookup, authorizer: Authorizer, base: Cluster) -> None:
        self._lookup = lookup
        self._authorizer = authorizer
        self._base = base

    async def admit(self, request: AdmissionRequest) -> None:
        """Refuse a change by a user without that right, and settings that are not valid or not safe."""
        if request.namespace != settings.NAMESPACE:
            return
        metadata = (request.document or request.old or {}).get("metadata") or {}
        name = metadata.get("name", request.name)
        if name not in (settings.NAME, reboots.NAME, credentials.REVOCATIONS, descriptions.NAME):
            return
        try:
            await self._authorizer.check(AccessRequest(request.user, "update", SETTINGS, "", "", ""))
        except StatusError as error:
            if error.reason != Reason.FORBIDDEN:
                raise
            message = f'User "{request.user.name}" cannot update resource "settings" in API group "kybern.io"'
            raise StatusError(403, Reason.FORBIDDEN, f'configmaps "{name}" is forbidden: {message}') from None
        if name == credentials.REVOCATIONS:
            _check_revocations(request.document or {}, request.old or {}, is_repair=request.user is APISERVER)
        if name == descriptions.NAME:
            _check_description(request.document)
        if name != settings.NAME:
            return
        await self._lookup.catch_up()
        nodes, masters = list(self._lookup.all(resources.NODES)), api_slices(self._lookup)
        try:
            await asyncio.to_thread(self._check, request.document or {}, request.old or {}, nodes, masters)
        except ValueError as error:
            cause = Cause(f"data[{settings.KEY}]", str(error))
            raise errors.invalid("ConfigMap", "", settings.NAME, [cause]) from error

    def _check(
        self, document: Document, old: Document, nodes: Sequence[Entry], masters: Sequence[EndpointSlice]
    ) -> None:
        if others := ({*(document.get("data") or ())} - {settings.KEY}) | {*(document.get("binaryData") or ())}:
            raise ValueError(f"the key {min(others)!r} would be ignored: the settings stand in {settings.KEY}")
        before, stored = self._base, _stored(document)
        with contextlib.suppress(ValueError):
            previous = _stored(old)
            usable = settings.known(previous)
            # A value that another version has stored does not stand in the way of changing the others.
            stored |= {
                name: value for name, value in usable.items() if name in stored and stored[name] == previous[name]
            }
            before = settings.overlay(self._base, usable)
        after = settings.overlay(self._base, stored)
        settings.check_change(self._base, before, after)
        if changes.given_out(before) != changes.given_out(after):
            # Masters on loopback publish no slices, and need no router.
            owners: dict[ip.Address, str] = dict.fromkeys(linux.gateways() if masters else (), "the masters' router")
            owners |= machines.owners((msgspec.json.decode(node.raw, type=Node) for node in nodes), masters)
            changes.check_addresses(before, after, owners)


class RetentionStamps:
    """Stamps the settings of retention that a write changes or confirms (`kybern.config.retention`)."""

    only_for = (resources.CONFIG_MAPS,)

    def __init__(self, base: Cluster, clock: Clock) -> None:
        self._base = base
        self._clock = clock

    async def admit(self, request: AdmissionRequest) -> None:
        """Write the stamps. What the user has sent for them can only confirm a setting."""
        if request.namespace != settings.NAMESPACE:
            return
        if request.document is None or (request.document.get("metadata") or {}).get("name") != settings.NAME:
            return
        old, metadata = request.old or {}, request.document["metadata"]
        annotations = dict(metadata.get("annotations") or {})
        try:
            after = await asyncio.to_thread(self._effective, request.document)
        except ValueError:
            # `ClusterSettings` refuses the write, and says why.
            return
        before = self._base
        with contextlib.suppress(ValueError):
            before = await asyncio.to_thread(self._effective, old)
        stored, sent = (
            retention.stamps_of((old.get("metadata") or {}).get("annotations") or {}),
            retention.stamps_of(annotations),
        )
        annotations.pop(retention.DECIDED, None)
        if text := retention.stamped(stored, sent, before, after, int(self._clock.now().timestamp() * 1e6)):
            annotations[retention.DECIDED] = text
        if annotations or "annotations" in metadata:
            metadata["annotations"] = annotations

    def _effective(self, document: Document) -> Cluster:
        return settings.overlay(self._base, settings.known(_stored(document)))


def _check_description(document: Document | None) -> None:
    """Refuse a description of the nodes with which no node could register."""
    try:
        descriptions.check(descriptions.stored_in(document))
    except ValueError as error:
        cause = Cause(f"data[{descriptions.KEY}]", str(error))
        raise errors.invalid("ConfigMap", "", descriptions.NAME, [cause]) from error


def _check_revocations(document: Document, old: Document, *, is_repair: bool) -> None:
    revocations = document.get("data") or {}
    causes = [
        Cause(f"data[{key}]", "a revocation cannot be taken back; issue a new credential instead")
        for key in credentials.undone_revocations(old.get("data") or {}, revocations, utc_now())
    ]
    causes += [
        Cause(f"data[{key}]", "a user can be kept only at the moment of the maker's removal")
        for key in makers.misplaced_exceptions(old.get("data") or {}, revocations)
        if not is_repair
    ]
    for key, text in revocations.items():
        try:
            credentials.parse_time(text)
        except ValueError as error:
            causes.insert(0, Cause(f"data[{key}]", str(error)))
    if causes:
        raise errors.invalid("ConfigMap", "", credentials.REVOCATIONS, causes[:1])


def _stored(document: Document) -> Document:
    return settings.parse((document.get("data") or {}).get(settings.KEY) or "")
