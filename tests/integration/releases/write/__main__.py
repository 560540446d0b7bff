"""Runs a release in a lab, and packs what it has stored into its archive. Needs root and the release's commit.

After a release, add its commit and its new formats to the catalog, have the story write those formats, and run this.
"""

from __future__ import annotations

import argparse
import os
import shlex
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from lab.cluster import lifecycle
from lab.host.names import Names
from lab.kubectl import ensure_kubectl
from lab.paths import project_root
from lab.progress import Progress
from lab.system import ADMIN_PATH
from tests.integration.releases.catalog import HOME, RELEASES, Format, archive_of, releases_with
from tests.integration.releases.clients import program_of
from tests.integration.releases.write.story import Story
from tests.lab.machines.earlier import export

_PROGRAMS = ("python", "kybern", "kybern-store", "kybern-master", "kybern-node")
_LAB_NAME = "stored"


def install(release: str) -> Path:
    """Unpack a release, which uses this environment's libraries. Returns the folder of its commands."""
    source = HOME / "source"
    source.mkdir()
    export(release, source)
    subprocess.run([sys.executable, source / "hatch_build.py"], check=True, stdout=subprocess.DEVNULL)
    programs = HOME / "programs"
    programs.mkdir()
    for name in _PROGRAMS:
        program = shlex.join(program_of(source) if name == "kybern" else [str(Path(sys.executable).with_name(name))])
        (programs / name).write_text(f'#!/bin/sh\nPYTHONSAFEPATH=1 PYTHONPATH={source} exec {program} "$@"\n')
        (programs / name).chmod(0o755)
    return programs


def write(release: str) -> None:
    programs = install(release)
    # The virtual environment is not on this PATH, so a release that looks for the system's restic finds that one.
    path = os.pathsep.join([str(programs), str(ensure_kubectl().parent), os.defpath, ADMIN_PATH])
    os.environ.update(PATH=path, KYBERN_HOME=str(HOME), KYBERN_LAB_BIN=str(programs))
    output = HOME / "output"
    output.mkdir()
    formats = {stored for stored in Format if release in releases_with(stored)}
    try:
        Story(lifecycle.up(Names(_LAB_NAME), 1, 1, Progress()), formats, output).play()
    finally:
        lifecycle.down(Names(_LAB_NAME), Progress())
    with tarfile.open(archive_of(release), "w:xz", format=tarfile.GNU_FORMAT) as archive:
        archive.add(output, ".")
    print(f"{archive_of(release)} has {archive_of(release).stat().st_size} bytes.")


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.integration.releases.write", description=__doc__)
    parser.add_argument("release", choices=RELEASES)
    parser.add_argument("--in-namespaces", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("a lab needs root")
    if project_root().is_relative_to(HOME):
        parser.error(f"the checkout must not be below {HOME}, where the lab's files are mounted")
    if options.in_namespaces:
        write(options.release)
        return 0
    # The command runs again in namespaces of its own, so that it stores no path, name or address of this machine.
    setup = f'mount --bind "$0" {HOME}; hostname {_LAB_NAME}; ip link set lo up; exec "$@" --in-namespaces'
    with tempfile.TemporaryDirectory() as scratch:
        namespaces = ["unshare", "--net", "--uts", "--mount", "--propagation=slave"]
        return subprocess.run([*namespaces, "sh", "-ec", setup, scratch, *sys.orig_argv], check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
