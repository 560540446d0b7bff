"""Loads Compose projects, and prints their manifests and conversion notes."""

from __future__ import annotations

import json
import os
from collections.abc import Awaitable, Callable, Sequence
from itertools import groupby
from pathlib import Path
from typing import Literal

from kybern import manifest_yaml
from kybern.api.errors import StatusError
from kybern.cli.api import printable
from kybern.cli.errors import CliError
from kybern.cli.talking import run
from kybern.client.kubeconfig import Access, KubeconfigError
from kybern.client.objects import ObjectsClient
from kybern.compose.converting import Converted, convert
from kybern.compose.errors import ComposeError
from kybern.compose.notes import Note
from kybern.compose.pods import Settings
from kybern.compose.project import Asked, Project, load


def project(
    compose: Sequence[Path] | None, name: str, profiles: Sequence[str] | None, env_files: Sequence[Path] | None
) -> Project:
    """Load the selected project.

    Raises:
        CliError: naming what is wrong with its files.
    """
    if not compose:
        raise CliError("name a Compose file: --compose FILE", "apply Kubernetes manifests with `kubectl apply -f FILE`")
    try:
        return load(Asked(compose, os.environ, name, profiles or (), env_files or ()))
    except ComposeError as error:
        raise CliError(str(error), error.hint) from error


def converted(project: Project, folders_on: str, volume_size: str, namespace: str) -> Converted:
    """Its manifests.

    Raises:
        CliError: naming the field that breaks a rule.
    """
    try:
        return convert(project, Settings(folders_on, volume_size), namespace)
    except ComposeError as error:
        raise CliError(str(error), error.hint) from error


def carry_out(access: Access, what: str, work: Callable[[ObjectsClient], Awaitable[None]]) -> None:
    """Run an API operation, with a progress message if it is slow.

    Raises:
        CliError: when the API refuses, or cannot be reached.
    """

    async def act() -> None:
        async with ObjectsClient(access) as client:
            await work(client)

    try:
        run(what, act())
    except KubeconfigError as error:
        raise CliError(str(error)) from error
    except StatusError as error:
        raise CliError(error.message or f"the API answers with {error.code}") from error


def written(converted: Converted, form: Literal["yaml", "json"]) -> str:
    """The manifests as a file that `kubectl apply` takes."""
    manifests = converted.manifests()
    if form == "json":
        return json.dumps({"apiVersion": "v1", "kind": "List", "items": manifests}, indent=2) + "\n"
    return manifest_yaml.dump(manifests)


def told(notes: Sequence[Note]) -> str:
    """What could not be converted, service by service."""
    lines = ["Not taken over as it is:"] if notes else []
    for service, group in groupby(sorted(notes, key=lambda n: n.service), key=lambda n: n.service):
        lines.append(f"  {printable(service) or 'the whole project'}")
        lines += [f"    {printable(note.field)}: {printable(note.text)}" for note in group]
    return "\n".join(lines)
