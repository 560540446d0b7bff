"""`kybern logs`: what all pods of a workload write, and what deleted ones wrote."""

from __future__ import annotations

import asyncio
import json
import math
import re
import sys
import zlib
from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from datetime import datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import msgspec
import typer

from kybern.admin.host.paths import CONFIG_DIR
from kybern.api.errors import StatusError, unavailable
from kybern.api.helpers.log_records import LOGS_PATH, MARK_INTERVAL, End, Line, Mark, Notice, Record
from kybern.backoff import Backoff
from kybern.cli.util import compose_services
from kybern.cli.util.compose_services import ComposeOption, ProjectOption
from kybern.cli.util.kubeconfig import (
    ContextOption,
    KubeconfigOption,
    NamespaceOption,
    kind_and_name,
    load_access,
)
from kybern.cli.util.options import ReadOnlyFolderOption
from kybern.cli.util.quick_import import import_aiohttp
from kybern.cli.util.tables import OutputOption
from kybern.client.kubeconfig import KubeconfigError
from kybern.duration import parse_duration
from kybern.errors import UserError
from kybern.formatting import printable

if TYPE_CHECKING:
    from kybern.client.rest import Api

DEFAULT_TAIL = 100
# After a break, lines are asked for from this long before the last mark, since a node's clock may be behind.
_OVERLAP = timedelta(seconds=60)
_SILENCE_TIMEOUT = 9 * MARK_INTERVAL
_COLOURS = ("cyan", "green", "magenta", "yellow", "blue", "red")
# Colours, movements and titles of terminals.
_ESCAPES = re.compile(r"\x1b(?:\[[0-?]*+[ -/]*+[@-~]|\][^\x07\x1b]*+(?:\x07|\x1b\\))")
# Whatever else moves the cursor, begins a line or reverses the direction of writing.
_CONTROLS = re.compile("[\x00-\x08\x0a-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]")
_decode = msgspec.json.Decoder(Record).decode_lines


def logs(
    words: Annotated[
        list[str] | None,
        typer.Argument(metavar="KIND/NAME", help="An object, such as deploy/web or pod web-1; or a Compose service."),
    ] = None,
    compose: ComposeOption = None,
    project_name: ProjectOption = "",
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

    It exits with 1 if lines are missing, and names the node that has them.

    kybern logs deploy/web · kybern logs cronjob/nightly --since 12h · kybern logs pod/web-1 -n shop
    """
    import_aiohttp()
    from kybern.client.rest import Api  # noqa: PLC0415 - half a second, which `kybern --help` can do without

    if not (project := compose_services.chosen_project(compose, project_name)) and not words:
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
    query["namespace"] = namespace or project or access.namespace
    if project or compose_services.is_service_name(words or ()):
        workloads = compose_services.workloads_of(access, project, query["namespace"], words or ())
    else:
        workloads = {"": kind_and_name(words or ())}
    queries = [
        {**query, "kind": kind, "name": name, "container": container or service}
        for service, (kind, name) in workloads.items()
    ]

    async def show_all() -> None:
        api = Api(access)
        await asyncio.gather(*(show(api, each, printer) for each in queries))

    try:
        asyncio.run(show_all())
    except (KubeconfigError, StatusError) as error:
        raise UserError(printable(str(error))) from error
    if printer.incomplete:
        raise typer.Exit(1)


def _seconds(duration: str) -> int:
    try:
        return max(1, math.ceil(min(parse_duration(duration), 1e9)))
    except ValueError as error:
        raise UserError(f"--since: {error}") from error


def harmless(text: str) -> str:
    """Text that stays on its line and in the plain colour, so that it cannot pass for another pod's."""
    plain = _ESCAPES.sub("", text).removesuffix("\r")
    return _CONTROLS.sub(lambda match: ascii(match[0])[1:-1], plain)


class Printer:
    """Writes lines to standard output and notices to standard error."""

    def __init__(self, *, timestamps: bool = False, as_json: bool = False, coloured: bool = False) -> None:
        self._timestamps = timestamps
        self._as_json = as_json
        self._coloured = coloured
        self.incomplete = False

    def line(self, line: Line) -> None:
        """Print a container's line."""
        if self._as_json:
            print(json.dumps(msgspec.to_builtins(line)))
            return
        prefix = harmless(f"{line.at + ' ' if self._timestamps else ''}{line.pod} {line.container} |")
        print(self.styled(prefix, line), harmless(line.text))

    def styled(self, prefix: str, line: Line) -> str:
        """A line's prefix in the colour of its pod."""
        colour = _COLOURS[zlib.crc32(line.pod.encode()) % len(_COLOURS)]
        return typer.style(prefix, fg=colour) if self._coloured else prefix

    def notice(self, notice: Notice) -> None:
        """Print a remark."""
        self.incomplete |= notice.incomplete
        sys.stdout.flush()
        print(f"kybern: {printable(notice.text)}", file=sys.stderr)


async def show(api: Api, query: Mapping[str, str], printer: Printer) -> None:
    """Print a stream to its end. One that is followed is resumed when it breaks off, as when a master restarts.

    Raises:
        StatusError: the API refuses; or cannot be reached, at first or without `follow`.
    """
    # The time of each container's last line.
    seen: dict[str, str] = {}
    backoff, begun, told = Backoff(base=0.5, cap=5.0), False, False
    while True:
        printed = dict(seen)
        try:
            async with aclosing(_records(api, query)) as records:
                async for record in records:
                    begun, told = True, False
                    match record:
                        case Line() if record.at > printed.get(record.container_id, ""):
                            seen[record.container_id] = max(record.at, seen.get(record.container_id, ""))
                            printer.line(record)
                        case Notice():
                            printer.notice(record)
                        case Mark():
                            backoff.reset()
                            query = _resumed(query, record)
                        case End():
                            return
            if "follow" not in query:
                raise unavailable("the answer broke off, so lines are missing")
        except StatusError as error:
            if not begun or "follow" not in query or 400 <= error.code < 500:
                raise
            if not told:
                printer.notice(Notice(f"{error}; trying again"))
            told = True
        await asyncio.sleep(backoff.next())


async def _records(api: Api, query: Mapping[str, str]) -> AsyncGenerator[Record, None]:
    rest = b""
    async with aclosing(api.stream(LOGS_PATH, query, _SILENCE_TIMEOUT)) as pieces:
        async for data in pieces:
            whole, _, rest = (rest + data).rpartition(b"\n")
            for record in _decode(whole):
                yield record
            sys.stdout.flush()


def _resumed(query: Mapping[str, str], mark: Mark) -> dict[str, str]:
    kept = {name: value for name, value in query.items() if name not in ("sinceSeconds", "tailLines")}
    return {**kept, "sinceTime": (datetime.fromisoformat(mark.at) - _OVERLAP).isoformat()}
