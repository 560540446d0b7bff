"""`kybern encryption`: switches encryption in the store on, and rewrites stored objects with the current key."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from kybern.cli import files as on_disk
from kybern.cli.errors import CliError
from kybern.cli.hosts import configured
from kybern.cli.issuing import ENCRYPTION
from kybern.cli.options import ETC, FolderOption, LookedAtOption
from kybern.cli.talking import run
from kybern.client.encrypted import REGISTRY, Keyring, problem, sealed_with
from kybern.client.etcd import EtcdClient
from kybern.client.store import Compare, KeyValue, Put, StoreClient, StoreRefused, StoreUnavailable, Target, prefix_end
from kybern.config import encryption as keys
from kybern.config.models import MasterConfig
from kybern.daemon import StartupError

encryption = typer.Typer(help="Encrypt data in the store.", no_args_is_help=True)

_PAGE = 500


class Outcome(msgspec.Struct):
    """The number of objects for each key, and how many were rewritten."""

    keys: Counter[str] = msgspec.field(default_factory=Counter)
    rewritten: int = 0
    problems: list[str] = []


@encryption.command()
def enable(folder: FolderOption = ETC) -> None:
    """Create a key for Secrets and add it to this master's configuration. Nothing is encrypted yet."""
    config = _master(folder)
    path = folder.absolute() / ENCRYPTION
    if config.encryption is not None or path.exists():
        raise CliError(f"{config.encryption or path} already exists", "docs/security.md explains how to rotate keys")
    known = msgspec.structs.replace(config, encryption=path)  # type: ignore[type-var] # it is a struct
    text = keys.example("key1", os.urandom(32))
    on_disk.write(folder, {ENCRYPTION: text.encode(), "master.yaml": on_disk.configuration(known)}, force=True)
    typer.echo(f"{path} has a new key. Back it up separately from the store: Secrets cannot be read without it.")
    typer.echo("Next:")
    typer.echo("  systemctl restart kybern-master")
    typer.echo("  kybern encryption rewrite")
    typer.echo("If there are other masters, read docs/security.md first: they all need the key beforehand.")


@encryption.command()
def status(folder: LookedAtOption = ETC) -> None:
    """Count the stored objects by the key that they are encrypted with."""
    _say(run("reading", _all(_master(folder), rewrite=False)))


@encryption.command()
def rewrite(
    folder: LookedAtOption = ETC,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show what would be written.")] = False,
) -> None:
    """Rewrite what is stored in plain text, or with a key other than the first in the configuration."""
    found = run("writing", _all(_master(folder), rewrite=not dry_run))
    _say(found)
    typer.echo(f"{found.rewritten} objects {'would be' if dry_run else 'were'} rewritten.")


def _say(found: Outcome) -> None:
    for name, count in sorted(found.keys.items()):
        typer.echo(f"{name}: {count} objects")
    if found.problems:
        raise CliError(f"{len(found.problems)} objects cannot be read: {found.problems[0]}")


def _master(folder: Path) -> MasterConfig:
    config = configured(folder.absolute() / "master.yaml", MasterConfig)
    if config is None:
        raise CliError("this host is not a master", "run this on a master")
    return config


async def _all(config: MasterConfig, *, rewrite: bool) -> Outcome:
    try:
        keyring = Keyring(keys.read(config.encryption) if config.encryption is not None else ())
    except StartupError as error:
        raise CliError(str(error)) from error
    store = EtcdClient(config.store, config.store_tls)
    try:
        return await renewed(store, keyring, rewrite=rewrite)
    except (StoreUnavailable, StoreRefused) as error:
        raise CliError(f"the store does not answer: {error}") from error
    finally:
        await store.close()


async def renewed(store: StoreClient, keyring: Keyring, *, rewrite: bool) -> Outcome:
    """Look at every stored object, and rewrite those that would be written differently today.

    An object that changes meanwhile is skipped: that write already uses the current key.
    """
    found = Outcome()
    async for pair in _objects(store):
        plain = keyring.unseal(pair.key, pair.value)
        if why := problem(plain):
            found.problems.append(f"{pair.key.decode(errors='replace')}: {why}")
            found.keys[sealed_with(pair.value)] += 1
            continue
        value = pair.value
        if keyring.stale(pair.key, value):
            found.rewritten += 1
            if rewrite:
                value = keyring.seal(pair.key, plain)
                unchanged = Compare(pair.key, Target.MOD_REVISION, pair.mod_revision)
                await store.txn([unchanged], [Put(pair.key, value, pair.lease)])
        found.keys[sealed_with(value)] += 1
    return found


async def _objects(store: StoreClient) -> AsyncIterator[KeyValue]:
    start = REGISTRY
    while True:
        page = await store.range(start, prefix_end(REGISTRY), limit=_PAGE)
        for pair in page.items:
            yield pair
        if not page.more:
            return
        start = page.items[-1].key + b"\0"
