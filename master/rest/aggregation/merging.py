"""Discovery and OpenAPI of this server and the extension servers together: pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgspec

from kybern.api import discovery, openapi
from kybern.api.resources import Registry
from master.rest.aggregation.extensions import Extension

Document = dict[str, Any]


def own(registry: Registry, extensions: Iterable[Extension]) -> Registry:
    """The locally served resources; an extension server takes over its whole group-version."""
    taken = {e.group_version for e in extensions}
    return Registry(r for r in registry if (r.group, r.version) not in taken) if taken else registry


def group_list(registry: Registry, extensions: Sequence[Extension]) -> Document:
    """The APIGroupList, including the groups of extension servers."""
    document = discovery.group_list(own(registry, extensions))
    groups = {g["name"]: g for g in document["groups"]}
    for extension in extensions:
        name, version = extension.group_version
        group = groups.setdefault(name, {"name": name, "versions": []})
        group["versions"].append({"groupVersion": f"{name}/{version}", "version": version})
    for name in {e.group_version[0] for e in extensions}:
        group = groups[name]
        group["versions"].sort(key=lambda v: discovery.version_order(v["version"]), reverse=True)
        group["preferredVersion"] = group["versions"][0]
    document["groups"] = [groups[name] for name in sorted(groups)]
    return document


def group(registry: Registry, extensions: Sequence[Extension], name: str) -> Document | None:
    """One APIGroup, built in or from an extension server; None if it is not served."""
    found = next((g for g in group_list(registry, extensions)["groups"] if g["name"] == name), None)
    return {"kind": "APIGroup", "apiVersion": "v1", **found} if found is not None else None


def aggregated_groups(registry: Registry, extensions: Sequence[Extension]) -> Document:
    """Aggregated discovery for all servers. The entries of an unavailable one are marked stale."""
    document = discovery.aggregated_groups(own(registry, extensions))
    groups = {g["metadata"]["name"]: g for g in document["items"]}
    for extension in extensions:
        name, version = extension.group_version
        item = groups.setdefault(name, {"metadata": {"name": name}, "versions": []})
        told: Document = {"version": version, "freshness": "Current" if extension.available else "Stale"}
        if extension.resources is not None:
            told["resources"] = aggregated_resources(name, version, extension.resources)
        item["versions"].append(told)
        item["versions"].sort(key=lambda v: discovery.version_order(v["version"]), reverse=True)
    document["items"] = [groups[name] for name in sorted(groups)]
    return document


def aggregated_resources(group_name: str, version: str, listed: Iterable[Mapping[str, Any]]) -> list[Document]:
    """The entries of an APIResourceList in the aggregated form."""
    found: dict[str, Document] = {}
    for entry in listed:
        plural, _, subresource = str(entry["name"]).partition("/")
        kind = {
            "group": entry.get("group") or group_name,
            "version": entry.get("version") or version,
            "kind": entry.get("kind", ""),
        }
        scope = "Namespaced" if entry.get("namespaced") else "Cluster"
        verbs = entry.get("verbs") or []
        if subresource:
            # A resource may be served only through its subresources.
            parent = found.setdefault(plural, {"resource": plural, "scope": scope, "verbs": []})
            told = {"subresource": subresource, "responseKind": kind, "verbs": verbs}
            parent.setdefault("subresources", []).append(told)
            continue
        told = found.setdefault(plural, {"resource": plural})
        told |= {"responseKind": kind, "scope": scope, "verbs": verbs}
        told["singularResource"] = entry.get("singularName") or str(entry.get("kind", "")).lower()
        told |= {key: entry[key] for key in ("shortNames", "categories") if entry.get(key)}
    return list(found.values())


def openapi_index(registry: Registry, extensions: Sequence[Extension]) -> bytes:
    """The OpenAPI v3 index, including the documents of extension servers."""
    index = openapi.index(own(registry, extensions))
    described = {_path(e): e.openapi[0] for e in extensions if e.openapi is not None}
    if not described:
        return index
    document = msgspec.json.decode(index)
    for path, told in described.items():
        document["paths"][path] = {"serverRelativeURL": f"/openapi/v3/{path}?hash={told}"}
    document["paths"] = dict(sorted(document["paths"].items()))
    return msgspec.json.encode(document)


def openapi_document(registry: Registry, extensions: Iterable[Extension], path: str) -> bytes | None:
    """The OpenAPI document at `path`, built in or from an extension server; None if there is none."""
    for extension in extensions:
        if path in (_path(extension), _path(extension).removeprefix("apis/")):
            return extension.openapi[1] if extension.openapi is not None else None
    return openapi.document(registry, path)


def _path(extension: Extension) -> str:
    return "apis/" + "/".join(extension.group_version)
