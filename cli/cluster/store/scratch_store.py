"""Restores a snapshot into a temporary store on loopback, to read its keys.

The store is Kybern's replacement for etcd. The temporary one, called the scratch store, is a child process that keeps
all its files in a folder which the caller provides and deletes. `kybern store snapshot compare` uses it to test a
snapshot, and `kybern simulate` to copy a cluster's objects from one.
"""

from __future__ import annotations

import contextlib
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from kybern import command, pki
from kybern.client.etcd import EtcdClient
from kybern.client.paging import pages
from kybern.client.store import KeyValue, StoreRefusedError, StoreUnavailableError
from kybern.config.loading import dump
from kybern.config.models import StoreConfig, Tls
from kybern.errors import UserError
from kybern.pki import GROUP_MASTERS, Identity

HOST = "127.0.0.1"
_NAME = "scratch"
# Seconds. A large store takes a while to load.
_START_TIMEOUT = 300.0
_RANGE_START = b"\0"
_RANGE_END = b"\xff" * 8


@dataclass(frozen=True, slots=True)
class ScratchStore:
    """A single-member store on loopback."""

    address: str
    tls: Tls


async def read_snapshot_keys(snapshot: Path, scratch_dir: Path) -> dict[bytes, KeyValue]:
    """Restore a snapshot under `scratch_dir` and return all its keys.

    Raises:
        UserError: when it cannot be restored.
    """
    with scratch_store(snapshot, scratch_dir) as scratch:
        return await read_all_keys([scratch.address], scratch.tls)


async def read_all_keys(addresses: list[str], tls: Tls) -> dict[bytes, KeyValue]:
    """Read all keys of a store, as of one revision."""
    client = EtcdClient(addresses, tls)
    keys: dict[bytes, KeyValue] = {}
    try:
        async for page in pages(client, _RANGE_START, _RANGE_END):
            keys |= {item.key: item for item in page.items}
    except (StoreUnavailableError, StoreRefusedError) as error:
        raise UserError(f"the store at {', '.join(addresses)} does not answer: {error}") from error
    finally:
        await client.close()
    return keys


@contextlib.contextmanager
def scratch_store(snapshot: Path, scratch_dir: Path) -> Iterator[ScratchStore]:
    """Restore a snapshot and serve it only to this process, with throwaway certificates."""
    config, client = _scratch_config(scratch_dir)
    restore = ["restore", f"--config={scratch_dir / 'store.yaml'}", "--bump-revision=0", "--", str(snapshot)]
    (scratch_dir / "store.yaml").write_text(dump(config))
    restore_result = command.run(_store_command(*restore), timeout=None, check=False)
    if restore_result.returncode != 0:
        raise UserError(f"{snapshot} cannot be restored: {' '.join(restore_result.stderr.split())}")
    ready, log = scratch_dir / "ready", scratch_dir / "log"
    environment = {"KYBERN_READY_FILE": str(ready), "PATH": "/usr/bin:/bin"}
    with log.open("wb") as out:
        process = subprocess.Popen(
            _store_command("--config", str(scratch_dir / "store.yaml")),
            stdout=out,
            stderr=out,
            env=environment,
            cwd=scratch_dir,
        )
    try:
        deadline = time.monotonic() + _START_TIMEOUT
        while not ready.exists():
            if process.poll() is not None or time.monotonic() > deadline:
                raise UserError(f"the restored store does not serve: {log.read_text(errors='replace')[-300:]}")
            time.sleep(0.05)
        yield ScratchStore(config.client_address, client)
    finally:
        process.terminate()
        process.wait()


def _scratch_config(scratch_dir: Path) -> tuple[StoreConfig, Tls]:
    now = pki.utc_now()
    ca = pki.new_ca(_NAME, now)
    (scratch_dir / "ca.crt").write_bytes(ca.cert_pem)

    def tls(name: str, identity: Identity) -> Tls:
        files = Tls(cert=scratch_dir / f"{name}.crt", key=scratch_dir / f"{name}.key", ca=scratch_dir / "ca.crt")
        pki.issue(ca, identity, now, hosts=[_NAME, HOST], server=True).write(files.cert, files.key)
        return files

    clients, peers = (f"{HOST}:{port}" for port in _free_ports())
    config = StoreConfig(
        name=_NAME,
        data_dir=scratch_dir / "data",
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


def _store_command(*arguments: str) -> list[str]:
    return [sys.executable, "-P", "-m", "store.main", *arguments]
