"""The REST API that commands use, on the simulation's store. It has no validation, and managers never conflict."""

import asyncio
from types import SimpleNamespace
from typing import Any

import msgspec

from kybern.api import errors, resources
from kybern.api.defaults import apply_defaults
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.records.backups import volume_backups, volume_transfers
from kybern.api.records.routes import volume_files
from kybern.api.records.routes.volume_exports import EXPORT_PATH, Note, frame_of, header_of
from kybern.api.records.routes.volume_trash import TRASH_PATH
from kybern.client.fake import _merge
from kybern.client.interface import PatchType, Propagation, WriteOptions
from kybern.client.objects import ObjectsClient, path
from kybern.formats.tar import END_OF_ARCHIVE
from master.controllers.backups.repository import Destinations
from master.rest.volume_backups import BackupListHandler
from master.rest.volume_files import locate
from master.rest.volume_imports import ImportHandler
from master.rest.volume_trash import TrashHandler
from tests.property.master.volumes.programs import COPY_TIME, archive_of, files_in

_RESOURCES = {path(resource): resource for resource in resources.BUILT_IN}
# Commands ask who their user is, and `kybern compose down` looks for what is not its project's.
_DISCOVERY: dict[str, Any] = {
    "/version": {"gitVersion": "v1+kybern"},
    "/apis/authentication.k8s.io/v1/selfsubjectreviews": {"status": {"userInfo": {"username": "admin"}}},
    "/apis": {"groups": []},
}
_SERVED = (
    "namespaces", "persistentvolumeclaims", "pods", "secrets", "configmaps", "services", "statefulsets", "daemonsets",
    "rolebindings", "deployments", "cronjobs", "ingresses", "networkpolicies",
)  # fmt: skip
for _url, _resource in _RESOURCES.items():
    if _resource.plural in _SERVED:
        _root, _version = _url.rpartition("/")[0], {"groupVersion": _resource.api_version, "version": "v1"}
        if _resource.group and _root not in _DISCOVERY:
            _DISCOVERY["/apis"]["groups"].append(
                {"name": _resource.group, "preferredVersion": _version, "versions": [_version]}
            )
        _DISCOVERY.setdefault(_root, {"resources": []})["resources"].append(
            {
                "name": _resource.plural,
                "kind": _resource.kind,
                "namespaced": _resource.namespaced,
                "verbs": _resource.verbs,
            }
        )
_ADMINISTRATOR: Any = None


class Connection:
    """A master's connection to a node's agent."""

    def __init__(self, rig, node):
        self._rig = rig
        self._node = node

    async def ask(self, request, data=b""):
        if data:
            request.piece.data = data
        return await self._rig.ask(self._node, request)

    async def close(self):
        pass


async def connect_to(rig, node):
    """Replaces the function of this name in the master, whose handlers get the rig as their dialer."""
    return Connection(rig, node)


async def _permit(*_):
    pass


class Rest(ObjectsClient):
    def __init__(self, rig):
        self._rig = rig
        self._store = rig.client
        handlers: Any = SimpleNamespace(permit=_permit)
        self._trash = TrashHandler(handlers, rig.client, rig)
        self._imports = ImportHandler(handlers, rig.client, rig)
        self._backups = BackupListHandler(handlers, rig.client, rig.settings, rig)
        self._backups.destinations = Destinations(rig.client, rig.settings, rig.clock, rig.ask, rig.master)

    async def ask(self, method, path, query, body=None, media_type="application/json", seconds=0.0):
        if path == TRASH_PATH:
            return await self._trash.handle(_ADMINISTRATOR, method, query)
        if path == volume_backups.LIST_PATH:
            return await self._backups.list(_ADMINISTRATOR, query)
        if path == volume_transfers.IMPORT_PATH:
            return await self._imports.receive(_ADMINISTRATOR, query, body or b"")
        if path == volume_files.FILES_PATH and volume_files.FINGERPRINT in query:
            # A node would judge by real file times, which a seed does not repeat.
            return msgspec.json.encode({volume_files.FINGERPRINT: ""})
        if path.endswith("/selfsubjectaccessreviews"):
            return b'{"status": {"allowed": true}}'
        if path in _DISCOVERY:
            return msgspec.json.encode(_DISCOVERY[path])
        resource, namespace, name = _target(path)
        document = msgspec.json.decode(body) if body else {}
        if method == "GET":
            return await (
                self._store.get(resource, name, namespace) if name else self._list(resource, namespace, query)
            )
        if method == "DELETE":
            policy, conditions = query.get("propagationPolicy"), document.get("preconditions", {})
            return await self._store.delete(
                resource, name, namespace, uid=conditions.get("uid", ""),
                resource_version=conditions.get("resourceVersion", ""), propagation=policy and Propagation(policy),
            )  # fmt: skip
        if method == "PUT":
            return await self._store.update(resource, name, document, namespace)
        if method == "PATCH" and media_type != PatchType.APPLY.value:
            return await self._patch(resource, namespace, name, document, query)
        return await self._create_or_apply(resource, namespace, name, document, query)

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        pass

    async def _export(self, query):
        """An archive is padded to the size of its files, because an import announces its own length."""
        node, directory = await locate(self._store, query["namespace"], query["claim"])
        if node.name not in self._rig.live_agents:
            raise errors.unavailable("its agent does not answer")
        if "check" in query:
            return
        await asyncio.sleep(COPY_TIME)
        if backup := query.get("backup"):
            files = {name: status.st_size for name, status in self._rig.snapshots()[backup].items() if name != "."}
        else:
            files = files_in(archive_of(self._rig.machines[node.name].path(directory.path)))
        archive = msgspec.json.encode(files).ljust(sum(files.values()), b"\0") + END_OF_ARCHIVE
        yield frame_of(Note(begins=len(archive))) + header_of(archive) + archive + frame_of(Note(complete=len(archive)))

    async def stream(self, path, query, silence, body=b""):
        if path == EXPORT_PATH:
            async for chunk in self._export(query):
                yield chunk
            return
        resource, namespace, _ = _target(path)
        labels, fields = query.get("labelSelector", ""), query.get("fieldSelector", "")
        since = int(query["resourceVersion"])
        async for _ in self._store.watch(resource, namespace, labels=labels, fields=fields, since=since):
            yield b"{}\n"

    async def _list(self, resource, namespace, query):
        labels, fields = query.get("labelSelector", ""), query.get("fieldSelector", "")
        listed = await self._store.list(resource, namespace, labels=labels, fields=fields)
        return b'{"metadata":{"resourceVersion":"%d"},"items":[%s]}' % (listed.revision, b",".join(listed.items))

    async def _patch(self, resource, namespace, name, patch, query):
        options = WriteOptions(dry_run="dryRun" in query)
        return await self._store.patch(resource, name, patch, namespace, options=options)

    async def _create_or_apply(self, resource, namespace, name, document, query):
        if resource.namespaced and not self._store.has(resources.NAMESPACES, namespace):
            raise errors.not_found("namespaces", "", namespace)
        apply_defaults(resource, document)
        if manager := query.get("fieldManager"):
            document["metadata"]["managedFields"] = [{"manager": manager}]
        if (old := self._store.read(resource, name, namespace) if name else None) is not None:
            # Controllers own parts of the spec of a claim and of a namespace.
            shared = resource in (PERSISTENT_VOLUME_CLAIMS, resources.NAMESPACES)
            # A manager that adds only annotations leaves the spec to the others.
            shared |= document.get("spec") == {}
            kept = {part: old[part] for part in ("metadata", "status", *["spec"] * shared) if part in old}
            document.pop("status", None)
            document = _merge(kept, document)
        elif resource is PERSISTENT_VOLUME_CLAIMS:
            document["spec"].setdefault("storageClassName", "local")
        if "dryRun" in query:
            return msgspec.json.encode(document)
        if old is None:
            return await self._store.create(resource, document, namespace)
        return await self._store.update(resource, name, document, namespace)


def _target(url):
    """The resource, the namespace and the name in a path."""
    words = url.split("/")
    start = 3 if words[1] == "api" else 4
    root, rest, namespace = words[:start], words[start:], ""
    if len(rest) > 2:
        namespace, rest = rest[1], rest[2:]
    if (resource := _RESOURCES.get("/".join([*root, *rest[:1]]))) is None:
        raise errors.not_found("path", "", url)
    return resource, namespace, "".join(rest[1:])
