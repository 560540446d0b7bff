"""Reads a folder of manifests, and finds out which files need which."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

Document = dict[str, Any]
DEFINITION = "CustomResourceDefinition"
WORKLOADS = ("Deployment", "ReplicaSet", "ReplicationController", "StatefulSet", "DaemonSet", "Job", "CronJob", "Pod")


class _Loader(yaml.CSafeLoader):
    """Like kubectl, takes dates and a lone `=` for text."""


for _tag in ("timestamp", "value"):
    _Loader.add_constructor(f"tag:yaml.org,2002:{_tag}", lambda _, node: node.value)


@dataclass(frozen=True)
class Manifest:
    """One file. The files of one folder are a project."""

    path: Path
    documents: list[Document]

    def offers(self) -> set[tuple[str, str]]:
        found = {(d["kind"], d["metadata"]["name"]) for d in self.documents}
        found |= {("kind", d["spec"]["names"]["kind"]) for d in of_kind(self.documents, DEFINITION)}
        return found | ({("any", "pods")} if of_kind(self.documents, *WORKLOADS) else set())

    def needs(self) -> set[tuple[str, str]]:
        found = {("kind", d["kind"]) for d in self.documents}
        found |= {("Namespace", namespace_of(d)) for d in self.documents}
        claims = of_kind(self.documents, "PersistentVolumeClaim")
        found |= {("StorageClass", claim["spec"].get("storageClassName")) for claim in claims}
        return (found | ({("any", "pods")} if of_kind(self.documents, "NetworkPolicy") else set())) - self.offers()


def read(folder: Path) -> list[Manifest]:
    paths = sorted(path for path in folder.rglob("*") if re.fullmatch(r"\.ya?ml", path.suffix))
    return [Manifest(path, list(_documents(path))) for path in paths]


def _documents(path: Path) -> Iterator[Document]:
    for found in filter(None, yaml.load_all(path.read_bytes(), _Loader)):
        if not isinstance(found, dict) or not {"apiVersion", "kind"} <= found.keys():
            raise SystemExit(f"{path}: a document has no apiVersion or no kind")
        if found["kind"].endswith("List") and "items" in found:
            common = {"apiVersion": found["apiVersion"], "kind": found["kind"].removesuffix("List")}
            yield from (common | item for item in found["items"])
        elif found["kind"] != "Kustomization":
            yield found


def with_needs(manifest: Manifest, manifests: Sequence[Manifest]) -> list[Document]:
    """A file's documents, after those of the project's files that it needs, and namespaces that nobody defines."""
    found, needs = list(manifest.documents), manifest.needs()
    for other in manifests:
        if other.path.parent == manifest.path.parent and needs & other.offers():
            found, needs = [*other.documents, *found], needs - other.offers()
    spaces = [name for kind, name in needs if kind == "Namespace" and name not in ("default", "kube-system")]
    return [*({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}} for name in spaces), *found]


def of_kind(documents: Sequence[Document], *kinds: str) -> list[Document]:
    return [document for document in documents if document["kind"] in kinds]


def namespace_of(document: Document) -> str:
    return str(document["metadata"].get("namespace") or "default")


def title(document: Document) -> str:
    return f"{document['kind']} {namespace_of(document)}/{document['metadata']['name']}"


def stream(documents: Sequence[Document]) -> str:
    """As kubectl's standard input."""
    return "\n".join(map(json.dumps, documents))
