"""`kybern certs`: issues bundles for new hosts and renews certificates."""

from __future__ import annotations

import asyncio
import tempfile
from datetime import datetime
from pathlib import Path
from typing import Annotated

import grpc
import grpc.aio
import typer

from kybern import atomic_file
from kybern.admin.host.masters import grpc_addresses
from kybern.admin.host.paths import CONFIG_DIR
from kybern.bootstrap import membership
from kybern.bootstrap.bundles import load_config, read_cluster
from kybern.bootstrap.cluster_file import Layout
from kybern.bootstrap.health_checks import REQUEST_TIMEOUT, describe_rpc_error
from kybern.cli.util.options import FolderOption, ForceOption
from kybern.config.models import NodeConfig, Tls
from kybern.errors import UserError
from kybern.pb.v1 import joining_pb2, joining_pb2_grpc
from kybern.pki import load_certificates, utc_now
from kybern.rpc.credentials import open_channel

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
        typer.Option(help="Its address, if `kybern init` was not told of it or the address has changed."),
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
        written = _renew_through_master(folder, with_ca_keys=authority)
    if authority and membership.enable_joining(folder):
        typer.echo("Machines can join through this master after `systemctl restart kybern-master`.")
    for name in written:
        typer.echo(f"{folder / name}: renewed")
    if "admin.kubeconfig" in written:
        typer.echo(f"Replace your copies of {folder / 'admin.kubeconfig'} before the old certificate expires.")
    if due and expiry is not None:
        typer.echo(f"(the first would have expired at {expiry:%Y-%m-%d %H:%M} UTC)")


def earliest_due_expiry(folder: Path, now: datetime) -> datetime | None:
    """The earliest expiry among host certificates that are due, or None.

    One is due when at most a third of its lifetime is left, or when it is not valid yet: a clock that was ahead has
    issued it then.

    Raises:
        StartupError: when one cannot be read.
        UserError: when the clock is so wrong that new certificates would be worse than the old ones.
    """
    if not any(
        ca.not_valid_before_utc <= now < ca.not_valid_after_utc for ca in load_certificates(folder / "pki/ca.crt")
    ):
        raise UserError(
            f"the cluster's CA is not valid at {now:%Y-%m-%d %H:%M} UTC; nothing was renewed",
            "is this host's clock right?",
        )
    expiries = []
    for path in sorted((folder / "pki").glob("*.crt")):
        cert = load_certificates(path)[0]
        remaining, lifetime = cert.not_valid_after_utc - now, cert.not_valid_after_utc - cert.not_valid_before_utc
        if path.stem not in ("ca", "store-ca") and not lifetime / 3 < remaining <= lifetime:
            expiries.append(cert.not_valid_after_utc)
    return min(expiries, default=None)


def _renew_through_master(folder: Path, *, with_ca_keys: bool) -> list[str]:
    file, bundles = read_cluster(folder), []
    if local_master := membership.local_master_name(folder):
        others = [f"{address}:{file.ports.grpc}" for name, address in file.members.items() if name != local_master]
        bundles.append(
            asyncio.run(
                _request_renewal(others, Layout(folder, folder).tls("master-client", "ca"), file.members[local_master])
            )
        )
    if (node := load_config(folder / "node.yaml", NodeConfig)) is not None:
        bundles.append(asyncio.run(_request_renewal(grpc_addresses(folder), node.tls, node.address)))
    written = []
    with tempfile.TemporaryDirectory() as scratch:
        for data in bundles:
            atomic_file.write(bundle := Path(scratch) / "renewed.tar", data)
            written += membership.renew_from(folder, bundle, with_ca_keys=with_ca_keys)
    return written


async def _request_renewal(masters: list[str], tls: Tls, address: str) -> bytes:
    """The first bundle that a master issues."""
    reasons = []
    for master in masters:
        async with open_channel(master, tls) as channel:
            stub = joining_pb2_grpc.CertificatesStub(channel)
            try:
                response = await stub.Renew(joining_pb2.RenewRequest(address=address), timeout=REQUEST_TIMEOUT * 3)
            except grpc.aio.AioRpcError as error:
                reasons.append(f"{master}: {describe_rpc_error(error)}")
            else:
                return response.bundle
    raise UserError(
        f"no master renewed this host's certificates: {'; '.join(reasons)}",
        "check this host's clock with `timedatectl`; if it is right and they have expired, run `kybern token create` "
        "on a master, then its command here with --force",
    )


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
