"""Runs the runtime tests on several versions of containerd: `python -m tests.long.containerd_versions FOLDER...`.

Each folder has `containerd`, `containerd-shim-runc-v2` and `ctr` of one version, as the `bin` of its release does. Take
every minor version from 1.6 on, and 2.2.1, which Ubuntu has.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
from pathlib import Path

# containerd 2 asks a registry for the sandboxes' image before the agent makes it.
_OFFLINE = ("unshare", "--net", "sh", "-ec", 'ip link set lo up; exec "$@"', "sh")


def _passes(folder: Path) -> bool:
    subprocess.run([folder / "containerd", "--version"], check=True)
    environment = os.environ | {"PATH": f"{folder}{os.pathsep}{os.environ['PATH']}"}
    command = [*_OFFLINE, sys.executable, "-m", "pytest", "-q", "tests/lab/runtime", "-k", "containerd"]
    return subprocess.run(command, env=environment, check=False).returncode == 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folders", nargs="+", type=Path, metavar="FOLDER")
    folders = parser.parse_args().folders
    failed = [folder.name for folder in folders if not _passes(folder.absolute())]
    print(f"{len(failed)} of {len(folders)} versions failed", *failed)
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
