"""Shared by commands that call the API as the user: choosing the kubeconfig, the namespace and the object."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import functools
import hashlib
import os
import shlex
import sys
from collections.abc import Coroutine, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, TypeVar
from urllib.parse import urlsplit

import msgspec
import typer

from cli.cluster.host.paths import CONFIG_DIR, cache_folder
from cli.util.console import run_with_spinner
from cli.util.quick_import import import_aiohttp
from kybern import atomic_file
from kybern.api.errors import StatusError
from kybern.client._failover import KnownCluster, known_cluster
from kybern.client.kubeconfig import Access, KubeconfigError, default_files, read_access
from kybern.errors import UserError
from kybern.formatting import printable

if TYPE_CHECKING:
    from kybern.client.objects import ObjectsClient

T = TypeVar("T")

STORE_VARIABLE = "KYBERN_STORE_CONFIG"
# A CI machine may make a new cluster for every job.
MAX_REMEMBERED_CLUSTERS = 100

NamespaceOption = Annotated[
    str, typer.Option("--namespace", "-n", help="Namespace of the object. Default: the kubeconfig's.")
]
KubeconfigOption = Annotated[
    Path | None,
    typer.Option(
        "--kubeconfig", help="The kubeconfig file. Default: $KUBECONFIG, ~/.kube/config, then this host's own."
    ),
]
ContextOption = Annotated[str, typer.Option("--context", help="Context of the kubeconfig. Default: the current one.")]
ObjectArgument = Annotated[
    list[str], typer.Argument(metavar="KIND/NAME", help="An object, such as deploy/web, pod web-1 or nodes/n1.")
]


def load_access(kubeconfig: Path | None, context: str, folder: Path) -> Access:
    """Load the chosen kubeconfig.

    Raises:
        UserError: it cannot be used.
    """
    files = [kubeconfig] if kubeconfig is not None else default_files(folder / "admin.kubeconfig")
    try:
        access = read_access(files, context)
    except KubeconfigError as error:
        raise UserError(str(error)) from error
    known, is_host = known_cluster(access), os.path.isdir(folder)  # noqa: PTH112 - never raises
    known.on_turn = functools.partial(_tell_of_turn, known, kubeconfig)
    # A host's kubeconfig is kept up to date. A port on loopback is a tunnel, which may lead elsewhere tomorrow.
    if not is_host and urlsplit(access.server).hostname not in ("127.0.0.1", "::1", "localhost"):
        _remember_masters(access, known)
    # A host of the cluster reaches its masters directly, as its daemons do. Finding that out takes long.
    has_proxy = any(name.lower().endswith("_proxy") for name in os.environ)
    if has_proxy and is_host and _is_own_master(access.server, folder):
        access = dataclasses.replace(access, direct=True)
    # A CI job's kubeconfig is a copy of a secret, so a renewal there would only end the warning about that secret.
    is_attended = access.token and sys.stdin.isatty() and sys.stderr.isatty() and not os.environ.get("CI")
    if is_attended and access.plugin is None and _renew_if_due(access, files):
        return access
    return dataclasses.replace(access, on_warning=_tell_of_expiry)


def _tell_of_turn(known: KnownCluster, kubeconfig: Path | None, left: str, chosen: str) -> None:
    """Say how kubectl reaches the master that this command has turned to, since kubectl tries only one."""
    context = known.contexts.get(chosen)
    words = ["config", "use-context", context] if context else ["--server", chosen]
    line = shlex.join(["kubectl", *(["--kubeconfig", str(kubeconfig)] if kubeconfig else []), *words])
    typer.echo(printable(f"warning: {left} does not serve, so another master is used. For kubectl: {line}"), err=True)


def _remember_masters(access: Access, known: KnownCluster) -> None:
    """Let a command know what the cluster has told earlier ones: the kubeconfig may be older than some masters."""
    try:
        key = hashlib.sha256(repr((access.server, access.authority, access.cluster, known.noted_restore_id)).encode())
        file = cache_folder() / "masters" / key.hexdigest()[:32]
    except RuntimeError:
        return
    with contextlib.suppress(OSError, ValueError, msgspec.MsgspecError):
        saved = msgspec.json.decode(file.read_bytes(), type=tuple[str, tuple[str, ...], bool])
        known.restore_id, known.learned, known.is_in_doubt = saved
        os.utime(file)
    remembered = known.restore_id, known.learned, known.is_in_doubt

    def save() -> None:
        if (told := (known.restore_id, known.learned, known.current != access.server)) != remembered:
            with contextlib.suppress(OSError):
                atomic_file.write(file, msgspec.json.encode(told))
                _forget_unused_clusters(file)

    known.on_learn = save


def _forget_unused_clusters(newest: Path) -> None:
    """Delete the files of the clusters that were used longest ago. `newest` stays, even if the clock was set back."""
    others = set(newest.parent.glob("[0-9a-f]" * len(newest.name))) - {newest}
    by_last_use = sorted(others, key=lambda path: path.lstat().st_mtime_ns, reverse=True)
    for unused in by_last_use[MAX_REMEMBERED_CLUSTERS - 1 :]:
        with contextlib.suppress(OSError):
            unused.unlink()


@functools.cache
def _tell_of_expiry(warning: str) -> None:
    """Print once that the kubeconfig expires. A command has its own words for what the other warnings say."""
    from kybern.api.records.users.accounts import EXPIRY_WARNING  # noqa: PLC0415 - see rest_client

    if warning.startswith(EXPIRY_WARNING):
        typer.echo(printable(f"warning: {warning}"), err=True)


def _renew_if_due(access: Access, files: Sequence[Path]) -> bool:
    """Return whether it was renewed. The old token stays valid, so the command goes on with it in any case."""
    with contextlib.suppress(RuntimeError):
        asyncio.get_running_loop()
        # A command that reads the file again in the middle of its work has tried at its start.
        return False
    import_aiohttp()
    from cli.cluster.users import renewal  # noqa: PLC0415 - see rest_client

    if not renewal.is_due(access.token, datetime.now(UTC)):
        return False
    try:
        end = run_with_spinner("renewing the kubeconfig", renewal.renew(rest_client(access), access.token, files))
    except (StatusError, OSError, UserError) as error:
        # Only administrators may renew, and a finding tells them of the others.
        if not (isinstance(error, StatusError) and error.code == 403):
            typer.echo(printable(f"warning: the kubeconfig was not renewed: {error}"), err=True)
        return False
    if end is not None:
        typer.echo(f"Renewed this computer's kubeconfig until {end:%Y-%m-%d}.", err=True)
    return end is not None


def _is_own_master(server: str, folder: Path) -> bool:
    from cli.cluster.host.masters import current_cluster  # noqa: PLC0415 - a laptop does without the hosts' formats

    try:
        file = current_cluster(folder)
    except (UserError, OSError):
        return False
    return urlsplit(server).hostname in (*file.members.values(), file.virtual_address)


def chooses_kubeconfig(kubeconfig: Path | None, context: str, folder: Path) -> bool:
    """Whether the user has chosen a kubeconfig, which a command that could use a host's own keys must then use.

    `KUBECONFIG` counts, unless `--dir` names a folder, or it has this master's own identity anyway.
    """
    if kubeconfig is not None or context:
        return True
    variables = os.environ
    not_typed = (
        CONFIG_DIR,
        Path(variables.get("KYBERN_DIR", CONFIG_DIR)),
        Path(variables.get(STORE_VARIABLE, "/")).parent,
    )
    if not variables.get("KUBECONFIG") or folder not in not_typed:
        return False
    if (files := default_files()) == [folder / "admin.kubeconfig"]:
        return False
    try:
        own, access = (folder / "pki/admin.crt").read_bytes(), read_access(files)
        if not access.certificate or access.authority != (folder / "pki/ca.crt").read_bytes():
            return True
        from kybern import pki  # noqa: PLC0415 - slow

        # A copy of the master's kubeconfig keeps its certificate when the master renews its own.
        return own != access.certificate and pki.identity_of_pem(own) != pki.identity_of_pem(access.certificate)
    except (OSError, ValueError, KubeconfigError):
        return True


def access_unless_on_master(kubeconfig: Path | None, context: str, folder: Path) -> Access | None:
    """For commands that work with a master's own keys too: None to use those, or else the chosen kubeconfig.

    Raises:
        UserError: there is neither.
    """
    has_keys = folder != CONFIG_DIR or os.access(folder / "pki/master-client.key", os.R_OK)
    if has_keys and not chooses_kubeconfig(kubeconfig, context, folder):
        return None
    try:
        return load_access(kubeconfig, context, folder)
    except UserError as error:
        raise UserError(str(error), "use an administrator's kubeconfig, or run this with sudo on a master") from error


def rest_client(access: Access) -> ObjectsClient:
    """A client for a kubeconfig.

    Raises:
        UserError: its certificates cannot be used.
    """
    import_aiohttp()
    from kybern.client.objects import ObjectsClient  # noqa: PLC0415 - half a second, which most commands can do without

    try:
        return ObjectsClient(access)
    except KubeconfigError as error:
        raise UserError(str(error)) from error


def call_api(work: Coroutine[Any, Any, T], title: str = "asking a master") -> T:
    """Run a coroutine that calls the API.

    Raises:
        UserError: the API refuses, or cannot be reached.
    """
    try:
        return run_with_spinner(title, work)
    except StatusError as error:
        raise UserError(error.message or f"the API answers with {error.code}") from error


def kind_and_name(arguments: Sequence[str]) -> tuple[str, str]:
    """The two parts of `KIND/NAME` or `KIND NAME`.

    Raises:
        UserError: it is something else.
    """
    match [w for word in arguments for w in word.split("/")]:
        case [kind, name] if kind and name:
            return kind, name
        case _:
            raise UserError(f"{' '.join(arguments)!r} names no object", "name one as KIND/NAME, such as deploy/web")


def api_get(access: Access, title: str, path: str, query: Mapping[str, str], response_type: type[T]) -> T:
    """GET a path of the API and decode the response.

    Raises:
        UserError: it refuses, or cannot be reached.
    """
    try:
        return msgspec.convert(call_api(rest_client(access).get(path, query), title), response_type)
    except msgspec.ValidationError as error:
        raise UserError(
            f"unexpected response from the API at {access.server}: {error}", "is it a Kybern cluster?"
        ) from error
