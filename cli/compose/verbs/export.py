"""Converts a project into manifests for kubectl, without asking the cluster or Docker.

A *note* tells the user how the result differs from the Compose file, and a blocking one refuses the export.
"""

from __future__ import annotations

import shlex
from dataclasses import replace
from pathlib import Path

from cli.compose.cluster.objects import CLAIM, name_of
from cli.compose.convert.conversion import convert
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.convert.storage import local_files
from cli.compose.convert.storage.local_files import Tree
from cli.compose.load.project import Project
from cli.compose.notes import Note, Weight, require_no_blockers


def export(
    project: Project, settings: ConvertOptions, namespace: str, *, strict: bool, with_data: bool
) -> ConvertedProject:
    """Convert a project, and leave out the claims that need files from this computer.

    kubectl cannot copy files. A note gives the import that creates each such claim, and its pods wait until then.

    Raises:
        ComposeError: naming the field that breaks a rule.
        BlockedError: when a service would lack a mount.
    """
    converted = convert(project, settings, namespace)
    notes, awaited = list(converted.notes), set()
    for claim, origin in converted.origins.items():
        if isinstance(origin, Tree) or (isinstance(origin, Path) and _is_needed(origin, with_data=with_data)):
            command = _import_command(claim, origin.path if isinstance(origin, Tree) else origin, converted.namespace)
            notes.append(Note("", "volumes", f"pods wait for {claim}, which this creates: {command}", Weight.DATA))
            awaited.add((CLAIM, claim))
    # A refused service is not among the manifests.
    require_no_blockers([note for note in notes if strict or note.service not in converted.refused], strict=strict)
    for namespace_object in (each for each in converted.shared if each["kind"] == "Namespace"):
        namespace_object["metadata"]["labels"] |= dict.fromkeys(converted.network_labels, "true")
    return replace(converted, shared=[each for each in converted.shared if name_of(each) not in awaited], notes=notes)


def _is_needed(path: Path, *, with_data: bool) -> bool:
    try:
        return path.is_file() or (with_data and local_files.has_content(path))
    except PermissionError:
        return with_data


def _import_command(claim: str, path: Path, namespace: str) -> str:
    command = shlex.join(["kybern", "volume", "import", claim, str(path) if path.is_dir() else "-", "-n", namespace])
    return (
        command if path.is_dir() else f"{shlex.join(['tar', '-chC', str(path.parent), f'./{path.name}'])} | {command}"
    )
