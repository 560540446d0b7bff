"""`kybern user`: a credential for each person or CI job, and taking credentials back."""

from __future__ import annotations

import contextlib
import dataclasses
import os
from collections.abc import Sequence
from datetime import timedelta
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from cli.cluster.host.paths import CONFIG_DIR
from cli.cluster.users import accounts, dashboard, removal, revocation_client, tokens
from cli.util.confirmation import YesOption, confirm
from cli.util.kubeconfig import ContextOption, KubeconfigOption, call_api, load_access, rest_client
from cli.util.lifetimes import parse_ttl
from cli.util.options import ForceOption, ReadOnlyFolderOption
from cli.util.tables import OutputOption, render
from kybern import atomic_file, pki
from kybern.api.records.users.accounts import Right, shared_key_user
from kybern.api.records.users.credentials import USERS_NAMESPACE
from kybern.api.syntax import names
from kybern.bootstrap.certificates import ADMIN_USER, KUBECONFIG_FILE
from kybern.bootstrap.cluster_file import check_name
from kybern.client.kubeconfig import Access, default_files
from kybern.client.objects import ObjectsClient
from kybern.config.validation import MAX_NODE_NAME_LENGTH
from kybern.duration import format_age
from kybern.errors import UserError
from kybern.formatting import printable

user = typer.Typer(help="Give people and CI jobs access, and revoke it.", no_args_is_help=True)

NameArgument = Annotated[str, typer.Argument(help="Name of the person or job, such as ada or ci.")]
OutOption = Annotated[
    str,
    typer.Option("--out", metavar="FILE", help="Where to write the kubeconfig; - prints it. Default: NAME.kubeconfig."),
]
TtlOption = Annotated[str, typer.Option(metavar="TIME", help="How long the kubeconfig is valid: 10m to 365d.")]
RoleOption = Annotated[str, typer.Option(help="view, edit, admin, cluster-admin, or another ClusterRole.")]
NamespacesOption = Annotated[
    list[str] | None, typer.Option("--namespace", "-n", help="A namespace in which the role applies. Repeatable.")
]
EverywhereOption = Annotated[
    bool, typer.Option("--all-namespaces", "-A", help="The role applies in the whole cluster.")
]

_MIN_LIFETIME = timedelta(minutes=10)
_MAX_CLOCK_SKEW = timedelta(minutes=5)


@dataclasses.dataclass(frozen=True, slots=True)
class _Order:
    """The kubeconfig that is asked for. Without a file, it is printed."""

    name: str
    lifetime: timedelta
    file: Path | None


@user.command("add")
def add(
    name: NameArgument,
    role: RoleOption,
    namespaces: NamespacesOption = None,
    everywhere: EverywhereOption = False,
    ttl: TtlOption = "365d",
    out: OutOption = "",
    force: ForceOption = False,
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Add a user with a role, and write the user's kubeconfig."""
    _check_places(namespaces, everywhere=everywhere)
    order = _check_order(name, ttl, out, force=force)
    access = load_access(kubeconfig, context, folder)
    api = rest_client(access)
    credential, warnings = call_api(accounts.add(api, name, role, namespaces or (), order.lifetime))
    _write_kubeconfig(order, credential, api, access)
    for warning in warnings:
        typer.echo(f"warning: {warning}", err=True)


@user.command("set-role")
def set_role(
    name: NameArgument,
    role: RoleOption,
    namespaces: NamespacesOption = None,
    everywhere: EverywhereOption = False,
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Give a user another role, or other namespaces.

    The user's kubeconfigs stay valid. Open watches and shells that the new role does not allow are closed.
    """
    _check_places(namespaces, everywhere=everywhere)
    accounts.check_name(name)
    access = load_access(kubeconfig, context, folder)
    if (own := tokens.claims_of(access.token)) is not None and (own.namespace, own.name) == (USERS_NAMESPACE, name):
        raise UserError(f"you are {name}; nothing was changed", "another administrator, or root on a master, can do it")
    api = rest_client(access)
    before = call_api(accounts.rights_of(api, name))
    warnings = call_api(accounts.set_role(api, name, role, namespaces or ()))
    after = call_api(removal.plan(api, name))
    typer.echo(f"{name} has {_roles(after.rights)}.")
    for warning in warnings:
        typer.echo(printable(f"warning: {warning}"), err=True)
    if after.ends and any(right not in after.rights for right in before):
        heading = f"warning: What {name} has made keeps its own rights, until you run `kybern user remove {name}`:"
        typer.echo(_listing(heading, after.ends).lstrip(), err=True)


@user.command("renew")
def renew(
    name: Annotated[str, typer.Argument(help="A user, or any other service account as NAMESPACE/NAME.")],
    ttl: TtlOption = "365d",
    out: OutOption = "",
    force: ForceOption = False,
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Write another kubeconfig for a user.

    The earlier kubeconfigs stay valid. To revoke one that is lost, remove the user and add the user again.
    """
    order = _check_order(name, ttl, out, force=force, any_account=True)
    access = load_access(kubeconfig, context, folder)
    api = rest_client(access)
    if "/" in name:
        _renew_service_account(order, api, access)
    else:
        _write_kubeconfig(order, call_api(accounts.issue(api, name, order.lifetime)), api, access)


def _renew_service_account(order: _Order, api: ObjectsClient, access: Access) -> None:
    """A name with a slash is that of a service account in a namespace."""
    namespace, _, name = order.name.partition("/")
    token = call_api(dashboard.token_of_account(api, namespace, name, order.lifetime))
    text = tokens.kubeconfig_for(name, token, namespace, access)
    if order.file is None:
        typer.echo(text, nl=False)
    else:
        atomic_file.write(order.file, text.encode(), mode=0o600)
        typer.echo(f"Wrote {order.file} for the service account {order.name}.")


@user.command("list")
def show(
    output: OutputOption = "table",
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """List the users, their roles, and when their kubeconfigs expire."""
    api = rest_client(load_access(kubeconfig, context, folder))
    revocations = call_api(revocation_client.stored(api))
    users = [*call_api(accounts.listed(api, pki.utc_now(), revocations)), shared_key_user(ADMIN_USER, revocations)]
    if output == "json":
        typer.echo(msgspec.json.encode(users).decode())
        return
    rows = [(row.name, _roles(row.rights), printable(row.expires[:10]) or "-", row.state) for row in users]
    typer.echo(render([("NAME", "ROLES", "EXPIRES", "STATE"), *rows]))


@user.command("remove")
def remove(
    name: Annotated[str, typer.Argument(help=f"A user, or {ADMIN_USER} for the shared key.")],
    machine: Annotated[
        bool, typer.Option("--machine", help="NAME is a machine that has left. Revoke its certificates.")
    ] = False,
    gone: Annotated[
        bool, typer.Option("--gone", help="With --machine: accept a name that the cluster no longer knows.")
    ] = False,
    keep: Annotated[
        list[str] | None,
        typer.Option(metavar="USER", help="Spare the kubeconfigs that NAME has written for this user. Repeatable."),
    ] = None,
    yes: YesOption = False,
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Revoke a user's access within seconds, and every token and certificate that the user has made.

    Removing kubernetes-admin revokes all copies of admin.kubeconfig, and all join tokens. Each master then writes
    itself a new admin.kubeconfig.
    """

    def connect() -> ObjectsClient:
        return rest_client(load_access(kubeconfig, context, folder))

    if gone and not machine:
        raise UserError("--gone needs --machine")
    if keep and (machine or name == ADMIN_USER):
        raise UserError("--keep applies only to the removal of a user")
    access = load_access(kubeconfig, context, folder)
    if machine:
        check_name("NAME", name, MAX_NODE_NAME_LENGTH)
        if not gone:
            call_api(revocation_client.require_known_machine(connect(), name))
        _ask(f"The machine {name} will be refused until it joins again.", name, yes=yes)
        warnings = call_api(revocation_client.revoke_machine(connect, name))
        typer.echo(f"Revoked the certificates of {name}.")
    elif name == ADMIN_USER:
        _check_survives_shared_key(access, kubeconfig, folder)
        _ask(
            "All copies of admin.kubeconfig will stop working, on laptops and in CI, and so will all join tokens.",
            name,
            yes=yes,
        )
        warnings = call_api(revocation_client.revoke_shared_key(connect))
        typer.echo("Revoked the shared key. Root on a master has a new admin.kubeconfig.")
    else:
        warnings = _remove_user(access, name, keep or (), yes=yes)
    for warning in warnings:
        typer.echo(printable(f"warning: {warning}"))


def _remove_user(access: Access, name: str, keep: Sequence[str], *, yes: bool) -> list[str]:
    accounts.check_name(name)
    plan = call_api(removal.plan(rest_client(access), name, keep, removal.makers_of(access)))
    at_stake = f"All kubeconfigs of {name} ({_roles(plan.rights)}) will stop working."
    _ask(at_stake + _listing(f"So will what {name} has made:", plan.ends), name, yes=yes)
    done = call_api(removal.carry_out(lambda: rest_client(access), plan))
    typer.echo(f"Removed {name}.{_listing(f'This has also revoked what {name} has made:', done.ends)}")
    return done.leaves


def _listing(heading: str, lines: Sequence[str]) -> str:
    return "\n  ".join([f"\n{heading}", *map(printable, lines)]) if lines else ""


def _check_places(namespaces: Sequence[str] | None, *, everywhere: bool) -> None:
    if everywhere == bool(namespaces):
        raise UserError("give either --namespace or --all-namespaces")


def _check_survives_shared_key(access: Access, kubeconfig: Path | None, folder: Path) -> None:
    """Refuse to lock the caller out. Only a master's own kubeconfig gets a new key."""
    own = folder / KUBECONFIG_FILE
    with contextlib.suppress(ValueError):
        is_shared_key = pki.identity_of_pem(access.certificate).name == ADMIN_USER
        if is_shared_key and (kubeconfig or default_files(own)[0]).resolve() != own.resolve():
            raise UserError(
                "your kubeconfig has the shared key, so you would be locked out; nothing was changed",
                "first get a credential of your own, with `kybern cluster up` or `kybern user add`",
            )


def _ask(at_stake: str, name: str, *, yes: bool) -> None:
    if not yes:
        typer.echo(at_stake, err=True)
    confirm(name, yes=yes)


def _check_order(name: str, ttl: str, out: str, *, force: bool, any_account: bool = False) -> _Order:
    namespace, slash, account = name.partition("/")
    if not (any_account and slash):
        accounts.check_name(name)
    elif problems := [*names.label(namespace), *names.subdomain(account)]:
        raise UserError(f"NAME {name!r}: {problems[0]}")
    elif namespace == USERS_NAMESPACE:
        raise UserError(f"NAME {name!r}: name a user without the namespace")
    if (lifetime := parse_ttl(ttl)) < _MIN_LIFETIME:
        raise UserError(f"--ttl {ttl}: must be from 10m to 365d")
    if out == "-":
        return _Order(name, lifetime, None)
    file = Path(out or f"{name.replace('/', '.')}.kubeconfig")
    if file.exists() and not (force and file.is_file()):
        raise UserError(f"{file} exists already", "choose another --out; --force replaces a regular file")
    if not (file.parent.is_dir() and os.access(file.parent, os.W_OK)):
        raise UserError(f"{file} cannot be written; nothing was changed", "choose another --out")
    return _Order(name, lifetime, file)


def _write_kubeconfig(order: _Order, credential: accounts.Credential, api: ObjectsClient, access: Access) -> None:
    text = tokens.kubeconfig_for(order.name, credential.token, credential.namespace, access)
    granted = credential.expires - pki.utc_now()
    if is_shortened := granted < order.lifetime - _MAX_CLOCK_SKEW:
        typer.echo("warning: The cluster's setting max_token_ttl has shortened the lifetime.", err=True)
    if order.file is None:
        typer.echo(text, nl=False)
        return
    atomic_file.write(order.file, text.encode(), mode=0o600)
    rights = call_api(accounts.rights_of(api, order.name))
    lifetime = format_age((granted if is_shortened else order.lifetime).total_seconds())
    typer.echo(f"Wrote {order.file} for {order.name}: {_roles(rights)}, valid for {lifetime}.")


def _roles(rights: list[Right]) -> str:
    return printable(", ".join(map(str, rights))) or "no role"
