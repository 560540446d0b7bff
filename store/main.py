"""`kybern-store --config /etc/kybern/store.yaml`: one member of the store.

`kybern-store restore`, `recover` and `join` work on the data directory of a stopped member; `kybern store` runs them.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import gc
import logging
import sys
from collections.abc import Coroutine, Sequence
from pathlib import Path
from typing import Any

import msgspec

from kybern import daemon, pki
from kybern.clock import SystemClock
from kybern.config.loading import load
from kybern.config.models import StoreConfig
from kybern.formats import snapshots
from kybern.version import version
from store.server.core import GROUP_STORE
from store.server.member import StoreMember

log = logging.getLogger(__name__)

NAME = "kybern-store"
OPERATIONS = ("restore", "recover", "join", "position")


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the daemon or a subcommand, and return the exit code."""
    words = list(sys.argv[1:] if arguments is None else arguments)
    if words and words[0] in OPERATIONS:
        # Imported lazily, like Raft below.
        from store.ops import commands  # noqa: PLC0415

        return commands.main(NAME, words)
    parser = argparse.ArgumentParser(
        prog=NAME,
        description="One member of Kybern's store: etcd v3 on a Raft group.",
        epilog=f"For offline commands, see {NAME} restore, recover or join --help.",
    )
    parser.add_argument("--version", action="version", version=f"{NAME} {version()}")
    parser.add_argument("--config", type=Path, default=Path("/etc/kybern/store.yaml"), help="default: %(default)s")
    options = parser.parse_args(words)
    try:
        config = load(options.config, StoreConfig)
        check(config)
    except daemon.StartupError as error:
        return daemon.fail(NAME, error)

    async def run(process: daemon.Daemon) -> None:
        try:
            await serve(config, process)
        except daemon.StartupError as error:
            raise await _with_own_copy(error, config) from error.__cause__

    return daemon.run(NAME, run, log_level=config.log.level, log_format=config.log.format)


def check(config: StoreConfig) -> None:
    """Check what can be checked before anything is opened; `load` has checked the settings.

    Raises:
        StartupError: when the certificate is not this member's.
    """
    identity = pki.check_files(config.tls.cert, config.tls.key, config.tls.ca, SystemClock().now())
    if GROUP_STORE not in identity.groups:
        raise daemon.StartupError(
            f"the certificate {config.tls.cert} is not a store member's: its organisation (O=) is not {GROUP_STORE}"
        )
    if identity.name != config.name:
        raise daemon.StartupError(
            f"the certificate {config.tls.cert} is for {identity.name!r}, but this member's name is {config.name!r}"
        )


async def _with_own_copy(error: daemon.StartupError, config: StoreConfig) -> daemon.StartupError:
    """The error, which names the member's newest scheduled backup if it is about damaged data."""
    from store.raft.storage.datadir import ADVICE  # noqa: PLC0415 - as in `serve`

    copies: list[snapshots.Backup] = []
    if (folder := config.backup_directory) is not None and str(error).endswith(ADVICE):
        with contextlib.suppress(OSError):
            copies = await asyncio.to_thread(snapshots.list_backups, folder, config.name)
    if not copies:
        return error
    return daemon.StartupError(
        f"{error}. If neither is possible, go back to this member's copy of {copies[-1].time:%Y-%m-%d %H:%M} UTC, "
        f"which loses all later changes: stop the masters and the store, move {config.data_dir} aside, and run "
        f"`kybern store snapshot restore {copies[-1].file}`",
        retry=error.retry,
    )


async def serve(config: StoreConfig, process: daemon.Daemon) -> None:
    """Run a member until the process is asked to stop."""
    # Imported lazily: the services are tested without Raft.
    from store.epoch import EpochNode  # noqa: PLC0415
    from store.raft.storage.datadir import is_joining  # noqa: PLC0415

    if is_joining(config.data_dir):
        config = msgspec.structs.replace(config, initial_state="existing")  # type: ignore[type-var] # it is a struct
    raft = EpochNode(config)
    member = StoreMember.create(config, raft, SystemClock())
    # The key containers are permanent, and scanning them costs the collector about 60 ms with 500,000 keys. Installing
    # a snapshot creates new ones.
    member.core.machine.on_loaded(gc.freeze)
    await member.start()
    gc.freeze()
    # Each gRPC call leaves dozens of objects in cycles; by default the collector would run every few calls.
    gc.set_threshold(20_000, 50, 100)
    try:
        await _until_stopped(config, member, raft.failed(), process)
    finally:
        await member.stop()


async def _until_stopped(
    config: StoreConfig, member: StoreMember, failed: Coroutine[Any, Any, None], process: daemon.Daemon
) -> None:
    others = ", ".join(f"{name} ({address})" for name, address in config.members.items() if name != config.name)

    async def become_ready() -> None:
        async with process.waiting(f"a majority of the store's members; the others are {others or 'not known'}"):
            await member.until_ready()
        status = member.core.raft.status()
        leader = status.leader.name if status.leader is not None else "unknown"
        process.ready(f"revision {member.core.machine.keys.revision}, term {status.term}, leader {leader}")

    stopping = asyncio.create_task(process.run_until_stopped())
    tasks = [asyncio.create_task(work) for work in (become_ready(), member.watch_tasks(), failed)]
    try:
        waiting: set[asyncio.Task[None]] = {stopping, *tasks}
        while not stopping.done():
            done, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
    finally:
        for task in (stopping, *tasks):
            task.cancel()
        await asyncio.gather(stopping, *tasks, return_exceptions=True)


if __name__ == "__main__":
    sys.exit(main())
