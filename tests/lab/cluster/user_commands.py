"""Runs `kybern` as a user does, with what `kybern-lab env` says."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from lab.environment import environment
from tests.lab.cluster.clusters import Cluster


def kybern(cluster: Cluster, *arguments: str) -> Any:
    given = {**os.environ, **environment(cluster.lab)}
    command = [str(Path(sys.executable).parent / "kybern"), *arguments, "--output", "json"]
    done = subprocess.run(command, env=given, capture_output=True, text=True, check=False, timeout=60)
    # Other tests may have left broken workloads in this cluster.
    findings = json.loads(done.stdout)["findings"] if arguments == ("status",) else []
    assert done.returncode == any(finding["severity"] != "Warning" for finding in findings), done.stderr
    return json.loads(done.stdout)
