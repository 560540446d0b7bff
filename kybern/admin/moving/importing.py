"""Creates an exported namespace in any cluster: first the images, then the claims with their files, then the rest.

Each object names the export in an annotation, so a second run completes the first, and touches nothing else.
Everything raises UserError, StatusError and OSError.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import msgspec

from kybern.admin import writers
from kybern.admin.backups.restoring import images as saved_images
from kybern.admin.backups.restoring import namespace_plan
from kybern.admin.moving import access, classes, discovery, folder, objects, restrictions, stopping, tar_pods
from kybern.admin.moving.folder import Archive, Index
from kybern.admin.moving.objects import CLAIMS
from kybern.admin.reporting import Notice, Output
from kybern.admin.volumes import archives
from kybern.admin.volumes.volume_requests import VolumeRequests
from kybern.api import resources, wellknown
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers import default_classes, replication, volume_binding
from kybern.api.helpers.backups.volume_transfers import PROVISIONAL
from kybern.api.helpers.imports import IMPORTED_FROM
from kybern.api.helpers.pods import pod_security
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, VOLUME_HOLD
from kybern.api.kinds.storage import STORAGE_CLASSES
from kybern.api.resources import Resource
from kybern.backups import namespace_objects
from kybern.backups.cluster_state import Stored
from kybern.backups.helm_releases import ReleaseError
from kybern.backups.new_cluster import annotate
from kybern.claims import gathering, stakes
from kybern.client.objects import ObjectsClient, path
from kybern.document import Document
from kybern.errors import UserError
from kybern.formatting import count, several
from kybern.images import push

_MANAGER = "kybern-import"
# After the export's id, on a claim that a pod has not finished filling.
_FILLING = "/filling"
_SETTLE_TIMEOUT = 120.0
_MAX_NAMED = 10
_PROVISIONERS = (wellknown.LOCAL_PROVISIONER, replication.PROVISIONER)


@dataclass(frozen=True)
class Options:
    """What the user has chosen. An empty `namespace` stands for that of the export."""

    namespace: str = ""
    storage_classes: Mapping[str, str] = field(default_factory=dict)
    ingress_classes: Mapping[str, str] = field(default_factory=dict)
    node: str = ""
    image: str = tar_pods.IMAGE
    with_images: bool = True
    dry_run: bool = False
    role_bindings: bool = False


class Importer:
    """One run of an import."""

    def __init__(self, api: ObjectsClient, source: Path, options: Options, output: Output) -> None:
        self._api = api
        self._source = source
        self._options = options
        self._output = output
        self._index: Index = folder.read_index(source)
        self._namespace = options.namespace or self._index.namespace
        self._is_kybern = False
        # By `folder.key_of`, the objects that the target has.
        self._present: dict[str, Document] = {}
        # The storage classes whose claims Kybern's nodes fill themselves.
        self._built_in = {"", "local", "replicated"}

    async def run(self) -> None:
        """Check everything that can be checked, and then import."""
        index, output = self._index, self._output
        if not index.complete:
            raise UserError(f"{self._source} has an unfinished export", "repeat `kybern namespace export` to finish it")
        self._is_kybern = await discovery.is_kybern(self._api)
        namespace, own, saved = await self._read_objects()
        notes = [*stopping.at_rest(own), *await self._map_classes(own)]
        notes += namespace_plan.copy_warnings(saved, self._namespace)
        await self._check_target(own)
        additions, withheld = await self._plan_access(saved, own, notes)
        own = [one for one in own if one not in withheld]
        images = await self._images_to_push(own, notes)
        claims = {one.name: one for one in own if one.plural == CLAIMS and one.name in index.volumes}
        if lacking := sorted(index.volumes.keys() - claims.keys()):
            notes.append(
                f"warning: the archives of {several(lacking)} are not imported: there is no manifest of the claim"
            )
        unfilled = {
            name: a for name, claim in claims.items() if (a := index.volumes[name]) and not self._is_filled(claim)
        }
        groups = [([claims[name] for name in group], like) for group, like in objects.groups(own, claims)]
        for group, like in groups:
            if any(claim.name in unfilled for claim in group):
                await self._check_filling(group, like)
        for archive in (*unfilled.values(), *images.values()):
            folder.verify(self._source, archive, partial(output.progress, f"checking {archive.file}"))
        for note in (*notes, *await self._newer_data(unfilled)):
            output.line(note)
        summary = f"{count(len(own), 'object')} and {count(len(claims), 'volume')}"
        if self._options.dry_run:
            output.line(f"nothing is in the way of {summary} in namespace {self._namespace}")
            return
        await self._create_namespace(namespace)
        for name, archive in images.items():
            await self._push(name, archive)
        for group, like in groups:
            await self._fill(group, like, unfilled)
        await self._complete_namespace(namespace, additions)
        await self._create_all([one for one in own if one.plural != CLAIMS or one.name not in claims])
        output.line(f"imported {summary} into namespace {self._namespace}")

    async def _read_objects(self) -> tuple[Stored, list[Stored], list[Stored]]:
        """The Namespace and its objects as they are to be created, and all of them as they were exported.

        Raises UserError for kinds that the target lacks.
        """
        manifests = folder.read_manifests(self._source)
        served: dict[tuple[str, str], Resource] = {}
        for version in {document["apiVersion"] for _, document in manifests}:
            served |= {(version, each.kind): each for each in await discovery.resources_of(self._api, version)}
        if lacking := [(file, d) for file, d in manifests if (d["apiVersion"], d["kind"]) not in served]:
            kinds = sorted({f"{document['kind']} of {document['apiVersion']}" for _, document in lacking})
            hint = f"install their definitions, or delete {several([str(file) for file, _ in lacking], _MAX_NAMED)}"
            raise UserError(f"nothing was changed: the target lacks these kinds: {', '.join(kinds)}", hint)
        namespace, own = objects.stored(resources.NAMESPACES, {"metadata": {"name": self._namespace}}), []
        saved = []
        for file, document in manifests:
            resource = served[document["apiVersion"], document["kind"]]
            if not resource.namespaced and folder.key_of(document) != f"Namespace/{self._index.namespace}":
                raise UserError(f"nothing was changed: {file} has an object that is not in the namespace")
            document["metadata"] |= {"namespace": self._index.namespace} if resource.namespaced else {}
            try:
                saved.append(objects.stored(resource, document))
                one = objects.stored(resource, objects.portable(saved[-1], self._namespace))
                # An edited RoleBinding that lacks a field is reported here, with its file.
                list(namespace_plan.access_lines([one], (), self._namespace))
            except ReleaseError as error:
                raise UserError(f"nothing was changed: {file}: {error}") from error
            except (KeyError, TypeError, AttributeError) as error:
                raise UserError(f"nothing was changed: {file} is not a valid {resource.kind}: {error!r}") from error
            annotate(one.document, {IMPORTED_FROM: self._index.id})
            if resource.namespaced:
                own.append(one)
            else:
                namespace = one
        return namespace, own, saved

    async def _map_classes(self, own: Sequence[Stored]) -> list[str]:
        """Give the objects the target's classes, suspend CronJobs, and return what to tell of both."""
        api, options = self._api, self._options
        storage = await classes.of_target(
            api, STORAGE_CLASSES, default_classes.STORAGE, "--storage-class", options.storage_classes
        )
        ingress = await classes.of_target(
            api, resources.INGRESS_CLASSES, default_classes.INGRESS, "--ingress-class", options.ingress_classes,
            restrictions.BUILT_IN if self._is_kybern else "",
        )  # fmt: skip
        # An Ingress does no harm without its controller, which can come later.
        ingress.names = ingress.names or None
        closed = [line for one in own for line in restrictions.check(one, ingress, is_kybern=self._is_kybern)]
        for one in own:
            if one.plural == "ingresses" and "" in ingress.given and not restrictions.class_of(one):
                one.spec["ingressClassName"] = ""
            objects.map_classes(one, storage, ingress)
        notes = [f"the storage class {old or repr(old)} becomes {new}" for old, new in storage.changed.items()]
        notes += (f"the Ingress class {old or repr(old)} becomes {new}" for old, new in ingress.changed.items())
        if notes and objects.has_helm_release(own):
            notes.append("if a chart's values name the old classes, give `helm upgrade` the new ones")
        for one in (one for one in own if one.plural == "cronjobs" and not one.spec.get("suspend")):
            one.spec["suspend"] = True
            start = writers.start_command(one.document)
            notes.append(f"{one} arrives suspended, so that it does not run twice. To start it: {start}")
        if self._is_kybern and storage.names is not None:
            listed = await api.documents(STORAGE_CLASSES)
            self._built_in = {c["metadata"]["name"] for c in listed if c["provisioner"] in _PROVISIONERS}
            self._built_in |= {""} if storage.default in self._built_in else set()
        return [*notes, *closed]

    async def _check_target(self, own: Sequence[Stored]) -> None:
        """Raise UserError if an object exists that is not of this import, or a claim that was left out does not."""
        for resource in {*(one.resource for one in own), PERSISTENT_VOLUME_CLAIMS}:
            for document in await self._api.documents(resource, self._namespace):
                self._present[folder.key_of(objects.stored(resource, document).document)] = document
        taken = [
            str(one)
            for one in own
            if (live := self._present.get(folder.key_of(one.document))) is not None
            and (_mark_of(live).removesuffix(_FILLING) != self._index.id or "deletionTimestamp" in live["metadata"])
            and not _is_default_account(one)
            and not (one.plural == CLAIMS and one.name in self._index.skipped)
        ]
        if taken:
            problem = f"namespace {self._namespace} has {several(taken, _MAX_NAMED)}, and an import overwrites nothing"
            raise UserError(f"nothing was changed: {problem}", "name another namespace with -n")
        if absent := [name for name in self._index.skipped if f"PersistentVolumeClaim/{name}" not in self._present]:
            hint = f"create each in namespace {self._namespace} first, or its pods would start without their files"
            raise UserError(f"nothing was changed: the export has left out the claims {', '.join(absent)}", hint)

    async def _plan_access(
        self, saved: Sequence[Stored], own: Sequence[Stored], notes: list[str]
    ) -> tuple[Document, list[Stored]]:
        """What the metadata of a namespace that exists gets, and the objects that are withheld from it."""
        target, why = self._namespace, namespace_plan.IN_USE
        live = await self._api.find(resources.NAMESPACES, target)
        missing = [one for one in own if folder.key_of(one.document) not in self._present]
        additions: Document = {}
        withheld: list[Stored] = []
        if live is not None:
            is_unconfined, is_own = False, _mark_of(live) == self._index.id
            for namespace in (one for one in saved if one.plural == "namespaces" and not is_own):
                additions, lines = namespace_plan.additions(namespace, live["metadata"], "export")
                if additions and (refusal := await access.refusal_of(self._api, target, additions)):
                    keys = ", ".join(key for part in additions.values() for key in part)
                    lines = [f"warning: namespace {target} does not get {keys}: {refusal}"]
                    is_unconfined, additions = access.confines(additions), {}
                notes += lines
            if not self._options.role_bindings and any(one.plural in ("roles", "rolebindings") for one in missing):
                others = await self._other_objects(own)
                why = "the namespace lacks its Pod Security level" if is_unconfined else why
                # Workloads are created after roles, so somebody may have revoked a role that is missing beside them.
                has_run = any(namespace_objects.pod_spec(one) and one not in missing for one in own)
                if is_unconfined or has_run or access.is_in_use(live["metadata"], others, self._index):
                    withheld = access.for_outsiders(missing, others, target)
        notes += namespace_plan.access_lines((one for one in missing if one not in withheld), withheld, target, why)
        return additions, withheld

    async def _other_objects(self, own: Sequence[Stored]) -> list[Stored]:
        """The target's objects that somebody has created, and that are not of this import."""
        present = [
            objects.stored(resource, document)
            for resource in {*namespace_plan.SIGNS_OF_USE, *(one.resource for one in own)}
            for document in await self._api.documents(resource, self._namespace)
            if _mark_of(document).removesuffix(_FILLING) != self._index.id
        ]
        return objects.chosen(present, self._namespace)

    async def _newer_data(self, claims: Collection[str]) -> list[str]:
        """Where the cluster still has files of the claims that are about to be filled."""
        if not self._is_kybern or not claims:
            return []
        facts = await gathering.gather(self._api, self._namespace, backups=(), patience=gathering.BRIEF)
        # The namespace may have been created again for this import, so the data of an earlier one counts.
        facts, now = replace(facts, adopted=None), datetime.now(UTC)
        return [line for claim in claims for line in stakes.of_filling(facts, claim, None, now, overwrite=False)]

    async def _images_to_push(self, own: Sequence[Stored], notes: list[str]) -> dict[str, Archive]:
        """By the name to push it as, the archive of each image that the target lacks."""
        files = {entry.image.digest: entry.archive for entry in self._index.images if entry.archive}
        images = [entry.image for entry in self._index.images if entry.archive]
        if not images or not self._options.with_images:
            return {}
        if not self._is_kybern:
            if names := saved_images.wanted(images, own, ()):
                notes.append(f"warning: {several(list(names))} must come from a registry; see {folder.REPORT}")
            return {}
        try:
            present = await push.list_images(self._api)
        except StatusError as error:
            if error.code != 403:
                raise
            raise UserError(f"nothing was changed: {error.message}", "--no-images goes on without pushing") from error
        for name in saved_images.retagged(images, own, present):
            notes.append(f"warning: the target has another image {name}, which is used as it is")
        return {name: files[image.digest] for name, image in saved_images.wanted(images, own, present).items()}

    async def _push(self, name: str, archive: Archive) -> None:
        with (self._source / archive.file).open("rb") as file:
            async for _ in push.push_archive(self._api, file, archive.file, name=name, progress=self._output.progress):
                self._output.line(f"image {name}: pushed")

    async def _create_namespace(self, namespace: Stored) -> None:
        """Create the namespace if it is missing, without the Pod Security labels, which could refuse tar its root."""
        if await self._api.find(resources.NAMESPACES, self._namespace) is None:
            labels = namespace.metadata.get("labels") or {}
            meta = {
                "labels": {key: text for key, text in labels.items() if not key.startswith(pod_security.LABEL_PREFIX)}
            }
            await self._post(namespace, namespace.document | {"metadata": namespace.metadata | meta})

    async def _complete_namespace(self, namespace: Stored, additions: Document) -> None:
        """Give the namespace its Pod Security level, before its users get their rights."""
        if additions:
            await self._api.patch(resources.NAMESPACES, self._namespace, {"metadata": additions})
        live = await self._api.find(resources.NAMESPACES, self._namespace)
        if live is not None and _mark_of(live) == self._index.id and _lacks_managers(live):
            meta = {"labels": namespace.metadata.get("labels") or {}}
            await self._api.patch(resources.NAMESPACES, self._namespace, {"metadata": meta}, manager=_MANAGER)
            await self._set_managers(namespace, f"Namespace/{self._index.namespace}")

    def _is_filled(self, claim: Stored) -> bool:
        live = self._present.get(folder.key_of(claim.document))
        if live is None or _mark_of(live) != self._index.id:
            return False
        # A failed import leaves its claim, with only the hold, if a pod names it.
        notes = live["metadata"]["annotations"]
        return PROVISIONAL not in notes and (VOLUME_HOLD not in notes or bool(live["spec"].get("volumeName")))

    def _nodes_fill(self, group: Sequence[Stored]) -> bool:
        return self._is_kybern and all(claim.spec.get("storageClassName", "") in self._built_in for claim in group)

    def _node_for(self, like: Document) -> str:
        return self._options.node or (like.get("nodeSelector") or {}).get(wellknown.LABEL_HOSTNAME, "")

    async def _check_filling(self, group: Sequence[Stored], like: Document) -> None:
        """Raise UserError if the target lacks the node for these claims, or would refuse the pod that fills them."""
        if (node := self._node_for(like)) and await discovery.lacks_node(self._api, node):
            hint = "name another" if self._options.node else "change the nodeSelector in the manifest of its pods"
            raise UserError(f"nothing was changed: the target has no node {node} for claim {group[0].name}", hint)
        if not self._nodes_fill(group):
            # The namespace or its service account may be missing yet, and other refusals come again with the pod.
            with contextlib.suppress(StatusError):
                names = [claim.name for claim in group]
                await tar_pods.admitted(self._api, self._namespace, names, like, self._options.image, writable=True)

    async def _fill(self, group: Sequence[Stored], like: Document, unfilled: Mapping[str, Archive]) -> None:
        """Create claims that a pod has together, with their files."""
        names = [claim.name for claim in group]
        if self._nodes_fill(group):
            for claim in (claim for claim in group if claim.name in unfilled):
                if others := [name for name in names if name != claim.name]:
                    annotate(claim.document, {volume_binding.SAME_NODE_AS: ",".join(others)})
                await self._send(claim, unfilled[claim.name], self._node_for(like))
        elif any(name in unfilled for name in names):
            await self._fill_through_pod(group, like, unfilled)
        for claim in group:
            await self._set_managers(claim)

    async def _send(self, claim: Stored, archive: Archive, node: str) -> None:
        """Fill a claim as `kybern volume import` does."""

        def tell(text: str) -> None:
            (self._output.line if isinstance(text, Notice) else self._output.progress)(text)

        requests = VolumeRequests(self._api, self._namespace, tell, manager=_MANAGER)
        # The request of an interrupted run takes its claim with it, unless it has succeeded.
        if (live := await requests.find(claim.name)) is not None and PROVISIONAL in live.metadata.annotations:
            self._output.line(f"claim {claim.name}: waiting about a minute for the interrupted import to end")
        await requests.settle(claim.name, _SETTLE_TIMEOUT)
        if (live := await requests.find(claim.name)) is None or not live.spec.get("volumeName"):
            pieces = archives.opened(str(self._source / archive.file), tell)
            results = await requests.run_together(
                {claim.name: {"action": "import", "node": node}}, {claim.name: claim.document}, pieces,
                lambda done: self._output.progress(claim.name, done, archive.size), size=archive.size,
            )  # fmt: skip
            if (result := results[claim.name]).phase == "Failed":
                raise UserError(f"the import of claim {claim.name} has failed: {result.message}")
        self._output.line(f"claim {claim.name}: filled")

    async def _fill_through_pod(self, group: Sequence[Stored], like: Document, unfilled: Mapping[str, Archive]) -> None:
        api, namespace, names = self._api, self._namespace, [claim.name for claim in group]
        for claim in (claim for claim in group if folder.key_of(claim.document) not in self._present):
            annotate(claim.document, {IMPORTED_FROM: self._index.id + _FILLING})
            await self._post(claim, claim.document)
        like = like | ({"nodeSelector": {wellknown.LABEL_HOSTNAME: self._options.node}} if self._options.node else {})
        async with tar_pods.running(
            api, namespace, names, like, self._options.image, self._output, writable=True
        ) as pod:
            for name in (name for name in names if name in unfilled):
                progress = partial(self._output.progress, name, total=unfilled[name].size)
                await pod.fill(name, self._source / unfilled[name].file, progress)
                done = {"metadata": {"annotations": {IMPORTED_FROM: self._index.id}}}
                await api.patch(PERSISTENT_VOLUME_CLAIMS, name, done, namespace, manager=_MANAGER)
                self._output.line(f"claim {name}: filled")

    async def _create_all(self, own: Sequence[Stored]) -> None:
        """Create the objects. One that is refused stops no other."""
        failures = []
        for one in own:
            self._output.progress(f"creating {one}")
            try:
                await self._create(one)
            except StatusError as error:
                if error.__cause__ is not None:
                    raise
                failures.append(f"{one}: {error.message}")
        if failures:
            problem = "\n".join([f"the target has refused {count(len(failures), 'object')}:", *failures])
            raise UserError(
                problem, f"edit or delete their files in {self._source / folder.MANIFESTS}, and repeat this"
            )

    async def _create(self, one: Stored) -> None:
        live = self._present.get(folder.key_of(one.document))
        if _is_default_account(one):
            # A controller creates this account, perhaps at this moment.
            with contextlib.suppress(StatusError):
                await self._post(one, one.document)
            live = await self._api.find(one.resource, one.name, self._namespace) or {}
            if lacking := {f: one.document[f] for f in objects.ACCOUNT_FIELDS if f in one.document and f not in live}:
                await self._api.patch(one.resource, one.name, lacking, self._namespace)
        elif live is None:
            await (self._post_service(one) if one.plural == "services" else self._post(one, one.document))
            await self._set_managers(one)
        elif _lacks_managers(live):
            await self._set_managers(one)

    async def _post_service(self, service: Stored) -> None:
        """Create a Service, and give up its node ports if the target refuses them."""
        try:
            await self._post(service, service.document)
        except StatusError as error:
            (without,) = namespace_objects.service_variants(service.document, renamed=True)
            if error.reason != Reason.INVALID or without == service.document:
                raise
            await self._post(service, without)
            self._output.line(f"note: {service} has other node ports than it had")

    async def _post(self, one: Stored, document: Document) -> None:
        where = path(one.resource, self._namespace)
        await self._api.ask("POST", where, {"fieldManager": _MANAGER}, msgspec.json.encode(document))

    async def _set_managers(self, one: Stored, key: str = "") -> None:
        """Give an object the field managers that it had, in the place of this import."""
        if managers := self._index.managers.get(key or folder.key_of(one.document)):
            await self._api.patch(one.resource, one.name, {"metadata": {"managedFields": managers}}, self._namespace)


def _mark_of(live: Document) -> str:
    return str((live["metadata"].get("annotations") or {}).get(IMPORTED_FROM, ""))


def _lacks_managers(live: Document) -> bool:
    return any(entry.get("manager") == _MANAGER for entry in live["metadata"].get("managedFields") or ())


def _is_default_account(one: Stored) -> bool:
    return (one.plural, one.name) == ("serviceaccounts", "default")
