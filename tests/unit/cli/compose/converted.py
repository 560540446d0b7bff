"""Converts a project for a test, and looks into the result."""

from __future__ import annotations

import copy
from pathlib import Path
from typing import Any

from cli.compose.convert.conversion import convert
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.draft.same_service import contents
from cli.compose.load.project import LoadOptions, load
from cli.compose.notes import Weight
from kybern.api import resources
from kybern.api.codec.pruning import conform
from kybern.api.defaults import apply_defaults
from kybern.api.schema import load as schema
from kybern.api.validation import validate


def complaints(document: dict[str, Any]) -> list[str]:
    """Return the errors and unknown fields that the API server would find in a manifest."""
    resource = resources.built_in().by_kind(document["apiVersion"], document["kind"])
    assert resource is not None
    result = copy.deepcopy(document)
    conformance = conform(schema(resource), result)
    apply_defaults(resource, result)
    return [*map(str, conformance.unknown), *map(str, conformance.causes), *map(str, validate(resource, result, None))]


def converted(folder: Path, text: str, settings: ConvertOptions | None = None, **options: Any) -> ConvertedProject:
    """Convert a project of one file, and check that the API would accept its manifests."""
    file = folder / "compose.yaml"
    file.write_text(text)
    result = convert(load(LoadOptions([file], **{"name": "shop", **options})), settings)
    assert [c for document in result.manifests() for c in complaints(document)] == []
    return result


def of_kind(result: ConvertedProject, kind: str) -> dict[str, Any]:
    """Return the manifests of a kind, by name."""
    return {each["metadata"]["name"]: each for each in result.manifests() if each["kind"] == kind}


def texts(result: ConvertedProject, weight: Weight) -> list[str]:
    """Return the texts of the notes that have a weight."""
    return [note.text for note in result.notes if note.weight is weight]


def with_values(result: ConvertedProject, container: dict[str, Any]) -> dict[str, Any]:
    """Return a container with the values of its variables in place of the references to their Secret."""

    def resolved(entry: dict[str, Any]) -> dict[str, Any]:
        if source := entry.get("valueFrom", {}).get("secretKeyRef"):
            value = contents(of_kind(result, "Secret")[source["name"]])[source["key"]]
            return {"name": entry["name"], "value": value.decode()}
        return entry

    return container | ({"env": list(map(resolved, container["env"]))} if "env" in container else {})


def service(folder: Path, text: str, **more: Any) -> tuple[dict[str, Any], dict[str, Any]]:
    """Convert a project with one service, and return its workload and its container."""
    result = converted(folder, f"services: {{web: {{image: shop, {text}}}}}\nvolumes: {{data: }}", **more)
    (workload,) = result.workloads
    return workload.document, with_values(result, workload.document["spec"]["template"]["spec"]["containers"][0])


def notes(result: ConvertedProject) -> list[str]:
    return [f"{note.service}.{note.field}: {note.text}" for note in result.notes]
