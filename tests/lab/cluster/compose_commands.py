"""Runs `kybern` for a Compose project on a lab's cluster."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from lab.environment import environment
from tests.lab.cluster.clusters import Cluster


def kybern(cluster: Cluster, *arguments: str, docker: str = "") -> list[str]:
    docker = docker or f"unix://{cluster.lab.run_folder / cluster.lab.file.nodes[0] / 'docker.sock'}"
    given = {**os.environ, **environment(cluster.lab), "DOCKER_HOST": docker, "BOTTLE": "a vintage"}
    command = [str(Path(sys.executable).parent / "kybern"), *arguments]
    done = subprocess.run(command, env=given, capture_output=True, text=True, check=False, timeout=360)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()
