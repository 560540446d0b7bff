"""Compose projects with files on disk, and a stand-in for the `docker` command."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service.pod_builder import ConvertOptions
from tests.unit.cli.compose.converted import converted


def write(folder: Path, *names: str, content: str = "x") -> None:
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(content)


def project(folder: Path, *mounts: str, **settings: Any) -> ConvertedProject:
    """Convert a project with the services s0, s1 and so on. Each argument has one's mounts, separated by spaces."""
    services = {f"s{n}": {"image": "a", "volumes": each.split()} for n, each in enumerate(mounts)}
    return converted(folder, json.dumps({"services": services, "volumes": {"db": None}}), ConvertOptions(**settings))


def claims(result: ConvertedProject) -> dict[str, Any]:
    return {each["metadata"]["name"]: each for each in result.shared if each["kind"] == "PersistentVolumeClaim"}


def fake_docker(folder: Path, monkeypatch: pytest.MonkeyPatch, *mounts: dict[str, object]) -> None:
    """A Docker with the volume shop_db, and a running container with these mounts."""
    labels = {"com.docker.compose.project": "shop", "com.docker.compose.service": "s0"}
    container = json.dumps({"name": "/old", "running": True, "labels": labels, "mounts": mounts})
    script = f"#!/bin/sh\ncase $1 in ps) echo 1;; container) echo '{container}';; volume) echo shop_db;; esac\n"
    write(folder, "bin/docker", content=script)
    (folder / "bin/docker").chmod(0o755)
    monkeypatch.setenv("PATH", str(folder / "bin"))
