"""`kybern image`: puts images into the cluster without a registry."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import IO, Annotated, TypeVar

import msgspec
import typer
from rich.console import Console
from rich.text import Text

from cli.cluster.host.paths import CONFIG_DIR
from cli.util.confirmation import YesOption, confirm
from cli.util.kubeconfig import ContextOption, KubeconfigOption, load_access
from cli.util.options import ReadOnlyFolderOption
from cli.util.tables import OutputOption, render
from kybern.api.errors import StatusError
from kybern.client.kubeconfig import Access, KubeconfigError
from kybern.client.rest import Api
from kybern.errors import UserError
from kybern.formatting import printable, several
from kybern.formatting import size as format_size
from kybern.images.push import Progress, Pushed, list_images, push_archive, push_from_docker, remove_image

T = TypeVar("T")

_ARCHIVE_SUFFIXES = (".tar", ".tar.gz", ".tgz", ".tar.bz2", ".tar.xz")

image = typer.Typer(help="Put images into the cluster, without a registry.", no_args_is_help=True)


@image.command("push")
def push(
    source: Annotated[
        str, typer.Argument(metavar="IMAGE", help="An image of the local Docker or of the archive, or a .tar file.")
    ] = "",
    archive: Annotated[
        str, typer.Option(metavar="FILE", help="An archive of `docker save`, or an OCI archive; - reads stdin.")
    ] = "",
    name: Annotated[
        str, typer.Option("--as", metavar="NAME", help="The image's name in the cluster. Default: its local name.")
    ] = "",
    context: ContextOption = "",
    kubeconfig: KubeconfigOption = None,
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Send an image to the cluster, where every pod can then use it by its name.

    Only the layers that the cluster lacks are sent. They are stored on two nodes before the command ends.
    """
    if not archive and source.endswith(_ARCHIVE_SUFFIXES) and (":" not in source or Path(source).is_file()):
        source, archive = "", source
    if not source and not archive:
        raise UserError("nothing to push", "name an image of the local Docker, or an archive with --archive FILE")

    async def from_docker(api: Api, progress: Progress) -> None:
        _report(await push_from_docker(api, source, name=name, progress=progress))

    async def from_archive(file: IO[bytes], title: str, api: Api, progress: Progress) -> None:
        async for pushed in push_archive(api, file, title, image=source, name=name, progress=progress):
            _report(pushed)

    access = load_access(kubeconfig, context, Path(folder))
    if not archive:
        _call(access, from_docker)
    elif archive == "-":
        _call(access, partial(from_archive, sys.stdin.buffer, "the standard input"))
    else:
        with Path(archive).open("rb") as file:
            _call(access, partial(from_archive, file, archive))


@image.command("list")
def show(
    output: OutputOption = "table",
    context: ContextOption = "",
    kubeconfig: KubeconfigOption = None,
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """List the pushed images, and how many reachable nodes store each."""
    images = _call(load_access(kubeconfig, context, Path(folder)), lambda api, _: list_images(api))
    if output == "json":
        typer.echo(msgspec.json.encode(images).decode())
        return
    rows = [("NAME", "DIGEST", "SIZE", "PLATFORMS", "COPIES", "PUSHED")]
    for found in images:
        size, pushed = format_size(found.size), f"{found.pushed:%Y-%m-%dT%H:%M:%SZ}"
        rows.append((found.name, found.digest[:19], size, ",".join(found.platforms), str(found.copies), pushed))
    typer.echo(render(rows))


@image.command("remove")
def remove(
    names: Annotated[
        list[str] | None, typer.Argument(metavar="IMAGE", help="Name of the image, from `kybern image list`.")
    ] = None,
    context: ContextOption = "",
    kubeconfig: KubeconfigOption = None,
    folder: ReadOnlyFolderOption = CONFIG_DIR,
    *,
    unused: Annotated[
        bool,
        typer.Option(
            "--unused", help="Remove all that no workload or revision names, except each repository's newest image."
        ),
    ] = False,
    yes: YesOption = False,
) -> None:
    """Remove pushed images. Pods that use them keep running; new pods look for the name in a registry."""
    if bool(names) == unused:
        raise typer.BadParameter("name the images, or give --unused", param_hint="IMAGE")
    access = load_access(kubeconfig, context, Path(folder))
    chosen = names or _confirmed_unused(access, yes=yes)

    async def remove_all(api: Api, _: Progress) -> None:
        for name in chosen:
            warnings = await remove_image(api, name)
            typer.echo(f"removed {name}")
            for warning in warnings:
                typer.echo(f"warning: {printable(warning)}", err=True)

    _call(access, remove_all)


def _confirmed_unused(access: Access, *, yes: bool) -> list[str]:
    def unused() -> list[str]:
        return [found.name for found in _call(access, lambda api, _: list_images(api)) if found.unused]

    if not (names := unused()):
        typer.echo("no image is unused")
        return []
    typer.echo(f"This removes {several(names)}. The restore of an older backup of a namespace may need them.")
    confirm("yes", yes=yes)
    # Somebody may have deployed one of them while the question was open.
    return names if yes else sorted(set(names) & set(unused()))


def _report(pushed: Pushed) -> None:
    sent = f"sent {pushed.sent_layers} of {pushed.layers} layers ({format_size(pushed.sent_bytes)})"
    nodes = "1 node" if pushed.copies == 1 else f"{pushed.copies} nodes"
    typer.echo(f"pushed {pushed.name}: {sent}, stored on {nodes}\ndigest: {pushed.digest}")
    for warning in pushed.warnings:
        typer.echo(f"warning: {printable(warning)}", err=True)


def _call(access: Access, work: Callable[[Api, Progress], Awaitable[T]]) -> T:
    async def run(progress: Progress) -> T:
        async with Api(access) as api:
            return await work(api, progress)

    try:
        with Console(stderr=True).status("asking a master") as status:
            return asyncio.run(run(lambda text: status.update(Text(printable(text)))))
    except KubeconfigError as error:
        raise UserError(str(error)) from error
    except StatusError as error:
        raise UserError(printable(error.message)) from error
    except msgspec.MsgspecError as error:
        raise UserError(f"unexpected response from the API at {access.server}: {error}") from error
