"""`kybern master`: take a master out, continue with the only one that is left, or change its address."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import msgspec
import typer

from cli.cluster.host import discovery
from cli.cluster.host.paths import CONFIG_DIR, DATA_DIR
from cli.cluster.host.remove_member import RemovalPlan, plan_removal
from cli.cluster.host.store_membership import (
    find_store_member,
    remaining_endpoints,
    require_no_majority,
    update_peer_address,
)
from cli.cluster.host.systemd import service_manager
from cli.cluster.store import etcd_admin, local_member
from cli.cluster.store.etcd_admin import MemberRow, StoreEndpoints
from cli.util.confirmation import YesOption, confirm
from cli.util.console import run_with_spinner
from cli.util.host_setup import host_layout
from cli.util.options import DataOption, FolderOption
from cli.util.tables import OutputOption
from kybern.bootstrap import bundles, membership
from kybern.bootstrap.bundles import load_config
from kybern.bootstrap.cluster_file import Layout, check_host
from kybern.config.loading import load
from kybern.config.models import StoreConfig
from kybern.errors import UserError

master = typer.Typer(
    help="Remove a master, change its address, or recover from the loss of most of them.", no_args_is_help=True
)

_FILES_ONLY = "--files-only"
_FILES_ONLY_HINT = (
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
    yes: YesOption = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show what would be done; change nothing.")] = False,
    output: OutputOption = "table",
    folder: FolderOption = CONFIG_DIR,
) -> None:
    """Remove a master from the store and from this host's files.

    The store refuses if that would leave it without a majority. Run it on the other hosts too, since each
    has its own files. Running it again does no harm.
    """
    folder = folder.absolute()
    plan = plan_removal(folder, name)
    member = None
    if not files_only and (endpoints := remaining_endpoints(plan)) is not None:
        members = run_with_spinner("asking the store", _members(endpoints))
        member = find_store_member(members, plan)
        if member is not None and not dry_run:
            _remove_member(endpoints, plan, member, yes=yes)
    if plan.files and not dry_run:
        bundles.write(folder, plan.files, force=True)
    removal = Removal(name, plan.address, member, list(plan.files), list(plan.others), dry_run)
    typer.echo(msgspec.json.encode(removal).decode() if output == "json" else format_removal(removal, plan, folder))


@master.command("recover")
def recover(
    yes: YesOption = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show how far this master's data goes; only restart its daemons.")
    ] = False,
    folder: FolderOption = CONFIG_DIR,
    data: DataOption = DATA_DIR,
) -> None:
    """Continue with this master as the only one, after most masters were lost for good.

    It checks that there is no majority, shows what this master has, asks, and restarts it as a cluster of one. Writes
    that reached only the lost masters are gone.
    """
    folder = folder.absolute()
    members, config = bundles.read_cluster(folder).members, load_config(folder / "store.yaml", StoreConfig)
    if config is None:
        raise UserError("this machine is not a master", "run this on a master that is left")
    run_with_spinner("looking for a majority", require_no_majority(config))
    lost = [name for name in members if name != config.name]
    services = service_manager(Layout(folder, data.absolute()))
    services.stop(["kybern-master", "kybern-store"])
    try:
        options = [option for option, enabled in (("--yes", yes), ("--dry-run", dry_run)) if enabled]
        if not local_member.run_offline("recover", folder / "store.yaml", options):
            raise typer.Exit(1)
        if dry_run:
            return
        for name in lost:
            bundles.write(folder, plan_removal(folder, name).files, force=True)
    finally:
        services.start(["kybern-store", "kybern-master"])
    typer.echo(f"{config.name} has been started as the only master. `kybern token create --master` adds new ones.")
    if lost:
        typer.echo(f"Run `kybern reset --keep-volumes` on {' and '.join(lost)} before you use them again.")


@master.command("set-address")
def set_address(
    context: typer.Context,
    address: Annotated[str, typer.Argument(help="The address that this machine has now.")],
    folder: FolderOption = CONFIG_DIR,
    data: DataOption = DATA_DIR,
) -> None:
    """Move the only master, and its node, to this machine's new address. It keeps its data and its settings.

    Other nodes cannot learn the address from a master that they cannot reach, so join them again afterwards.
    """
    layout, _ = host_layout(context, folder, data, force=True)
    file, name = bundles.read_cluster(layout.folder), membership.local_master_name(layout.folder)
    if not name:
        raise UserError("this machine is not a master", "a node changes its address with `kybern join node --force`")
    if list(file.members) != [name]:
        raise UserError(
            f"{name} is not the only master; nothing was changed",
            "run `kybern token create --master` on another master, then its command here with --force",
        )
    if not discovery.is_local(check_host(file, "ADDRESS", address)):
        raise UserError(f"this machine does not have the address {address}; nothing was changed")
    membership.set_master_address(layout, address, membership.Force(typer.echo))
    services = service_manager(layout)
    others = ["kybern-master", "kybern-node"] if (layout.folder / "node.yaml").exists() else ["kybern-master"]
    services.stop([*others[::-1], "kybern-store"])
    services.start(["kybern-store"])
    run_with_spinner("telling the store", update_peer_address(load(layout.folder / "store.yaml", StoreConfig)))
    services.start(others)
    typer.echo(f"The master {name} is running at {address}. Next:")
    typer.echo(f"  on a computer with the cluster file, run `kybern cluster up {name}=USER@HOST`")
    typer.echo(f"  put {address} into all other kubeconfigs, such as CI's and copies of admin.kubeconfig")
    typer.echo("  run `kybern token create` here, then its command on each other node with --force")


def format_removal(removal: Removal, plan: RemovalPlan, folder: Path) -> str:
    """Describe the result and the next steps."""
    name = removal.name
    if removal.member is None and not removal.files:
        remaining = ", ".join(removal.masters)
        return f"There is no master {name}, neither in the store nor in {folder}; nothing to do. There are {remaining}."
    verb, lines = ("would be" if removal.dry_run else "was"), []
    if removal.member is not None:
        lines.append(f"{name}: its member {removal.member.id} {verb} removed from the store.")
    lines += [f"{folder / file}: {name} {verb} taken out." for file in removal.files]
    if removal.dry_run:
        return "\n".join(lines)
    if len(removal.masters) % 2 == 0:
        count = len(removal.masters)
        lines.append(f"Note: {count} masters survive no more losses than {count - 1}; use an odd number.")
    if removal.address and f"//{removal.address}:" in f"{plan.file.endpoint}/":
        lines.append(
            f"Note: kubeconfigs name {plan.file.endpoint}, which was this master: copy admin.kubeconfig again."
        )
    lines += [
        "Next:",
        f"  on every other master: kybern master remove {name}",
        f"  on {name}, if it is still there: systemctl disable --now kybern-master kybern-store",
        f"  unless it stays as a node: kybern user remove --machine {name} --gone",
        "  It still has the keys of the CAs: delete its /etc/kybern/pki.",
    ]
    return "\n".join(lines)


async def _members(endpoints: StoreEndpoints) -> list[MemberRow]:
    """The member list from a quorum read: a lagging member's own list may be stale."""
    try:
        return await etcd_admin.members(endpoints, linearizable=True)
    except UserError as error:
        raise UserError(f"{error}; nothing was changed", _FILES_ONLY_HINT) from error


def _remove_member(endpoints: StoreEndpoints, plan: RemovalPlan, member: MemberRow, *, yes: bool) -> None:
    typer.echo(
        f"{plan.name} is the member {member.id} of the store. It will be removed for good, "
        "and its data there becomes invalid.",
        err=True,
    )
    confirm(plan.name, yes=yes)
    try:
        run_with_spinner("removing the member", etcd_admin.remove_member(endpoints, int(member.id, 16)))
    except UserError as error:
        raise UserError(f"{error}; this host's files were not changed", error.hint or _FILES_ONLY_HINT) from error
