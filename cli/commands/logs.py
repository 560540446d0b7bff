"""`kybern logs`: what all pods of a workload write, and what deleted ones wrote."""

from __future__ import annotations

import asyncio
import math
import sys
from pathlib import Path
from typing import Annotated

import typer

from cli.cluster.host.paths import CONFIG_DIR
from cli.util import compose_services
from cli.util.kubeconfig import (
    ContextOption,
    KubeconfigOption,
    NamespaceOption,
    load_access,
)
from cli.util.log_stream import Printer, show
from cli.util.options import ReadOnlyFolderOption
from cli.util.quick_import import import_aiohttp
from cli.util.tables import OutputOption
from kybern.api.errors import StatusError
from kybern.client.kubeconfig import KubeconfigError
from kybern.duration import parse_duration
from kybern.errors import UserError
from kybern.formatting import printable

DEFAULT_TAIL = 100


def logs(
    words: Annotated[
        list[str] | None,
        typer.Argument(metavar="KIND/NAME", help="An object, such as deploy/web or pod web-1; or a Compose service."),
    ] = None,
    namespace: NamespaceOption = "",
    since: Annotated[
        str, typer.Option(help="Lines of this last period, such as 30m, also of deleted pods and earlier runs.")
    ] = "",
    follow: Annotated[
        bool | None,
        typer.Option(
            "--follow/--no-follow", "-f", help="Wait for new lines and pods. Default: unless `--since` is given."
        ),
    ] = None,
    tail: Annotated[
        int | None,
        typer.Option(
            min=0, help=f"Begin with this many lines of each container. Default: {DEFAULT_TAIL}, or all with `--since`."
        ),
    ] = None,
    container: Annotated[str, typer.Option("--container", "-c", help="Only containers of this name.")] = "",
    node: Annotated[str, typer.Option(help="Only pods on this node.")] = "",
    timestamps: Annotated[bool, typer.Option("--timestamps", help="Show when each line was written.")] = False,
    output: OutputOption = "table",
    context: ContextOption = "",
    kubeconfig: KubeconfigOption = None,
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Show the logs of all pods of a workload, including new, restarted and deleted ones.

    For an Ingress or an HTTPRoute with the annotation kybern.io/access-log=true, it shows the requests on all nodes.
    It exits with 1 if lines are missing, and names the node that has them.
    """
    import_aiohttp()
    from kybern.client.rest import Api  # noqa: PLC0415 - half a second, which `kybern --help` can do without

    if not words:
        raise typer.BadParameter("name an object as KIND/NAME; `kybern compose logs` shows a Compose project")
    query = {"node": node}
    if since:
        query["sinceSeconds"] = str(_seconds(since))
    if tail is not None or not since:
        query["tailLines"] = str(DEFAULT_TAIL if tail is None else tail)
    if not since if follow is None else follow:
        query["follow"] = "true"
    access = load_access(kubeconfig, context, Path(folder))
    printer = Printer(timestamps=timestamps, as_json=output == "json", coloured=sys.stdout.isatty())
    query["namespace"] = namespace or access.namespace
    kind, name, service = compose_services.named_object(access, query["namespace"], words)
    query |= {"kind": kind, "name": name, "container": container or service}
    try:
        asyncio.run(show(Api(access), query, printer))
    except (KubeconfigError, StatusError) as error:
        raise UserError(printable(str(error))) from error
    if printer.incomplete:
        raise typer.Exit(1)


def _seconds(duration: str) -> int:
    try:
        return max(1, math.ceil(min(parse_duration(duration), 1e9)))
    except ValueError as error:
        raise UserError(f"--since: {error}") from error
