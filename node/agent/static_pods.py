"""Pods from files on this node: they run whether or not there is an API.

Each file holds one Pod in YAML or JSON, and the node's name is appended to its name. The uid is a hash of the file, so
a changed file is a new pod, and a restarted agent recognizes the pods that it started.
"""

from __future__ import annotations

import hashlib
import json
import logging
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec
import yaml

from kybern import manifest_yaml
from kybern.api import resources
from kybern.api.defaults import apply_defaults
from kybern.api.types import Pod

log = logging.getLogger(__name__)

# How often the folder is read.
INTERVAL = 5.0
_ENDINGS = frozenset({".yaml", ".yml", ".json"})
_LARGEST = 1024 * 1024
SOURCE = "kubernetes.io/config.source"


class StaticPods:
    """Reads the folder of static pods; an invalid file is logged once."""

    def __init__(self, folder: Path, node: str) -> None:
        self._folder = folder
        self._node = node
        self._problems: dict[str, str] = {}
        # What was read last, by uid; None before that.
        self.documents: Mapping[str, dict[str, Any]] | None = None

    def read(self) -> Mapping[str, Pod]:
        """The pods that should be running, by uid."""
        pods, documents, problems = {}, {}, {}
        for path in sorted(self._folder.glob("*")):
            if path.suffix not in _ENDINGS or path.name.startswith(".") or not path.is_file():
                continue
            try:
                document = read(path.name, _text(path), self._node)
                pod = view(document)
            except (ValueError, OSError) as error:
                problems[path.name] = str(error)
            else:
                pods[pod.uid], documents[pod.uid] = pod, document
        for name, problem in problems.items():
            if self._problems.get(name) != problem:
                log.warning("the static pod in %s does not run: %s", self._folder / name, problem)
        self._problems, self.documents = problems, documents
        return pods


def is_static(pod: Pod) -> bool:
    """Whether a pod comes from a file."""
    return pod.metadata.annotations.get(SOURCE) == "file"


def _text(path: Path) -> bytes:
    with path.open("rb") as file:
        data = file.read(_LARGEST + 1)
    if len(data) > _LARGEST:
        raise ValueError("it is larger than 1 MiB")
    return data


def parse(name: str, text: bytes, node: str) -> Pod:
    """The pod in a file, as `read` and `view` make it."""
    return view(read(name, text, node))


def read(name: str, text: bytes, node: str) -> dict[str, Any]:
    """The document in a file, complete. Pure.

    Raises:
        ValueError: when it is none, or breaks a rule; the message says which.
    """
    try:
        document = manifest_yaml.load(text)
    except (yaml.YAMLError, UnicodeDecodeError) as error:
        raise ValueError(f"it is not YAML: {' '.join(str(error).split())}") from error
    if not isinstance(document, dict) or (document.get("apiVersion"), document.get("kind")) != ("v1", "Pod"):
        raise ValueError("it must hold one object of the kind Pod (apiVersion: v1)")
    try:
        return _completed(name, document, node)
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"a field has a value of the wrong type: {error}") from error


def view(document: Mapping[str, Any]) -> Pod:
    """The pod in a complete document.

    Raises:
        ValueError: when a field has a value of the wrong type.
    """
    try:
        return msgspec.convert(document, Pod)
    except msgspec.ValidationError as error:
        raise ValueError(f"a field has a value of the wrong type: {error}") from error


def _completed(name: str, document: dict[str, Any], node: str) -> dict[str, Any]:
    given = document.get("metadata") or {}
    if not given.get("name"):
        raise ValueError("metadata.name is missing")
    plain = json.dumps([node, name, document], sort_keys=True, default=str)
    uid = hashlib.sha256(plain.encode()).hexdigest()[:32]
    annotations = {SOURCE: "file", "kubernetes.io/config.hash": uid}
    metadata = {
        "name": f"{given['name']}-{node}",
        "namespace": given.get("namespace") or "default",
        "uid": uid,
        "labels": given.get("labels") or {},
        "annotations": {**(given.get("annotations") or {}), **annotations},
    }
    spec = {**(document.get("spec") or {}), "nodeName": node}
    made = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}
    apply_defaults(resources.PODS, made)
    causes: list[Any] = []
    resources.PODS.definition.validate(made, causes)
    if causes:
        raise ValueError("; ".join(f"{cause.field}: {cause.message}" for cause in causes[:5]))
    return made
