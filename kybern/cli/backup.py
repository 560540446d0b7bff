"""`kybern backup verify`: restores a copy into a scratch store and compares it with the running one."""

from __future__ import annotations

import contextlib
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from kybern import pki, snapshots
from kybern.cli.errors import CliError
from kybern.cli.options import ETC, LookedAtOption
from kybern.cli.snapshots import inspect, scheduled
from kybern.cli.tables import OutputOption, size
from kybern.cli.talking import run
from kybern.client.etcd import EtcdClient
from kybern.client.store import KeyValue, StoreRefused, StoreUnavailable
from kybern.config.loading import dump, load
from kybern.config.models import StoreConfig, Tls
from kybern.pki import GROUP_MASTERS, Identity

backup = typer.Typer(
    help="Check the copies of the cluster's state that every member of the store writes.", no_args_is_help=True
)

HOST = "127.0.0.1"
_NAME = "scratch"
# A large store takes a while to read.
_PATIENCE = 300.0
_PAGE = 1000
_FIRST, _BEYOND = b"\0", b"\xff" * 8


class Verdict(msgspec.Struct, frozen=True):
    """The result. `changed` counts keys written since the copy was made, which is expected."""

    file: str
    revision: int
    keys: int
    same: int
    changed: int
    # Keys that have not changed since the copy was made, but are missing or different in it.
    wrong: list[str]


@dataclass(frozen=True, slots=True)
class Scratch:
    """A single-member store on loopback."""

    address: str
    tls: Tls


@backup.command("verify")
def verify(
    file: Annotated[Path | None, typer.Argument(help="A copy. Default: the newest one on this machine.")] = None,
    output: OutputOption = "table",
    folder: LookedAtOption = ETC,
) -> None:
    """Restore a copy into a temporary store on this machine, and compare all keys with the running store.

    This changes nothing. Exits with 1 if something is missing from the copy.
    """
    config = load(folder.absolute() / "store.yaml", StoreConfig)
    copy = file.absolute() if file is not None else _newest(config)
    info = inspect(copy)
    with tempfile.TemporaryDirectory(prefix="kybern-backup-") as place, _serving(copy, Path(place)) as scratch:
        found = run("comparing", _compared(copy, scratch, config))
    if found.keys != info.keys:
        raise CliError(f"{copy} claims {info.keys} keys, but {found.keys} were restored")
    if output == "json":
        typer.echo(msgspec.json.encode(found).decode())
    else:
        typer.echo(f"{copy}: {size(info.size)}, revision {found.revision}, {found.keys} keys; it can be restored.")
        typer.echo(f"{found.same} keys are as in the store now, {found.changed} have changed since.")
    if found.wrong:
        raise CliError(f"{len(found.wrong)} keys are missing or wrong in the copy: {', '.join(found.wrong[:3])}")


def compare(copied: dict[bytes, KeyValue], live: dict[bytes, KeyValue], revision: int) -> tuple[int, list[bytes]]:
    """Count the matching keys, and list those that are missing or wrong in the copy. Pure.

    Keys modified after `revision`, the copy's, may differ.
    """
    same, wrong = 0, []
    for key, value in live.items():
        other = copied.get(key)
        if other is not None and (other.value, other.mod_revision) == (value.value, value.mod_revision):
            same += 1
        elif value.mod_revision <= revision:
            wrong.append(key)
    return same, wrong


def _newest(config: StoreConfig) -> Path:
    if config.backup_directory is None:
        raise CliError("store.yaml names no backup_directory", "name a file")
    found = scheduled(config.backup_directory)
    if not found:
        raise CliError(
            f"there is no copy in {config.backup_directory} yet",
            "the first is written minutes after the store starts; `kybern store snapshot save FILE` makes one now",
        )
    return Path(found[-1].file)


async def _compared(copy: Path, scratch: Scratch, config: StoreConfig) -> Verdict:
    revision = snapshots.read_head(copy).revision
    copied = await _all([scratch.address], scratch.tls)
    live = await _all(sorted(config.clients.values()), config.tls)
    same, wrong = compare(copied, live, revision)
    names = [key.decode(errors="replace") for key in wrong]
    return Verdict(str(copy), revision, len(copied), same, len(copied.keys() | live.keys()) - same - len(wrong), names)


async def restored(copy: Path, place: Path) -> dict[bytes, KeyValue]:
    """Restore a copy under `place` and return all its keys.

    Raises:
        CliError: when it cannot be restored.
    """
    with _serving(copy, place) as scratch:
        return await _all([scratch.address], scratch.tls)


async def _all(addresses: list[str], tls: Tls) -> dict[bytes, KeyValue]:
    """All keys of a store, as of one revision."""
    client = EtcdClient(addresses, tls)
    found: dict[bytes, KeyValue] = {}
    try:
        start, revision, more = _FIRST, 0, True
        while more:
            page = await client.range(start, _BEYOND, limit=_PAGE, revision=revision)
            found |= {item.key: item for item in page.items}
            revision, more = page.revision, page.more
            start = page.items[-1].key + b"\0" if page.items else start
    except (StoreUnavailable, StoreRefused) as error:
        raise CliError(f"the store at {', '.join(addresses)} does not answer: {error}") from error
    finally:
        await client.close()
    return found


@contextlib.contextmanager
def _serving(copy: Path, place: Path) -> Iterator[Scratch]:
    """Restore a copy and serve it only to this process, with throwaway certificates."""
    config, client = _configured(place)
    restore = ["restore", f"--config={place / 'store.yaml'}", "--bump-revision=0", "--", str(copy)]
    (place / "store.yaml").write_text(dump(config))
    done = subprocess.run(_program(*restore), capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise CliError(f"{copy} cannot be restored: {' '.join(done.stderr.split())}")
    ready, log = place / "ready", place / "log"
    environment = {"KYBERN_READY_FILE": str(ready), "PATH": "/usr/bin:/bin"}
    with log.open("wb") as out:
        process = subprocess.Popen(
            _program("--config", str(place / "store.yaml")), stdout=out, stderr=out, env=environment, cwd=place
        )
    try:
        deadline = time.monotonic() + _PATIENCE
        while not ready.exists():
            if process.poll() is not None or time.monotonic() > deadline:
                raise CliError(f"the restored store does not serve: {log.read_text(errors='replace')[-300:]}")
            time.sleep(0.05)
        yield Scratch(config.client_address, client)
    finally:
        process.terminate()
        process.wait()


def _configured(place: Path) -> tuple[StoreConfig, Tls]:
    now = pki.utc_now()
    authority = pki.new_authority(_NAME, now)
    (place / "ca.crt").write_bytes(authority.cert_pem)

    def tls(name: str, identity: Identity) -> Tls:
        files = Tls(cert=place / f"{name}.crt", key=place / f"{name}.key", ca=place / "ca.crt")
        pki.issue(authority, identity, now, hosts=[_NAME, HOST], server=True).write(files.cert, files.key)
        return files

    clients, peers = (f"{HOST}:{port}" for port in _free_ports())
    config = StoreConfig(
        name=_NAME,
        data_dir=place / "data",
        client_address=clients,
        peer_address=peers,
        members={_NAME: peers},
        clients={_NAME: clients},
        tls=tls("member", Identity(_NAME, ("kybern:store",))),
        cluster_name=_NAME,
    )
    return config, tls("client", Identity(_NAME, (GROUP_MASTERS,)))


def _free_ports() -> tuple[int, int]:
    with socket.socket() as first, socket.socket() as second:
        first.bind((HOST, 0))
        second.bind((HOST, 0))
        return first.getsockname()[1], second.getsockname()[1]


def _program(*words: str) -> list[str]:
    return [sys.executable, "-P", "-m", "store.main", *words]
