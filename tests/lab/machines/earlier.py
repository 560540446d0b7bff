"""A cluster as people have it: of an earlier version, made with that version's own commands."""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kybern.cli.machine import COMMANDS
from tests.lab.machines.hosts import CHECKOUT, ROOT, Host
from tests.lab.machines.packages import build, copy_program, prepare

VERSION = "c6ea0a7"


def install(hosts: Sequence[Host]) -> None:
    """Put the earlier version on hosts: built and installed once, then copied."""
    first, *others = hosts
    with tempfile.TemporaryDirectory() as scratch:
        # A copy without history has no earlier version: then it is this one, which is upgraded to itself.
        known = subprocess.run(["git", "-C", ROOT, "cat-file", "-e", VERSION], capture_output=True, check=False)
        commit = VERSION if known.returncode == 0 else "HEAD"
        print(f"the earlier version is {commit}")
        source = Path(scratch) / "source"
        source.mkdir()
        subprocess.run(f"git -C {ROOT} archive {commit} | tar -x -C {source}", shell=True, check=True)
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
    m1.insist("kybern status")
