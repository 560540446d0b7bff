"""`kybern master`: take a master out of the cluster, or continue with the only one that is left."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from kybern.cli import files as on_disk
from kybern.cli import store_calls
from kybern.cli.cluster import Layout
from kybern.cli.errors import CliError, invoke
from kybern.cli.hosts import configured
from kybern.cli.leaving import Leaving, leaving
from kybern.cli.options import DATA, ETC, DataOption, FolderOption
from kybern.cli.services import services_of
from kybern.cli.store import store
from kybern.cli.store_calls import Access, MemberRow
from kybern.cli.tables import OutputOption
from kybern.cli.talking import asked, run
from kybern.config.models import StoreConfig
from kybern.rpc.credentials import channel_credentials

master = typer.Typer(help="Remove a master, or recover from the loss of most of them.", no_args_is_help=True)

_FILES_ONLY = "--files-only"
_STORE_IS_AWAY = (
    f"{_FILES_ONLY} leaves the store as it is and changes only this host's files, as before "
    "`kybern store snapshot restore`"
)


class Removal(msgspec.Struct, frozen=True):
    """The result of a removal or a dry run. `member` is the removed store member."""

    name: str
    address: str
    member: MemberRow | None
    files: list[str]
    masters: list[str]
    dry_run: bool = False


@master.command("remove")
def remove(
    name: Annotated[str, typer.Argument(help="Name of the master.")],
    files_only: Annotated[
        bool, typer.Option(_FILES_ONLY, help="Change only this host's files, not the store.")
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask.")] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show what would be done; change nothing.")] = False,
    output: OutputOption = "table",
    folder: FolderOption = ETC,
) -> None:
    """Remove a master from the store and from this host's files.

    The store refuses if that would leave it without a majority. Run it on the other hosts too, since each
    has its own files. Running it again does no harm.
    """
    folder = folder.absolute()
    found = leaving(folder, name)
    member = None
    if not files_only and (access := _access(found)) is not None:
        known = run("asking the store", _members(access))
        member = own_member(known, found)
        if member is not None and not dry_run:
            _remove_member(access, found, member, yes=yes)
    if found.files and not dry_run:
        on_disk.write(folder, found.files, force=True)
    removal = Removal(name, found.address, member, list(found.files), list(found.others), dry_run)
    typer.echo(msgspec.json.encode(removal).decode() if output == "json" else described(removal, found, folder))


@master.command("recover")
def recover(
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show how far this master's data goes; only restart its daemons.")
    ] = False,
    folder: FolderOption = ETC,
    data: DataOption = DATA,
) -> None:
    """Continue with this master as the only one, after most masters were lost for good.

    It checks that there is no majority, shows what this master has, asks, and restarts it as a cluster of one. Writes
    that reached only the lost masters are gone.
    """
    folder = folder.absolute()
    members, config = on_disk.read_cluster(folder).members, configured(folder / "store.yaml", StoreConfig)
    if config is None:
        raise CliError("this machine is not a master", "run this on a master that is left")
    if run("looking for a majority", _has_majority(config)):
        raise CliError(
            "the store has a majority, so there is nothing to recover; nothing was changed",
            "`kybern master remove NAME` takes a lost master out",
        )
    lost = [name for name in members if name != config.name]
    services = services_of(Layout(folder, data.absolute()))
    services.stop(["kybern-master", "kybern-store"])
    try:
        options = [option for option, given in (("--yes", yes), ("--dry-run", dry_run)) if given]
        if invoke(store, "kybern store", ["--config", str(folder / "store.yaml"), "recover", *options]) != 0:
            raise typer.Exit(1)
        if dry_run:
            return
        for name in lost:
            on_disk.write(folder, leaving(folder, name).files, force=True)
    finally:
        services.start(["kybern-store", "kybern-master"])
    typer.echo(f"{config.name} has been started as the only master. `kybern token create --master` adds new ones.")
    if lost:
        typer.echo(f"Run `kybern reset` on {' and '.join(lost)} before you use them again.")


async def _has_majority(config: StoreConfig) -> bool:
    try:
        await store_calls.members(Access(sorted(config.clients.values()), config.tls, partial=True), by_quorum=True)
    except CliError:
        return False
    return True


def own_member(known: Sequence[MemberRow], found: Leaving) -> MemberRow | None:
    """The store's member of a master; one that was added and never started has only an address."""
    peer = f"{found.address}:{found.file.ports.peers}"
    return next((m for m in known if m.name == found.name or (not m.name and m.peer_address == peer)), None)


def described(removal: Removal, found: Leaving, folder: Path) -> str:
    """Describe the result and the next steps."""
    name = removal.name
    if removal.member is None and not removal.files:
        left = ", ".join(removal.masters)
        return f"There is no master {name}, neither in the store nor in {folder}; nothing to do. There are {left}."
    will, lines = ("would be" if removal.dry_run else "was"), []
    if removal.member is not None:
        lines.append(f"{name}: its member {removal.member.id} {will} removed from the store.")
    lines += [f"{folder / file}: {name} {will} taken out." for file in removal.files]
    if removal.dry_run:
        return "\n".join(lines)
    if len(removal.masters) % 2 == 0:
        count = len(removal.masters)
        lines.append(f"Note: {count} masters survive no more losses than {count - 1}; use an odd number.")
    if removal.address and f"//{removal.address}:" in f"{found.file.endpoint}/":
        lines.append(f"Note: kubeconfigs name {found.file.endpoint}, which was this master: they need another address.")
    lines += [
        "Next:",
        f"  on every other host of the cluster: kybern master remove {name}",
        f"  on {name}, if it is still there: systemctl disable --now kybern-master kybern-store",
        "  Its certificates stay valid until they expire: delete its /etc/kybern/pki.",
    ]
    return "\n".join(lines)


def _access(found: Leaving) -> Access | None:
    """How to reach the store's other members; None on a host that has none."""
    if found.store is None:
        return None
    channel_credentials(found.store.tls)
    addresses = [address for n, address in sorted(found.store.clients.items()) if n != found.name]
    return Access(addresses, found.store.tls, partial=True)


async def _members(access: Access) -> list[MemberRow]:
    """The member list from a quorum read: a lagging member's own list may be stale."""
    try:
        return await store_calls.members(access, by_quorum=True)
    except CliError as error:
        raise CliError(f"{error}; nothing was changed", _STORE_IS_AWAY) from error


def _remove_member(access: Access, found: Leaving, member: MemberRow, *, yes: bool) -> None:
    typer.echo(
        f"{found.name} is the member {member.id} of the store. It will be removed for good, and its data there counts "
        "no more.",
        err=True,
    )
    if not yes and asked(f"Type the master's name ({found.name}) to go on: ") != found.name:
        raise CliError("not confirmed; nothing was changed", "--yes skips the question")
    try:
        run("removing the member", store_calls.remove_member(access, int(member.id, 16)))
    except CliError as error:
        raise CliError(f"{error}; this host's files were not changed", error.hint or _STORE_IS_AWAY) from error
