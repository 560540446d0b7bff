"""Runs commands on the hosts of a lab's cluster."""

import os
import subprocess
import sys
from pathlib import Path

from lab.environment import environment


def shell(cluster, command, *, check=True):
    variables = {**os.environ, **environment(cluster.lab)}
    variables["PATH"] = f"{Path(sys.executable).parent}:{variables['PATH']}"
    done = subprocess.run(["bash", "-c", command], env=variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0 or not check, done.stderr
    return done


def on_host(cluster, host, command):
    return shell(cluster, f"kybern-lab exec --name {cluster.command.name} {host} -- {command}", check=False)
