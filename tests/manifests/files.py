"""Reads a folder of manifests, and finds out which files need which."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import yaml

from kybern.document import Document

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
        offered = {(d["kind"], d["metadata"]["name"]) for d in self.documents}
        offered |= {("kind", d["spec"]["names"]["kind"]) for d in of_kind(self.documents, DEFINITION)}
        return offered | ({("any", "pods")} if of_kind(self.documents, *WORKLOADS) else set())

    def needs(self) -> set[tuple[str, str]]:
        needed = {("kind", d["kind"]) for d in self.documents}
        needed |= {("Namespace", namespace_of(d)) for d in self.documents}
        claims = of_kind(self.documents, "PersistentVolumeClaim")
        needed |= {("StorageClass", claim["spec"].get("storageClassName")) for claim in claims}
        return (needed | ({("any", "pods")} if of_kind(self.documents, "NetworkPolicy") else set())) - self.offers()


def read(folder: Path) -> list[Manifest]:
    paths = sorted(path for path in folder.rglob("*") if re.fullmatch(r"\.ya?ml", path.suffix))
    return [Manifest(path, list(_documents(path))) for path in paths]


def _documents(path: Path) -> Iterator[Document]:
    for loaded in filter(None, yaml.load_all(path.read_bytes(), _Loader)):
        if not isinstance(loaded, dict) or not {"apiVersion", "kind"} <= loaded.keys():
            raise SystemExit(f"{path}: a document has no apiVersion or no kind")
        if loaded["kind"].endswith("List") and "items" in loaded:
            common = {"apiVersion": loaded["apiVersion"], "kind": loaded["kind"].removesuffix("List")}
            yield from (common | item for item in loaded["items"])
        elif loaded["kind"] != "Kustomization":
            yield loaded


def with_needs(manifest: Manifest, manifests: Sequence[Manifest]) -> list[Document]:
    """A file's documents, after those of the project's files that it needs, and namespaces that nobody defines."""
    documents, needs = list(manifest.documents), manifest.needs()
    for other in manifests:
        if other.path.parent == manifest.path.parent and needs & other.offers():
            documents, needs = [*other.documents, *documents], needs - other.offers()
    spaces = [name for kind, name in needs if kind == "Namespace" and name not in ("default", "kube-system")]
    return [*({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}} for name in spaces), *documents]


def of_kind(documents: Sequence[Document], *kinds: str) -> list[Document]:
    return [document for document in documents if document["kind"] in kinds]


def namespace_of(document: Document) -> str:
    return str(document["metadata"].get("namespace") or "default")


def title(document: Document) -> str:
    return f"{document['kind']} {namespace_of(document)}/{document['metadata']['name']}"


def stream(documents: Sequence[Document]) -> str:
    """As kubectl's standard input."""
    return "\n".join(map(json.dumps, documents))
