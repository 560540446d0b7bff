"""Keeps some of a project's workloads as the cluster has them, with the objects that only they use. Pure.

A deploy applies a manifest for each workload. To leave a service as it runs, as for `--no-recreate` or `up OTHER`, its
new manifest is replaced with the one that was last applied. That comes from the project's history of deploys, or else
is rebuilt from the object's managed fields.
"""

from __future__ import annotations

import copy
import json
from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Any

from cli.compose.cluster.objects import (
    CLAIM,
    RESOURCES,
    ObjectName,
    name_of,
    references,
)
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject
from cli.compose.ownership import Document, field_manager
from kybern.claims.users import template_claims

_OUTSIDE_OF_PODS = {"replicas", "minReadySeconds", "progressDeadlineSeconds", "backoffLimit"}


def keep_existing(converted: ConvertedProject, state: State) -> ConvertedProject:
    """Return the project for `--no-recreate`: existing workloads keep their pods, but get the file's replica count."""
    present = {workload["metadata"]["name"]: workload for workload in state.workloads}
    kept = {
        name_of(each.document): with_pods_of(last_applied(state, present[name]), each.document)
        for each in converted.workloads
        if (name := each.document["metadata"]["name"]) in present
    }
    return keep_workloads(converted, state, kept)


def has_pods_of(one: Document, other: Document) -> bool:
    """Return whether two workloads differ only in settings that replace no pod, such as the number of replicas."""
    return bool(one["kind"] == other["kind"] and with_pods_of(one, other)["spec"] == other["spec"])


def with_pods_of(old: Document, new: Document) -> Document:
    """Return the old workload with those settings of the new one that replace no pod, such as the replica count."""
    keys = _OUTSIDE_OF_PODS if old["kind"] == new["kind"] else {"replicas"} & old["spec"].keys() & new["spec"].keys()
    spec = {key: value for key, value in old["spec"].items() if key not in keys}
    return {**old, "spec": spec | {key: value for key, value in new["spec"].items() if key in keys}}


def keep_workloads(
    converted: ConvertedProject, state: State, kept: Mapping[ObjectName, Document | None]
) -> ConvertedProject:
    """Return the project with the manifests in `kept` instead of the converted ones. None leaves a workload out.

    The kept workloads get the ConfigMaps and Secrets that the cluster has. Objects that only their converted versions
    would need are left out.
    """
    workloads, successors, renewed = [], [], []
    for workload in converted.workloads:
        if (name := name_of(workload.document)) not in kept:
            workloads.append(workload)
            renewed.append(workload.document)
            continue
        successors.append(workload.document)
        if (document := kept[name]) is not None:
            workloads.append(replace(workload, document=dict(document)))
    needed = set(references([workload.document for workload in workloads]))
    shared = {name_of(document): document for document in converted.shared}
    of_templates = _template_claims(successors, shared) - _template_claims(
        [each.document for each in workloads], shared
    )
    for name in {*references(successors), *of_templates} - needed:
        shared.pop(name, None)
    for name in sorted(needed - set(references(renewed)) - converted.external):
        if name in state.owned and name[0] != CLAIM:
            shared[name] = last_applied(state, state.owned[name])
    return replace(converted, shared=list(shared.values()), workloads=workloads)


def _template_claims(workloads: Collection[Document], among: Collection[ObjectName]) -> set[ObjectName]:
    claims = [name for kind, name in among if kind == CLAIM]
    return {(CLAIM, claim) for each in workloads for claim in template_claims(name_of(each)[1], each["spec"], claims)}


def last_applied(state: State, stored: Document) -> dict[str, Any]:
    """Return the manifest that the project last applied for a stored object.

    The history is preferred to `as_applied`, because it also has the fields that other managers have taken over since.
    """
    return dict(state.applied.get(name_of(stored)) or as_applied(stored, state.project))


def as_applied(stored: Document, project: str) -> dict[str, Any]:
    """Rebuild an object's last applied manifest from its managed fields. Applying the result changes nothing."""
    resource, metadata = RESOURCES[stored["kind"]], stored["metadata"]
    own = [entry for entry in metadata["managedFields"] if entry["manager"] == field_manager(project)]
    fields: Document = next((entry.get("fieldsV1", {}) for entry in own if entry.get("operation") == "Apply"), {})
    document: dict[str, Any] = _owned(stored, fields)
    document.pop("status", None)
    given = {key: value for key, value in document.get("metadata", {}).items() if key in ("labels", "annotations")}
    document["metadata"] = {**given, "name": metadata["name"], "namespace": metadata["namespace"]}
    return document | {"apiVersion": f"{resource.group}/{resource.version}".removeprefix("/"), "kind": stored["kind"]}


def _owned(value: Any, fields: Mapping[str, Any]) -> Any:
    """Return the part of a value that a `fieldsV1` set of managed fields covers."""
    if not fields.keys() - {"."}:
        return copy.deepcopy(value)
    if isinstance(value, dict):
        return {key: _owned(item, fields[f"f:{key}"]) for key, item in value.items() if f"f:{key}" in fields}
    members = [(key[0], json.loads(key[2:]), inner) for key, inner in fields.items() if key != "."]
    return [
        _owned(item, inner) | (key if kind == "k" else {}) if isinstance(item, dict) else item
        for item in value
        for kind, key, inner in members
        if (key.items() <= item.items() if kind == "k" else key == item)
    ]
