"""Pods from files on this node: they run whether or not there is an API.

Each file holds one Pod in YAML or JSON, and the node's name is appended to its name. The uid is a hash of the file, so
a changed file is a new pod, and a restarted agent recognizes the pods that it started.
"""

from __future__ import annotations

import hashlib
import json
import logging
import shlex
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import yaml

from kybern import reasons
from kybern.api import resources
from kybern.api.defaults import apply_defaults
from kybern.api.syntax.static_uids import is_static_uid
from kybern.api.types import Pod
from kybern.findings import Finding
from kybern.formats import manifest_yaml
from kybern.formatting import count, sentence
from node.findings import on_node, warning

log = logging.getLogger(__name__)

# How often the folder is read.
INTERVAL = 5.0
_SUFFIXES = frozenset({".yaml", ".yml", ".json"})
_MAX_FILE_BYTES = 1024 * 1024
SOURCE = "kubernetes.io/config.source"


class _File(NamedTuple):
    text: bytes
    document: dict[str, Any]
    pod: Pod


class StaticPodSource:
    """Reads the folder of static pods; an invalid file is logged once, and is a finding."""

    def __init__(self, folder: Path, node: str) -> None:
        self._folder = folder
        self._node = node
        self._problems: dict[str, str] = {}
        self._files: dict[str, _File] = {}
        # What was read last, by uid; None before that.
        self.documents: Mapping[str, dict[str, Any]] | None = None
        # While this says no, the folder counts as empty.
        self.enabled: Callable[[], bool] = lambda: True

    def read(self) -> Mapping[str, Pod]:
        """The pods that should be running, by uid. A file or folder that the disk fails to read stays as it was."""
        files, problems = {}, {}
        try:
            paths = sorted(self._folder.iterdir()) if self.enabled() else []
        except FileNotFoundError:
            paths = []
        except OSError as error:
            paths, files, problems["."] = [], self._files, str(error)
        for path in paths:
            try:
                if path.suffix in _SUFFIXES and not path.name.startswith(".") and path.is_file():
                    files[path.name] = self._load(path)
            except OSError as error:
                problems[path.name] = str(error)
                if path.name in self._files:
                    files[path.name] = self._files[path.name]
            except Exception as error:
                problems[path.name] = str(error) or type(error).__name__
        self._files = files
        for name, problem in problems.items():
            if self._problems.get(name) != problem:
                log.warning("the static pod in %s does not run: %s", self._folder / name, problem)
        self._problems, self.documents = problems, {file.pod.uid: file.document for file in files.values()}
        return {file.pod.uid: file.pod for file in files.values()}

    def findings(self) -> list[Finding]:
        """A finding for the files that the last `read` could not use."""
        if not self._problems:
            return []
        first, others = min(self._problems), len(self._problems) - 1
        cause = f"The static pod in {self._folder / first} cannot be read: {sentence(self._problems[first])}."
        cause += f" Nor can {count(others, 'other file')}." if others else ""
        step = on_node("correct or remove the file", f"sudo ls -l {shlex.quote(str(self._folder))}")
        return [warning(reasons.STATIC_POD_INVALID, cause, step)]

    def _load(self, path: Path) -> _File:
        text, cached = _text(path), self._files.get(path.name)
        if cached is not None and cached.text == text:
            return cached
        document = read(path.name, text, self._node)
        return _File(text, document, view(document))


def is_static(pod: Pod) -> bool:
    """Whether a pod comes from a file. Any user can set the annotation, but not the uid."""
    return pod.metadata.annotations.get(SOURCE) == "file" and is_static_uid(pod.uid)


def _text(path: Path) -> bytes:
    with path.open("rb") as file:
        data = file.read(_MAX_FILE_BYTES + 1)
    if len(data) > _MAX_FILE_BYTES:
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
        return _with_defaults(name, document, node)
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


def _with_defaults(name: str, document: dict[str, Any], node: str) -> dict[str, Any]:
    file_metadata = document.get("metadata") or {}
    if not file_metadata.get("name"):
        raise ValueError("metadata.name is missing")
    plain = json.dumps([node, name, document], sort_keys=True, default=str)
    uid = hashlib.sha256(plain.encode()).hexdigest()[:32]
    annotations = {SOURCE: "file", "kubernetes.io/config.hash": uid}
    metadata = {
        "name": f"{file_metadata['name']}-{node}",
        "namespace": file_metadata.get("namespace") or "default",
        "uid": uid,
        "labels": file_metadata.get("labels") or {},
        "annotations": {**(file_metadata.get("annotations") or {}), **annotations},
    }
    spec = {**(document.get("spec") or {}), "nodeName": node}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}
    apply_defaults(resources.PODS, pod)
    causes: list[Any] = []
    resources.PODS.definition.validate(pod, causes)
    if causes:
        raise ValueError("; ".join(f"{cause.field}: {cause.message}" for cause in causes[:5]))
    return pod
