"""What Docker Compose makes of a project: its canonical model."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from cli.compose.load import short_syntax
from cli.compose.load.project import Project
from kybern.document import Document

SECTIONS = ("volumes", "networks", "configs", "secrets")


class RefusedError(Exception):
    """Docker Compose does not accept the project."""


def model_of(program: str, path: Path, environment: Mapping[str, str]) -> Document:
    """The model of a file, or of a folder's files, with all profiles. Raises RefusedError.

    Compose runs without a network: a file may include others from git or a registry.
    """
    isolate = ["unshare", "--net", *(["--map-root-user"] if os.geteuid() else [])]
    files = [] if path.is_dir() else ["--file", path.name]
    done = subprocess.run(
        [*isolate, program, *files, "--profile", "*", "config", "--format", "json"],
        cwd=path if path.is_dir() else path.parent,
        env=environment,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    if done.returncode:
        raise RefusedError((done.stderr.strip().splitlines() or ["no message"])[-1])
    # The output is a Compose file again, so each $ is doubled.
    model: Document = json.loads(done.stdout.replace("$$", "$"))
    for section in SECTIONS:
        for key, definition in model.get(section, {}).items():
            # The namespace takes the place of this prefix.
            if definition.get("name") == f"{model['name']}_{key}":
                del definition["name"]
    return model


def project_of(model: Document, like: Project) -> Project:
    """The model as the converter takes it, with the name, folder and variables of our own reading."""
    services = {name: short_syntax.service(service, name, like.folder) for name, service in model["services"].items()}
    return replace(like, services=services, **{section: model.get(section, {}) for section in SECTIONS})
