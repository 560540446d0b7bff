"""`kybern certs`: issues bundles for new hosts and renews certificates."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from cli.cluster.host.paths import CONFIG_DIR
from cli.cluster.host.renewal import earliest_due_expiry, renew_through_master
from cli.util.options import FolderOption, ForceOption
from kybern import atomic_file
from kybern.bootstrap import membership
from kybern.bootstrap.cluster_file import Layout
from kybern.errors import UserError
from kybern.pki import utc_now

certs = typer.Typer(
    help="Renew certificates, and issue bundles for machines that join without a token.", no_args_is_help=True
)

OutOption = Annotated[Path, typer.Option("--out", help="File to write the bundle to. It contains private keys.")]


@certs.command("master")
def certs_master(
    name: Annotated[str, typer.Argument(help="Name of the master.")],
    out: OutOption,
    address: Annotated[
        str | None,
        typer.Option(help="The master's address, if `kybern init` was not told of it or the address has changed."),
    ] = None,
    authority: Annotated[
        bool,
        typer.Option(
            help="Include the CA keys, so that this master can issue certificates too. "
            "Leaving them out does not restrict the master: it can fetch them from another one."
        ),
    ] = True,
    folder: FolderOption = CONFIG_DIR,
    force: ForceOption = False,
) -> None:
    """Issue a bundle for a master. With `kybern join master --token` you do not need one."""
    _check_out(out, force=force)
    bundle = membership.master_bundle(folder.absolute(), name, utc_now(), with_ca_keys=authority, address=address)
    _write_bundle(out, bundle)
    typer.echo(f"{out}: copy it securely to {name}, then run there: kybern join master --bundle {out.name}")


@certs.command("node")
def certs_node(
    name: Annotated[str, typer.Argument(help="Unique name of the node.")],
    address: Annotated[str, typer.Option(help="Address at which other machines reach the node.")],
    out: OutOption,
    folder: FolderOption = CONFIG_DIR,
    force: ForceOption = False,
) -> None:
    """Issue a bundle for a node. With `kybern join node --token` you do not need one."""
    _check_out(out, force=force)
    _write_bundle(out, membership.node_bundle(folder.absolute(), name, address, utc_now()))
    typer.echo(f"{out}: copy it securely to {name}, then run there: kybern join node --bundle {out.name}")


@certs.command("renew")
def certs_renew(
    bundle: Annotated[
        Path | None,
        typer.Option("--bundle", help="A new bundle for this machine, for when it cannot reach a master."),
    ] = None,
    due: Annotated[
        bool,
        typer.Option("--due", help="Only if less than a third of their lifetime is left. The daily timer does this."),
    ] = False,
    authority: Annotated[
        bool,
        typer.Option("--authority", help="On a master without the CA keys: fetch them from another master."),
    ] = False,
    folder: FolderOption = CONFIG_DIR,
) -> None:
    """Renew this machine's certificates. Running daemons pick them up without a restart.

    A master issues its own. A node asks a master, as long as its certificate is good; after that, join it again with
    a new token: kybern join node --force --master ADDRESS --token TOKEN --ca FINGERPRINT.
    """
    folder = folder.absolute()
    if authority and not membership.local_master_name(folder):
        raise UserError("--authority is for masters, and this machine is not one")
    if due and (expiry := earliest_due_expiry(folder, utc_now())) is None:
        typer.echo("the certificates are valid for long enough; nothing was renewed")
        return
    if bundle is not None:
        written = membership.renew_from(folder, bundle)
    elif Layout(folder, folder).key("ca").exists():
        written = membership.renew(folder, utc_now())
    else:
        written = renew_through_master(folder, with_ca_keys=authority)
    if authority and membership.enable_joining(folder):
        typer.echo("Machines can join through this master after `systemctl restart kybern-master`.")
    for name in written:
        typer.echo(f"{folder / name}: renewed")
    if "admin.kubeconfig" in written:
        typer.echo(f"Replace your copies of {folder / 'admin.kubeconfig'} before the old certificate expires.")
    if due and expiry is not None:
        typer.echo(f"(the first would have expired at {expiry:%Y-%m-%d %H:%M} UTC)")


def _check_out(out: Path, *, force: bool) -> None:
    """Check that the bundle can be written before issuing it."""
    if out.exists() and not force:
        raise UserError(f"{out} exists already", "choose another --out, or replace it with --force")
    if not out.absolute().parent.is_dir():
        raise UserError(f"cannot write {out}: there is no folder {out.parent}")


def _write_bundle(out: Path, data: bytes) -> None:
    try:
        atomic_file.write(out, data)
    except OSError as error:
        raise UserError(f"cannot write {out}: {error.strerror}") from error
