"""Runs a client's script against a lab of its own, with one master and two nodes. Needs root."""

from __future__ import annotations

import argparse
import os
import subprocess
import sys

from lab.cluster import state
from lab.environment import environment
from lab.host.names import Names
from lab.kubectl import ensure_kubectl
from tests.lab.labs import LabCommand


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.clients", description=__doc__)
    parser.add_argument("program", help="such as tests/clients/kubectl.sh")
    parser.add_argument("arguments", nargs=argparse.REMAINDER)
    options = parser.parse_args()
    path = f"{ensure_kubectl().parent}{os.pathsep}{os.environ['PATH']}"
    lab = LabCommand(f"k{os.getpid()}")
    try:
        lab("up", "--masters", "1", "--nodes", "2")
        variables = {**os.environ, **environment(state.open_lab(Names(lab.name))), "PATH": path}
        return subprocess.run([options.program, *options.arguments], env=variables, check=False).returncode
    finally:
        lab("down")


if __name__ == "__main__":
    sys.exit(main())
