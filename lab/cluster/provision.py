"""Configures the hosts with the commands a user would run: `kybern init`, `certs` and `join`."""

from __future__ import annotations

import contextlib
import io
import os
import shutil
import tempfile
import threading
from collections.abc import Sequence

from cli.main import run
from lab.cluster import daemons
from lab.cluster.state import DOCKER, Lab
from lab.errors import LabError
from lab.host import commands, network

_RESTORE_TIMEOUT = 600.0


def provision(lab: Lab, restore: Sequence[str] = (), settings: Sequence[str] = ()) -> None:
    """Write every host's configuration, and the kubeconfig that names the balancer.

    With `restore`, the arguments of `kybern backup restore`, the only master is restored from a backup.

    Raises:
        LabError: with what the command said.
    """
    first, *others = lab.file.masters
    bundles = lab.folder / "bundles"
    bundles.mkdir(parents=True, exist_ok=True)
    members = [word for m in lab.file.masters for word in ("--member", f"{m}={lab.subnet.host(m)}")]
    endpoint = f"https://{lab.subnet.machine}:6443"
    named = ["--name", first, "--address", lab.subnet.host(first), "--endpoint", endpoint, *_folders(lab, first)]
    if restore:
        # On the host: the command looks at its addresses, and at the destination as the master will see it.
        line = network.enter(lab.names, first, daemons.program("kybern"), "backup", "restore", *restore, *named)
        print(commands.run(*line, "--no-start", timeout=_RESTORE_TIMEOUT).rpartition("Next: ")[0], end="")
    else:
        kybern("init", *named, "--cluster-name", lab.file.name, *members, *(f"--set={one}" for one in settings))
    issuer = str(lab.etc(first))
    for master in others:
        bundle = str(bundles / f"{master}.tar")
        kybern("certs", "master", master, "--out", bundle, "--dir", issuer)
        kybern("join", "master", "--bundle", bundle, *_folders(lab, master))
    shutil.rmtree(bundles)
    for node in lab.file.nodes:
        join_node(lab, node, node)
    shutil.copyfile(lab.etc(first) / "admin.kubeconfig", lab.kubeconfig)
    lab.kubeconfig.chmod(0o600)


def join_node(lab: Lab, host: str, name: str) -> None:
    """Make a host the node `name`.

    Raises:
        LabError: with what the command said.
    """
    issuer = str(lab.etc(lab.file.masters[0]))
    with tempfile.TemporaryDirectory(dir=lab.folder) as folder:
        bundle = f"{folder}/bundle.tar"
        kybern("certs", "node", name, "--address", lab.address(host), "--out", bundle, "--dir", issuer)
        kybern("join", "node", "--bundle", bundle, *node_options(lab, host))


def node_options(lab: Lab, host: str) -> list[str]:
    """The options that `kybern join node` needs on a host of the lab."""
    engine = ["--docker", f"unix://{daemons.socket_path(lab, host, 'docker')}"]
    if lab.file.runtime != DOCKER:
        engine = ["--cri", f"unix://{daemons.socket_path(lab, host, lab.file.runtime)}"]
    return [*engine, "--cgroup-parent", f"/{lab.names.cgroup(host)}", *_folders(lab, host)]


def kybern(*arguments: str) -> None:
    """Run the `kybern` command in this process, or the one in KYBERN_LAB_BIN: another version's daemons need its files.

    Raises:
        LabError: when it fails, with what it said.
    """
    other_version = shutil.which("kybern", path=os.environ.get("KYBERN_LAB_BIN", ""))
    # In a thread, the redirection below would swallow the output of the others.
    if other_version or threading.current_thread() is not threading.main_thread():
        commands.run(daemons.program("kybern"), *arguments, timeout=daemons.READY_TIMEOUT)
        return
    out, err = io.StringIO(), io.StringIO()
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        code = run(arguments)
    if code != 0:
        raise LabError(f"`kybern {' '.join(arguments[:2])}` failed: {' '.join(err.getvalue().split())}")


def _folders(lab: Lab, host: str) -> list[str]:
    return ["--dir", str(lab.etc(host)), "--data-dir", str(lab.data(host))]
