"""Creates an exported namespace in any cluster, for `kybern namespace import`.

`Importer.run` first reads the export's manifests, adapts them to the target, and makes all checks. It then creates the
namespace, pushes the images, creates and fills the claims, and creates the other objects last, so that no workload
starts without its files. Kybern's nodes fill claims of the built-in classes themselves. Any other claim is filled by a
temporary pod that runs tar (`tar_pods.py`).

Each object names the export in an annotation, so a second run completes the first, and touches nothing else. Everything
raises UserError, StatusError and OSError.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import msgspec

from cli.data.backups.restoring import images as saved_images
from cli.data.backups.restoring import namespace_plan, staging_copy
from cli.data.backups.restoring.namespace_plan import Live, Plan
from cli.data.backups.restoring.object_creator import Creator, read_live
from cli.data.moving import (
    classes,
    discovery,
    folder,
    k3s_warnings,
    objects,
    restrictions,
    stopped_workloads,
    tar_pods,
)
from cli.data.moving.folder import Archive, Index
from cli.data.moving.objects import CLAIMS
from cli.data.volumes import archives
from cli.data.volumes.volume_requests import VolumeRequests
from cli.shared import writers
from cli.shared.reporting import Notice, Output
from kybern.api import resources, wellknown
from kybern.api.errors import StatusError
from kybern.api.helpers import volume_binding
from kybern.api.helpers.pods import pod_security
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, VOLUME_HOLD
from kybern.api.kinds.storage import STORAGE_CLASSES
from kybern.api.records import replication
from kybern.api.records.backups.volume_transfers import PROVISIONAL
from kybern.api.records.import_marks import IMPORTED_FROM
from kybern.api.resources import Resource
from kybern.backups.cluster_state import Stored
from kybern.backups.restore import namespace_objects
from kybern.backups.restore.helm_releases import ReleaseError
from kybern.backups.restore.new_cluster import annotate
from kybern.claims import fact_reader, stakes
from kybern.client.interface import PatchType
from kybern.client.objects import ObjectsClient, path
from kybern.document import Document
from kybern.errors import UserError
from kybern.formatting import count, several
from kybern.images import push

_MANAGER = "kybern-import"
# This suffix follows the export's id in a claim's annotation until a pod has unpacked all of the claim's files.
_FILLING = "/filling"
_SETTLE_TIMEOUT = 120.0
_MAX_NAMED = 10
_PROVISIONERS = (wellknown.LOCAL_PROVISIONER, replication.PROVISIONER)


@dataclass(frozen=True)
class Options:
    """The options of `kybern namespace import`. An empty `namespace` means the name of the exported namespace."""

    namespace: str = ""
    storage_classes: Mapping[str, str] = field(default_factory=dict)
    ingress_classes: Mapping[str, str] = field(default_factory=dict)
    node: str = ""
    image: str = tar_pods.IMAGE
    with_images: bool = True
    dry_run: bool = False
    role_bindings: bool = False
    staging: bool = False


class Importer:
    """Imports the exported namespace in the folder `source` into a cluster."""

    def __init__(self, api: ObjectsClient, source: Path, options: Options, output: Output) -> None:
        self._api = api
        self._source = source
        self._options = options
        self._output = output
        self._index: Index = folder.read_index(source)
        self._namespace = options.namespace or self._index.namespace
        self._is_kybern = False
        self._live: Live | None = None
        self._creator = Creator(api, self._namespace, _MANAGER, (IMPORTED_FROM, self._index.id), _manifest, output.line)
        # The storage classes whose claims Kybern's nodes fill themselves.
        self._built_in = {"", "local", "replicated"}

    async def run(self) -> None:
        """Run all checks, which change nothing, and then import the namespace unless this is a dry run."""
        index, output = self._index, self._output
        if not index.complete:
            raise UserError(f"{self._source} has an unfinished export", "repeat `kybern namespace export` to finish it")
        self._is_kybern = await discovery.is_kybern(self._api)
        namespace, own, saved = await self._read_objects()
        notes = [*stopped_workloads.warn_of_stopped(own), *await self._map_classes(own)]
        notes += await k3s_warnings.warnings(self._api, own) if self._is_kybern else ()
        notes += (*folder.moment_warnings(index), *(note for note in index.notes if note.startswith(folder.OF_CLAIM)))
        plan, additions = await self._plan(saved, own, notes)
        own = list(plan.objects)
        images = await self._images_to_push(own, notes)
        claims = {one.name: one for one in own if one.plural == CLAIMS and one.name in index.volumes}
        if lacking := sorted(index.volumes.keys() - claims.keys()):
            notes.append(
                f"warning: the archives of {several(lacking)} are not imported: there is no manifest of the claim"
            )
        unfilled = {
            name: a for name, claim in claims.items() if (a := index.volumes[name]) and not self._is_filled(claim)
        }
        # Claims that a pod mounts together must be on one node. `like` is that pod's spec, whose placement they follow.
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
        output.progress("creating the objects")
        outcome = await self._creator.create([one for one in own if one.plural != CLAIMS or one.name not in claims])
        if outcome.failed:
            hint = f"repeat this; if the target refuses an object, edit its file in {self._source / folder.MANIFESTS}"
            raise UserError("\n".join(["not all objects were created:", *outcome.failed.values()]), hint)
        output.line(f"imported {summary} into namespace {self._namespace}")

    async def _read_objects(self) -> tuple[Stored, list[Stored], list[Stored]]:
        """Read the manifests, and adapt them to the target namespace.

        Returns the adapted Namespace, its adapted objects, and all objects as they were exported. Raises UserError for
        kinds that the target cluster lacks.
        """
        manifests = folder.read_manifests(self._source)
        served: dict[tuple[str, str], Resource] = {}
        for version in {document["apiVersion"] for _, document in manifests}:
            served |= {(version, each.kind): each for each in await discovery.resources_of(self._api, version)}
        if lacking := [(file, d) for file, d in manifests if (d["apiVersion"], d["kind"]) not in served]:
            kinds = sorted({f"{document['kind']} of {document['apiVersion']}" for _, document in lacking})
            hint = f"install their definitions, or delete {several([str(file) for file, _ in lacking], _MAX_NAMED)}"
            if self._is_kybern:
                hint += k3s_warnings.about_kinds(document for _, document in lacking)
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
                # The result is unused. The call fails for an edited RoleBinding that lacks a field, which is then
                # reported with its file.
                namespace_plan.describe_access(one, self._namespace)
            except ReleaseError as error:
                raise UserError(f"nothing was changed: {file}: {error}") from error
            except (KeyError, TypeError, AttributeError) as error:
                raise UserError(f"nothing was changed: {file} is not a valid {resource.kind}: {error!r}") from error
            annotate(one.document, {IMPORTED_FROM: self._index.id})
            one.metadata["managedFields"] = self._index.managers.get(folder.key_of(document))
            if resource.namespaced:
                own.append(one)
            else:
                namespace = one
        policies = list(namespace_objects.lacking_policies(own)) if self._is_kybern else []
        for one in policies:
            annotate(one.document, {IMPORTED_FROM: self._index.id})
        return namespace, [*policies, *own], saved

    async def _map_classes(self, own: Sequence[Stored]) -> list[str]:
        """Give the objects the target's storage and Ingress classes, suspend CronJobs, and return notes on both."""
        api, options = self._api, self._options
        storage = await classes.of_target(api, STORAGE_CLASSES, "--storage-class", options.storage_classes, self._index)
        built_in = restrictions.BUILT_IN if self._is_kybern else ""
        ingress = await classes.of_target(
            api, resources.INGRESS_CLASSES, "--ingress-class", options.ingress_classes, self._index, built_in
        )
        # A target without any Ingress class is accepted, because its controller can be installed later.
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

    def _check_target(self, own: Sequence[Stored]) -> None:
        """Raise UserError if an object exists but is not from this export, or a claim that it skipped is missing."""
        taken = []
        for one in own:
            if (live := self._present(one)) is None:
                continue
            is_from_export = _mark_of(live).removesuffix(_FILLING) == self._index.id
            is_reusable = is_from_export and "deletionTimestamp" not in live["metadata"]
            is_always_there = (one.plural, one.name) in namespace_plan.ALWAYS_THERE
            is_skipped_claim = one.plural == CLAIMS and one.name in self._index.skipped
            if not (is_reusable or is_always_there or is_skipped_claim):
                taken.append(str(one))
        if taken:
            problem = f"namespace {self._namespace} has {several(taken, _MAX_NAMED)}, and an import overwrites nothing"
            raise UserError(f"nothing was changed: {problem}", "name another namespace with -n")
        present = self._live.objects if self._live is not None else ()
        if absent := [name for name in self._index.skipped if (CLAIMS, name) not in present]:
            hint = f"create each in namespace {self._namespace} first, or its pods would start without their files"
            raise UserError(f"nothing was changed: the export has left out the claims {', '.join(absent)}", hint)

    def _present(self, one: Stored) -> Document | None:
        return self._live.get(one) if self._live is not None else None

    async def _plan(self, saved: Sequence[Stored], own: Sequence[Stored], notes: list[str]) -> tuple[Plan, Document]:
        """Plan the import, adding to `notes`. Return the plan, and the metadata to add to an existing namespace."""
        # `why` becomes the reason to withhold roles and RoleBindings, if there is one.
        target, why = self._namespace, ""
        guards_roles = not self._options.role_bindings and any(one.plural in ("roles", "rolebindings") for one in own)
        # RoleBindings are listed only if that is needed, because a user with the role `edit` may not list them.
        signs = namespace_plan.SIGNS_OF_USE if guards_roles else (PERSISTENT_VOLUME_CLAIMS,)
        kinds = {kind.qualified: kind for kind in (*signs, *(one.resource for one in own))}
        self._live = live = await read_live(self._api, target, kinds.values())
        self._check_target(own)
        additions: Document = {}
        if live is not None:
            why = namespace_plan.IN_USE if self._is_in_use(live, own, kinds) else ""
            is_own = _mark_of({"metadata": live.metadata}) == self._index.id
            for namespace in (one for one in saved if one.plural == "namespaces" and not is_own):
                additions, lines = namespace_plan.additions(namespace, live.metadata, "export")
                if additions and (refusal := await _refusal_of(self._api, target, additions)):
                    keys = [key for part in additions.values() for key in part]
                    additions, lines = {}, [f"warning: namespace {target} does not get {', '.join(keys)}: {refusal}"]
                    if f"{pod_security.LABEL_PREFIX}enforce" in keys:
                        why = "the namespace lacks its Pod Security level"
                notes += lines

        def may_give_access(one: Stored) -> bool:
            is_for_applications = one.plural == "rolebindings" and not namespace_plan.people_of(one.document, target)
            return is_for_applications or not (guards_roles and why)

        plan = namespace_plan.of_objects(own, (), live, may_give_access)
        if live is not None:
            await self._check_side_effects(plan, notes)
        original, staging = self._index.namespace, self._options.staging
        plan = await staging_copy.separate_plan(self._api, plan, original, target, notes.append, staging=staging)
        notes += (*plan.access_lines(target, why), *namespace_plan.stale_warnings(plan.missing, target))
        return plan, additions

    async def _check_side_effects(self, plan: Plan, notes: list[str]) -> None:
        """Raise UserError if an object would open access to a workload that runs already, or write to its claim."""
        try:
            live = await read_live(self._api, self._namespace, (*namespace_plan.AT_RISK, PERSISTENT_VOLUME_CLAIMS))
        except StatusError as error:
            if error.code != 403:
                raise
            notes.append(f"warning: the import may open what runs in namespace {self._namespace}: {error.message}")
            return
        effects = live and namespace_plan.find_side_effects(plan, live, lambda each: _mark_of(each) == self._index.id)
        if effects:
            harms = [f"with {stored}, {harm}" for stored, harm in effects[:_MAX_NAMED]]
            hint = f"name another namespace with -n, or take their files out of {self._source / folder.MANIFESTS}"
            raise UserError("\n".join([f"nothing was changed: namespace {self._namespace} is in use:", *harms]), hint)

    def _is_in_use(self, live: Live, own: Sequence[Stored], kinds: Mapping[str, Resource]) -> bool:
        """Return whether the target namespace is the exported one, has the import's workloads, or has other objects."""
        expected = {*namespace_plan.ALWAYS_THERE, *((CLAIMS, name) for name in self._index.skipped)}
        others = [
            objects.stored(kinds[kind], document)
            for (kind, name), document in live.objects.items()
            if (kind, name) not in expected and _mark_of(document).removesuffix(_FILLING) != self._index.id
        ]
        # Workloads are created after roles. So once a workload exists, a missing role may have been revoked on purpose.
        has_run = any(namespace_objects.pod_spec(one) and live.get(one) for one in own)
        is_exported_one = live.metadata["uid"] in self._index.origin
        return has_run or is_exported_one or bool(objects.chosen(others, self._namespace))

    async def _newer_data(self, claims: Collection[str]) -> list[str]:
        """Return warnings about data that the cluster still has of the claims that are about to be filled."""
        if not self._is_kybern or not claims:
            return []
        facts = await fact_reader.gather(self._api, self._namespace, backups=(), patience=fact_reader.BRIEF)
        # The namespace may have been created again for this import, so the data of an earlier one counts.
        facts, now = replace(facts, adopted=None), datetime.now(UTC)
        return [line for claim in claims for line in stakes.describe_filling(facts, claim, None, now, overwrite=False)]

    async def _images_to_push(self, own: Sequence[Stored], notes: list[str]) -> dict[str, Archive]:
        """Return the archive of each image that the target lacks, keyed by the name to push it as."""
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
            raise UserError(f"nothing was changed: {error.message}", "--no-images continues without pushing") from error
        for name in saved_images.retagged(images, own, present):
            notes.append(f"warning: the target has another image {name}, which is used as it is")
        return {name: files[image.digest] for name, image in saved_images.wanted(images, own, present).items()}

    async def _push(self, name: str, archive: Archive) -> None:
        with (self._source / archive.file).open("rb") as file:
            async for _ in push.push_archive(self._api, file, archive.file, name=name, progress=self._output.progress):
                self._output.line(f"image {name}: pushed")

    async def _create_namespace(self, namespace: Stored) -> None:
        """Create the namespace if it is missing.

        Its Pod Security labels are added later, because they could refuse the pod that fills the claims as root.
        """
        if self._live is None:
            document, labels = _manifest(namespace), namespace.metadata.get("labels") or {}
            plain = {key: text for key, text in labels.items() if not key.startswith(pod_security.LABEL_PREFIX)}
            document["metadata"]["labels"] = plain
            await self._creator.post(namespace, document)

    async def _complete_namespace(self, namespace: Stored, additions: Document) -> None:
        """Add the namespace's remaining metadata, such as its Pod Security level, before its users get their roles."""
        if additions:
            await self._api.patch(resources.NAMESPACES, self._namespace, {"metadata": additions})
        live = await self._api.find(resources.NAMESPACES, self._namespace)
        if live is not None and self._creator.lacks_relations(live):
            meta = {"labels": namespace.metadata.get("labels") or {}}
            await self._api.patch(resources.NAMESPACES, self._namespace, {"metadata": meta}, manager=_MANAGER)
            await self._creator.relate(namespace)

    def _is_filled(self, claim: Stored) -> bool:
        """Return whether an earlier run of this import has created a claim and filled it."""
        live = self._present(claim)
        if live is None or _mark_of(live) != self._index.id:
            return False
        # If a pod names a claim, a failed import leaves the claim with its hold and without a volume. That is not
        # filled.
        notes = live["metadata"]["annotations"]
        return PROVISIONAL not in notes and (VOLUME_HOLD not in notes or bool(live["spec"].get("volumeName")))

    def _can_nodes_fill(self, group: Sequence[Stored]) -> bool:
        """Return whether Kybern's nodes can fill all of these claims themselves, without a tar pod."""
        return self._is_kybern and all(claim.spec.get("storageClassName", "") in self._built_in for claim in group)

    def _node_for(self, like: Document) -> str:
        """Return the node that --node or else the pod spec `like` asks for, or an empty string."""
        return self._options.node or (like.get("nodeSelector") or {}).get(wellknown.LABEL_HOSTNAME, "")

    async def _check_filling(self, group: Sequence[Stored], like: Document) -> None:
        """Raise UserError if the target lacks the node for these claims, or would refuse the pod that fills them.

        `like` is the spec of a pod that mounts them.
        """
        if (node := self._node_for(like)) and await discovery.lacks_node(self._api, node):
            hint = "name another" if self._options.node else "change the nodeSelector in the manifest of its pods"
            raise UserError(f"nothing was changed: the target has no node {node} for claim {group[0].name}", hint)
        if not self._can_nodes_fill(group):
            # API errors are ignored: the namespace or its service account may not exist yet, and any real refusal
            # recurs when the pod is created.
            with contextlib.suppress(StatusError):
                names = [claim.name for claim in group]
                await tar_pods.choose_admitted_pod(
                    self._api, self._namespace, names, like, self._options.image, writable=True
                )

    async def _fill(self, group: Sequence[Stored], like: Document, unfilled: Mapping[str, Archive]) -> None:
        """Create and fill a group of claims that one pod mounts, so on one node. `like` is that pod's spec."""
        names = [claim.name for claim in group]
        if self._can_nodes_fill(group):
            for claim in (claim for claim in group if claim.name in unfilled):
                if others := [name for name in names if name != claim.name]:
                    annotate(claim.document, {volume_binding.SAME_NODE_AS: ",".join(others)})
                await self._send(claim, unfilled[claim.name], self._node_for(like))
        elif any(name in unfilled for name in names):
            await self._fill_through_pod(group, like, unfilled)
        for claim in group:
            await self._creator.relate(claim)

    async def _send(self, claim: Stored, archive: Archive, node: str) -> None:
        """Fill a claim as `kybern volume import` does."""

        def tell(text: str) -> None:
            (self._output.line if isinstance(text, Notice) else self._output.progress)(text)

        requests = VolumeRequests(self._api, self._namespace, tell, manager=_MANAGER)
        # An interrupted run may have left a provisional claim, which is deleted unless its import has succeeded.
        if (live := await requests.find(claim.name)) is not None and PROVISIONAL in live.metadata.annotations:
            self._output.line(f"claim {claim.name}: waiting about a minute for the interrupted import to end")
        await requests.settle(claim.name, _SETTLE_TIMEOUT)
        if (live := await requests.find(claim.name)) is None or not live.spec.get("volumeName"):
            pieces = archives.opened(str(self._source / archive.file), tell)
            results = await requests.run_together(
                {claim.name: {"action": "import", "node": node}}, {claim.name: _manifest(claim)}, pieces,
                lambda done: self._output.progress(claim.name, done, archive.size), size=archive.size,
            )  # fmt: skip
            if (result := results[claim.name]).phase == "Failed":
                raise UserError(f"the import of claim {claim.name} has failed: {result.message}")
        self._output.line(f"claim {claim.name}: filled")

    async def _fill_through_pod(self, group: Sequence[Stored], like: Document, unfilled: Mapping[str, Archive]) -> None:
        """Create a group's missing claims, and unpack the archives of the `unfilled` ones in a tar pod.

        A claim's annotation ends in `_FILLING` until its files are on the disk, so the run after an interruption does
        not take a half-filled claim for a complete one.
        """
        api, namespace, names = self._api, self._namespace, [claim.name for claim in group]
        for claim in (claim for claim in group if self._present(claim) is None):
            annotate(claim.document, {IMPORTED_FROM: self._index.id + _FILLING})
            await self._creator.post(claim, _manifest(claim))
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


def _mark_of(live: Document) -> str:
    """Return the id of the export from which an object was imported, or an empty string."""
    return str((live["metadata"].get("annotations") or {}).get(IMPORTED_FROM, ""))


def _manifest(one: Stored) -> Document:
    """Return the manifest with which an object is created. Its managedFields can be set only afterwards."""
    return one.document | {"metadata": {key: value for key, value in one.metadata.items() if key != "managedFields"}}


async def _refusal_of(api: ObjectsClient, namespace: str, additions: Document) -> str:
    """Return the API's refusal of a dry run that adds to a namespace's metadata, or "". Raises StatusError."""
    where, body = path(resources.NAMESPACES, "", namespace), msgspec.json.encode({"metadata": additions})
    try:
        await api.ask("PATCH", where, {"dryRun": "All"}, body, PatchType.MERGE.value)
    except StatusError as error:
        if error.code != 403:
            raise
        return error.message
    return ""
