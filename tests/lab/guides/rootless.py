"""A computer like a developer's: a rootless Docker behind a context, bsdtar as `tar`, and a user without privileges."""

from __future__ import annotations

import contextlib
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from kybern.host import example_images
from kybern.host.docker_engine import Engine
from lab.kubectl import ensure_kubectl
from tests.waiting import eventually

# The engine's user is `nobody`. The users of its containers, except root, get the numbers from FIRST_ID on.
USER = 65534
FIRST_ID = 100_000
_ENGINE = f"""
mount --bind subids /etc/subuid; mount --bind subids /etc/subgid
exec setpriv --reuid {USER} --regid {USER} --clear-groups rootlesskit --copy-up=/run --state-dir="$HOME/kit" sh -c '
  rm -rf /run/docker /run/containerd /run/xtables.lock
  exec dockerd --config-file="$HOME/daemon.json" --host="unix://$HOME/docker.sock" --group=0 --storage-driver=vfs \
    --bridge=none --iptables=false --ip-forward=false'
"""


@dataclass(frozen=True)
class Computer:
    """`home` is a folder that the engine can reach, and `variables` are those of the user's shell."""

    home: Path
    variables: dict[str, str]


@contextlib.contextmanager
def computer() -> Iterator[Computer]:
    """Start the engine, which has the example images and no network."""
    # Other users cannot enter pytest's folders.
    with tempfile.TemporaryDirectory() as name:
        (folder := Path(name)).chmod(0o755)
        engine, home, socket = folder / "engine", folder / "home", folder / "engine/docker.sock"
        for own in (engine, home):
            own.mkdir(mode=0o755)
        os.chown(engine, USER, USER)
        (engine / "daemon.json").write_text("{}")
        (folder / "subids").write_text(f"nobody:{FIRST_ID}:65536\n")
        environment = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "HOME": str(engine), "XDG_RUNTIME_DIR": str(engine)}
        command = ["unshare", "--mount", "--net", "sh", "-ec", _ENGINE]
        with (
            (folder / "log").open("wb") as log,
            subprocess.Popen(command, cwd=folder, env=environment, stdout=log, stderr=log) as process,
        ):
            try:
                eventually(lambda: process.poll() is not None or Engine(socket).answers(), timeout=120, interval=0.2)
                assert process.poll() is None, (folder / "log").read_text()
                example_images.load(socket)
                variables = {"DOCKER_HOST": "", "DOCKER_CONFIG": str(home / ".docker"), "PATH": _path(folder)}
                choose = f"docker context create own --docker host=unix://{socket} && docker context use own"
                subprocess.run(["sh", "-c", choose], env=variables, check=True, capture_output=True)
                yield Computer(home, variables)
            finally:
                process.terminate()


def _path(folder: Path) -> str:
    """The shell's PATH. Its `kybern` finds only `docker` and bsdtar, and may read only what file modes allow."""
    for name in ("only", "bin"):
        (folder / name).mkdir()
    for name, program in (("docker", "docker"), ("tar", "bsdtar")):
        (folder / "only" / name).symlink_to(shutil.which(program) or program)
    # It keeps the number 0, since the checkout may be in root's home.
    words = ["setpriv", "--bounding-set=-all", "--inh-caps=-all", f"--groups={USER}", "env", f"PATH={folder / 'only'}"]
    kybern = folder / "bin/kybern"
    kybern.write_text(f'#!/bin/sh\nexec {shlex.join([*words, str(Path(sys.executable).with_name("kybern"))])} "$@"\n')
    kybern.chmod(0o755)
    return os.pathsep.join((str(kybern.parent), str(ensure_kubectl().parent), os.environ["PATH"]))
