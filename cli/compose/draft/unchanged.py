"""Finds the workloads whose services the user has not changed, so that a newer converter does not restart them.

Each deploy records a stamp for each workload: a digest of the user's input, and one of the converter's output. A
workload from a version that wrote no stamps is compared with the converter's output instead.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from cli.compose import naming
from cli.compose.cluster.objects import (
    CLAIM,
    ObjectName,
    containers_of,
    images_of,
    name_of,
    references,
    services_of,
)
from cli.compose.cluster.revisions import Stamp
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject, Workload
from cli.compose.convert.service import anonymous, overlap
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.convert.storage.copies import without_attributes
from cli.compose.draft import kept_workloads, same_service, support
from cli.compose.images import cluster_images
from cli.compose.load import definitions
from cli.compose.load.project import Project
from cli.compose.mounted import COPY_PREFIX, RULES, Kind, locations_of
from cli.compose.ownership import Document
from kybern.api.records.compose import isolation


def stamps_of(project: Project, settings: ConvertOptions, converted: ConvertedProject) -> dict[str, Stamp]:
    """Return each workload's stamp, by name. Registry images must not be pinned yet. Reads the services' files."""
    objects = {name_of(document): document for document in converted.shared}
    sources = {name_of(each.document)[1]: _source(project, each.document, objects) for each in converted.workloads}
    whole = _digest([sources, settings.volume_size, repr(settings.https)])
    outputs = {name_of(each.document)[1]: _digest(each.document["spec"]) for each in converted.workloads}
    attributes = {name_of(each.document)[1]: _attributes(each.document) for each in converted.workloads}
    return {
        name: Stamp(sources[name], outputs[name], whole, RULES, attributes[name], settings.salt) for name in sources
    }


def _attributes(workload: Document) -> str:
    extras = support.extras_of(workload)
    # Leave out an owner who is just the owner of the checkout. Workloads of older versions do not record that one.
    files = [
        (volume, path, each.mode, None if each.owner in extras.checkout_owners.values() else each.owner)
        for volume, paths in extras.files.items()
        for path, each in paths.items()
    ]
    claims = sorted(name for kind, name in references(workload) if kind == CLAIM and name.startswith(COPY_PREFIX))
    return _digest([files, claims])


def _source(project: Project, workload: Document, objects: Mapping[ObjectName, Document]) -> str:
    """Return a digest of the user's input for a workload: its services' definitions, images and mounts.

    Mounts count by their files and by the location of their data, not by how the converter mounts them.
    """
    services = services_of(workload)
    given = [definitions.as_given(project, name) for name in sorted(project.services) if naming.label(name) in services]
    names = set(references(workload["spec"]["template"]["spec"].get("volumes", [])))
    files = [same_service.contents(objects[name]) for name in names if name in objects and name[0] != CLAIM]
    copies = sorted(without_attributes(name) for kind, name in names if kind == CLAIM and name.startswith(COPY_PREFIX))
    places = (place for mounts in locations_of(workload).values() for place in mounts.values())
    images = images_of([workload]).values()
    return _digest(
        [
            given,
            sorted({_digest(each) for each in files}),
            _listed_files(workload),
            copies,
            sorted({str(place) for place in places if place.kind is not Kind.FILES}),
            sorted({*images, *cluster_images.annotated_digests([workload]).values()}),
        ]
    )


def _digest(value: object) -> str:
    return hashlib.sha256(msgspec.json.encode(value, order="deterministic", enc_hook=str)).hexdigest()[:32]


def find(
    project: Project,
    converted: ConvertedProject,
    state: State,
    stamps: Mapping[str, Stamp],
    earlier: Mapping[str, tuple[Stamp, Document]],
) -> dict[ObjectName, Document]:
    """Return the last applied manifest of each unchanged workload, by the kind and name that it is converted to. Pure.

    `stamps` are those of the present file, and `earlier` has the stamps and manifests of the last deploy.
    """
    running = {name_of(each)[1]: each for each in state.workloads if not each["metadata"].get("deletionTimestamp")}
    found = {}
    for workload in converted.workloads:
        name = name_of(workload.document)
        if (present := running.get(name[1])) is None:
            continue
        # An older version left out a mount, and the user has since imported its data. The workload must get that claim.
        if name[0] != "Job" and not state.filled.isdisjoint(left_out(workload.document, present).values()):
            continue
        if name[1] in earlier:
            stamp, document = earlier[name[1]]
            # Also compare the digest of variables and files: after an interrupted deploy, the cluster may not have the
            # recorded ones.
            if stamps[name[1]].follows(stamp) and _contents(document) == _contents(present):
                found[name] = document
        elif _runs_as_asked(project, workload, present, converted.shared, state):
            found[name] = kept_workloads.last_applied(state, present)
    return _without_cut_off(found, converted)


def _without_cut_off(found: dict[ObjectName, Document], converted: ConvertedProject) -> dict[ObjectName, Document]:
    """Return `found` without the workloads that lack a network label, once any other workload has that label.

    A policy admits only pods with its label, so the first update of a database would otherwise shut out the old pods of
    its clients.
    """
    asked = {name_of(each.document): each.document for each in converted.workloads}
    lacking = {name: _networks(asked[name]) - _networks(old) for name, old in found.items()}
    in_use = {label for each in (asked | found).values() for label in _networks(each)}
    if all(map(in_use.isdisjoint, lacking.values())):
        return found
    return {name: old for name, old in found.items() if not lacking[name]}


def _networks(workload: Document) -> set[str]:
    return isolation.networks_in(isolation.pod_labels_of(workload))


def _contents(workload: Document) -> Any:
    return workload["spec"]["template"]["metadata"].get("annotations", {}).get(naming.CONTENTS)


def _runs_as_asked(
    project: Project, workload: Workload, present: Document, shared: Sequence[Document], state: State
) -> bool:
    """Return whether a workload without a stamp matches the file. Stored (0.3.0): it wrote no stamps."""
    new, old = overlap.as_stop_first(workload.document, present), kept_workloads.last_applied(state, present)
    if not same_service.is_same(present, state.owned, workload, {name_of(each): each for each in shared}):
        return False
    definition = next(each for name, each in project.services.items() if naming.label(name) == name_of(new)[1])
    images, before = images_of([new]), images_of([old])
    has_strategy = "rollingUpdate" in old["spec"].get("strategy", ()) or "update_config" in (
        definition.get("deploy") or ()
    )
    labels, old_labels = (same_service.user_annotations(each["metadata"]) for each in (new, old))
    return (
        same_service.with_hidden_of(labels, old_labels) == old_labels
        and (not has_strategy or new["spec"].get("strategy") == old["spec"].get("strategy"))
        and (same_service.is_legacy(old) or (_listed_files(old), _copies(old)) == (_listed_files(new), _copies(new)))
        and cluster_images.annotated_digests([old]) in ({}, cluster_images.annotated_digests([new]))
        and all(image == before[name] for name, image in images.items() if _has_own_digest(image))
    )


def _copies(workload: Document) -> set[str]:
    """Return the names of a workload's copies of mounted files. Each ends with a digest of the files."""
    return {without_attributes(name) for _, name in references(workload) if name.startswith(COPY_PREFIX)}


def _listed_files(workload: Document) -> list[tuple[str, int]]:
    """Return the paths and modes of the files that a workload mounts from ConfigMaps and Secrets."""
    volumes = workload["spec"]["template"]["spec"].get("volumes", ())
    sources = (volume.get("configMap") or volume.get("secret") or {} for volume in volumes)
    return sorted(
        (item["path"], item.get("mode", each.get("defaultMode", 0o644)))
        for each in sources
        for item in each.get("items", ())
    )


def _has_own_digest(image: str) -> bool:
    return "@" in image and not image.startswith("localhost/")


def left_out(new: Document, old: Document) -> dict[str, str]:
    """Return the paths that the `new` workload mounts and the `old` one does not, each with its claim or ""."""
    mounted = {
        (each["name"], mount["mountPath"]) for each in containers_of(old) for mount in each.get("volumeMounts", ())
    }
    paths = {}
    for container in containers_of(new):
        service, places = container["name"], locations_of(new)[container["name"]]
        for mount in (m for m in container.get("volumeMounts", ()) if (service, m["mountPath"]) not in mounted):
            path = mount["mountPath"]
            unnamed = anonymous.claim_name(service, path) if mount["name"].startswith(anonymous.PREFIX) else ""
            paths[path] = places[path].claim if path in places else unnamed
    return paths
