"""A cluster as people have it: of an earlier version, made with that version's own commands."""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kybern.host.installer import COMMANDS
from tests.lab.machines.hosts import CHECKOUT, ROOT, Host
from tests.lab.machines.packages import build, copy_program, prepare

# The oldest commit that can be upgraded from.
OLDEST = "c6ea0a7"
# The last commit of version 0.1.0, which has no backups of volumes and allows every sysctl.
VERSION_0_1 = "8ec0250"
# Its backups do not name their cluster, and it has no setting `trusted_networks`.
VERSION_0_2 = "240dd752"
# Its laptops have the shared key, because it has no users.
LATE_0_2 = "603144f2"
# Its machines lack `kybern call`.
VERSION_0_3 = "fe3da8da"
VERSION_0_4 = "392f42b6"
# On Debian 13, it runs pods with a crun under which hardened containers cannot send signals.
VERSION_0_5 = "526db4c8"
VERSION_0_6 = "1821643e"
RELEASES = (OLDEST, VERSION_0_1, VERSION_0_2, LATE_0_2, VERSION_0_3, VERSION_0_4, VERSION_0_5, VERSION_0_6)
LATEST = RELEASES[-1]


class MissingCommitError(Exception):
    """The repository lacks the commit to upgrade from."""


def missing_commits() -> list[str]:
    """The releases that this checkout's history lacks: all of them in a tarball, or without git."""
    if shutil.which("git") is None:
        return list(RELEASES)
    return [commit for commit in RELEASES if _git("cat-file", "-e", f"{commit}^{{commit}}").returncode != 0]


def _git(*arguments: str) -> subprocess.CompletedProcess[bytes]:
    # Without --git-dir, git would use any repository in which a tarball was unpacked.
    return subprocess.run(["git", f"--git-dir={ROOT}/.git", *arguments], cwd=ROOT, capture_output=True, check=False)


def export(commit: str, folder: Path) -> None:
    """Write the files of a commit into a folder.

    Raises:
        MissingCommitError: when the repository does not have it, as in a shallow clone.
    """
    archive = _git("archive", commit)
    if archive.returncode != 0:
        reason = archive.stderr.decode().strip()
        raise MissingCommitError(f"cannot upgrade from {commit}: {reason}; `git fetch --unshallow` fetches the history")
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)


def wheel(commit: str, folder: Path) -> Path:
    """Build a commit's wheel in a folder. Its installer accepts the libraries of the tests' environment."""
    export(commit, folder)
    shutil.copy(ROOT / "constraints.txt", folder)
    return build(folder)


def install(hosts: Sequence[Host], commit: str) -> None:
    """Put an earlier version on hosts: built and installed once, then copied."""
    first, *others = hosts
    with tempfile.TemporaryDirectory() as scratch:
        source = Path(scratch)
        export(commit, source)
        shutil.copy(build(source), first.root / CHECKOUT)
        for unit in (source / "deploy/systemd").iterdir():
            shutil.copy(unit, first.root / "etc/systemd/system")
    prepare(first)
    first("/opt/kybern/bin/python -m pip --quiet install --no-index --no-deps kybern-*.whl", timeout=600)
    for command in COMMANDS:
        (first.root / "usr/local/bin" / command).symlink_to(f"/opt/kybern/bin/{command}")
    for other in others:
        copy_program(first, other)


def begin(hosts: Mapping[str, Host]) -> None:
    """Three masters and a node, with bundles that are carried from one to the other."""
    m1 = hosts["m1"]
    others = " ".join(f"--member {name}={hosts[name].address}" for name in ("m2", "m3"))
    m1(f"systemctl daemon-reload; kybern init --name m1 --address {m1.address} {others}")
    bundles = [f"kybern certs master {name} --out {name}.tar" for name in ("m2", "m3")]
    m1("; ".join([*bundles, f"kybern certs node n1 --address {hosts['n1'].address} --out n1.tar"]))

    def join(name: str) -> None:
        kind = "node" if name == "n1" else "master"
        if name != "m1":
            shutil.copy(m1.root / CHECKOUT / f"{name}.tar", hosts[name].root / CHECKOUT)
            hosts[name](f"kybern join {kind} --bundle {name}.tar")
        hosts[name](f"systemctl enable --now {'kybern-node' if name == 'n1' else 'kybern-store kybern-master'}")

    with ThreadPoolExecutor() as pool:
        list(pool.map(join, ("m1", "m2", "m3", "n1")))
    m1.wait_until("kybern status")
