"""Loads Compose projects, and prints their manifests and conversion notes."""

from __future__ import annotations

import json
import os
from collections.abc import Awaitable, Callable, Sequence
from itertools import groupby
from pathlib import Path
from typing import Literal, TypeVar

from kybern.admin.compose.converting import ConvertedProject, convert
from kybern.admin.compose.errors import ComposeError
from kybern.admin.compose.notes import Note
from kybern.admin.compose.project import LoadOptions, Project, load
from kybern.admin.compose.service.pod_builder import ConvertOptions
from kybern.api.errors import StatusError
from kybern.cli.util.console import run_with_spinner
from kybern.client.kubeconfig import Access, KubeconfigError
from kybern.client.objects import ObjectsClient
from kybern.errors import UserError
from kybern.formats import manifest_yaml
from kybern.formatting import printable

T = TypeVar("T")


def load_project(
    compose: Sequence[Path] | None, name: str, profiles: Sequence[str] | None, env_files: Sequence[Path] | None
) -> Project:
    """Load the selected project.

    Raises:
        UserError: naming what is wrong with its files.
    """
    if not compose:
        raise UserError(
            "name a Compose file: --compose FILE", "apply Kubernetes manifests with `kubectl apply -f FILE`"
        )
    try:
        return load(LoadOptions(compose, os.environ, name, profiles or (), env_files or ()))
    except ComposeError as error:
        raise UserError(str(error), error.hint) from error


def convert_project(project: Project, options: ConvertOptions, namespace: str) -> ConvertedProject:
    """Its manifests.

    Raises:
        UserError: naming the field that breaks a rule.
    """
    try:
        return convert(project, options, namespace)
    except ComposeError as error:
        raise UserError(str(error), error.hint) from error


def run_with_client(access: Access, title: str, work: Callable[[ObjectsClient], Awaitable[T]]) -> T:
    """Run an API operation, with a progress message if it is slow.

    Raises:
        UserError: when the API refuses, or cannot be reached.
    """

    async def act() -> T:
        async with ObjectsClient(access) as client:
            return await work(client)

    try:
        return run_with_spinner(title, act())
    except KubeconfigError as error:
        raise UserError(str(error)) from error
    except StatusError as error:
        raise UserError(error.message or f"the API answers with {error.code}") from error


def format_manifests(converted: ConvertedProject, form: Literal["yaml", "json"]) -> str:
    """The manifests as a file that `kubectl apply` takes."""
    manifests = converted.manifests()
    if form == "json":
        return json.dumps({"apiVersion": "v1", "kind": "List", "items": manifests}, indent=2) + "\n"
    return manifest_yaml.dump(manifests)


def format_notes(notes: Sequence[Note]) -> str:
    """What could not be converted, service by service."""
    differences = _note_lines("Not taken over as it is:", [note for note in notes if not note.harmless])
    return "\n".join([*differences, *_note_lines("Remarks:", [note for note in notes if note.harmless])])


def _note_lines(title: str, notes: Sequence[Note]) -> list[str]:
    lines = [title] if notes else []
    for service, group in groupby(sorted(notes, key=lambda n: n.service), key=lambda n: n.service):
        lines.append(f"  {printable(service) or 'the whole project'}")
        lines += [f"    {printable(note.field)}: {printable(note.text)}" for note in group]
    return lines
