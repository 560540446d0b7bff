"""`kybern upgrade`: another version on every host, one after the other."""

from __future__ import annotations

import asyncio
import os
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import Annotated

import typer

from kybern.api.errors import StatusError
from kybern.bootstrap import health_checks, membership
from kybern.bootstrap.bundles import load_config, read_cluster
from kybern.bootstrap.cluster_file import Layout
from kybern.bootstrap.cluster_status import credentials, gather_status
from kybern.bootstrap.masters import grpc_addresses
from kybern.client.grpc import GrpcClient
from kybern.config.models import NodeConfig
from kybern.daemon import require_root
from kybern.errors import UserError
from kybern.host import drain
from kybern.host.paths import CONFIG_DIR

SSH = "ssh -o BatchMode=yes -o ConnectTimeout=30"


def upgrade(
    source: Annotated[str, typer.Argument(help="A wheel, a checkout, or git+https://HOST/kybern.git.")],
    here: Annotated[bool, typer.Option("--here", help="Upgrade only this machine.")] = False,
    user: Annotated[str, typer.Option(help="User for ssh to the other machines; needs sudo there.")] = "root",
    drain: Annotated[
        bool, typer.Option("--drain", help="Move each node's pods elsewhere first, as disruption budgets allow.")
    ] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="List the machines in order; change nothing.")] = False,
) -> None:
    """Upgrade every machine of the cluster: the masters one at a time, then the nodes.

    It uses ssh, with keys that need no passphrase. Pods keep running. If a machine's daemons do not serve within three
    minutes, it gets its old version back, and the upgrade stops there.
    """
    require_root("upgrading")
    file = read_cluster(CONFIG_DIR)
    local_addresses = _local_addresses()
    node = load_config(CONFIG_DIR / "node.yaml", NodeConfig)
    if not here and not membership.local_master_name(CONFIG_DIR):
        raise UserError("only a master can upgrade the cluster", "`kybern upgrade --here` upgrades only this machine")
    # --here asks nobody: it must work when the cluster does not.
    nodes = ([(node.name, node.address)] if node is not None else []) if here else _nodes()
    # One that has the CA keys goes first: the others may have to fetch them from it.
    first = local_addresses if Layout(CONFIG_DIR, CONFIG_DIR).key("ca").exists() else set()
    masters = sorted(file.members.items(), key=lambda member: member[1] not in first)
    order = upgrade_order([member for member in masters if not here or member[1] in local_addresses], nodes)
    if dry_run:
        for name, address in order:
            typer.echo(f"{name}   {address}{'   (this host)' if address in local_addresses else ''}")
        return
    if not here and (problems := asyncio.run(gather_status(CONFIG_DIR)).problems):
        raise UserError(
            f"the cluster has a problem, so nothing was upgraded: {problems[0]}", "`kybern status` shows more"
        )
    for name, address in order:
        if address not in local_addresses:
            _check_ssh(name, address, user)
    to_drain = {address: name for name, address in nodes if drain}
    with tempfile.TemporaryDirectory(prefix="kybern-upgrade-") as folder:
        wheel = _build_wheel(source, Path(folder))
        for name, address in order:
            typer.echo(f"==> {name}")
            with _drained(to_drain[address]) if address in to_drain else nullcontext():
                code = _upgrade_local(wheel) if address in local_addresses else _upgrade_remote(wheel, address, user)
            if code != 0:
                which = f"{name} was" if name == order[-1][0] else f"{name} and the machines after it were"
                raise UserError(f"{which} not upgraded", "fix the problem, then run the command again")
    typer.echo(f"Upgraded {', '.join(name for name, _ in order)}.")


def upgrade_order(masters: Sequence[tuple[str, str]], nodes: Sequence[tuple[str, str]]) -> list[tuple[str, str]]:
    """Hosts by name and address: masters first, each once. Pure."""
    master_addresses = {address for _, address in masters}
    return [*masters, *((name, address) for name, address in nodes if address not in master_addresses)]


def _nodes() -> list[tuple[str, str]]:
    tls, _ = credentials(CONFIG_DIR)
    nodes = asyncio.run(health_checks.list_nodes(grpc_addresses(CONFIG_DIR), tls))
    if nodes is None:
        raise UserError(
            "no master answers, so the nodes are unknown", "`kybern upgrade --here` upgrades only this machine"
        )
    return [(n.name, n.address.rpartition(":")[0]) for n in nodes if n.address]


@contextmanager
def _drained(name: str) -> Iterator[None]:
    """Keep a node empty meanwhile. One that was already cordoned stays cordoned."""
    node = load_config(CONFIG_DIR / "node.yaml", NodeConfig)
    masters = grpc_addresses(CONFIG_DIR)
    tls = node.tls if node is not None and node.name == name else Layout(CONFIG_DIR, CONFIG_DIR).tls("admin", "ca")

    async def call_api(work: Callable[[GrpcClient], Awaitable[int]]) -> int:
        client = GrpcClient(masters, tls)
        try:
            return await work(client)
        except StatusError as error:
            raise UserError(f"cannot cordon or uncordon {name}: {error.message}") from error
        finally:
            await client.close()

    cordoned = asyncio.run(call_api(lambda client: drain.cordon(client, name)))
    try:
        typer.echo(f"pods evicted: {asyncio.run(call_api(lambda client: drain.evict(client, name, typer.echo)))}")
        yield
    finally:
        if cordoned:
            asyncio.run(call_api(lambda client: drain.cordon(client, name, on=False)))


def _local_addresses() -> set[str]:
    node = load_config(CONFIG_DIR / "node.yaml", NodeConfig)
    local_master = membership.local_master_name(CONFIG_DIR)
    return {node.address if node is not None else "", read_cluster(CONFIG_DIR).members.get(local_master, "")} - {""}


def _build_wheel(source: str, folder: Path) -> Path:
    if source.endswith(".whl") and (wheel := Path(source)).is_file():
        return wheel.absolute()
    command = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check", "wheel", "--no-deps"]
    result = subprocess.run([*command, "--wheel-dir", folder, source], capture_output=True, text=True, check=False)
    wheels = list(folder.glob("kybern-*.whl"))
    if result.returncode != 0 or len(wheels) != 1:
        raise UserError(f"{source} cannot be built: {' '.join(result.stderr.split()[-40:])}")
    return wheels[0]


def _upgrade_local(wheel: Path) -> int:
    command = [sys.executable, "-P", "-m", "kybern.cli.replacing", str(wheel)]
    return subprocess.run(command, env={**os.environ, "PYTHONPATH": str(wheel)}, check=False).returncode


def _check_ssh(name: str, address: str, user: str) -> None:
    command = _ssh(address, user, "true")
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise UserError(
            f"cannot run commands on {name}, so nothing was upgraded: {' '.join(result.stderr.split())}",
            f"`sudo ssh {user}@{address}` must work without questions; or run `kybern upgrade --here` on each machine",
        )


def _upgrade_remote(wheel: Path, address: str, user: str) -> int:
    """The wheel goes through ssh's standard input, so that nothing but ssh is needed."""
    copy = f"$d/{shlex.quote(wheel.name)}"
    script = (
        f"set -e; d=$(mktemp -d); trap 'rm -rf $d' EXIT; cat >{copy}; "
        f"PYTHONPATH={copy} /opt/kybern/bin/python -P -m kybern.cli.replacing {copy}"
    )
    return subprocess.run(_ssh(address, user, script), input=wheel.read_bytes(), check=False).returncode


def _ssh(address: str, user: str, script: str) -> list[str]:
    sudo = "" if user == "root" else "sudo "
    return [*SSH.split(), "-l", user, address, f"{sudo}bash -c {shlex.quote(script)}"]
