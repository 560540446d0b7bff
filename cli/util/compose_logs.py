"""Shows the logs of a project's services, for `kybern compose logs` and for an `up` that stays attached."""

from __future__ import annotations

import asyncio
import contextlib
import signal
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING

from typing_extensions import override

from cli.compose import naming
from cli.compose.cluster.objects import WORKLOADS, ProjectClient, containers_of, name_of
from cli.compose.load.project import Project
from cli.compose.notes import Output
from cli.compose.verbs import containers
from cli.compose.verbs.scope import Scope
from cli.shared.writers import is_stopped
from cli.util.log_stream import Printer, harmless, show
from kybern.api.errors import StatusError
from kybern.api.records.routes.log_records import Line, Notice
from kybern.duration import parse_duration
from kybern.errors import UserError

if TYPE_CHECKING:
    from cli.compose.verbs.attached import Ending

_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)
_INTERRUPTED = 130
_POLL_INTERVAL = 1.0


class ServicePrinter(Printer):
    """Prints lines as Compose does."""

    def __init__(self, *, timestamps: bool, coloured: bool, prefix: bool, until: datetime | None = None) -> None:
        super().__init__(timestamps=timestamps, coloured=coloured)
        self._has_prefix = prefix
        self._until = until

    @override
    def line(self, line: Line) -> None:
        if self._until is not None and datetime.fromisoformat(line.at) >= self._until:
            return
        text = harmless(f"{line.at} {line.text}" if self._timestamps else line.text)
        # A service that shares the network of another is a container in that one's pod.
        name = line.pod if line.pod.startswith(line.container) else f"{line.pod} {line.container}"
        print(f"{self.styled(harmless(f'{name} |'), line)} {text}" if self._has_prefix else text)

    @override
    def notice(self, notice: Notice) -> None:
        # Each `up` follows its services before they have started, and that must not look like an error.
        if not notice.text.endswith("with a log yet"):
            super().notice(notice)


def moment(option: str, text: str) -> datetime:
    """The time that a duration before now, a date or a number of seconds since 1970 stands for.

    Raises:
        UserError: when the text is none of these.
    """
    with contextlib.suppress(ValueError, OverflowError, OSError):
        return datetime.fromtimestamp(float(text), UTC)
    with contextlib.suppress(ValueError, OverflowError):
        return datetime.now(UTC) - timedelta(seconds=parse_duration(text))
    try:
        return datetime.fromisoformat(text).astimezone(UTC)
    except (ValueError, OverflowError):
        raise UserError(f"{option} must be like 42m or 2026-01-02T13:23:37Z, not {text!r}") from None


def query_of(*, follow: bool, tail: str = "all", since: str = "") -> dict[str, str]:
    """The API's parameters for Docker's options.

    Raises:
        UserError: when a value is malformed.
    """
    query = {"follow": "true"} if follow else {}
    if tail.isascii() and tail.isdecimal():
        query["tailLines"] = tail
    elif tail not in ("all", "-1"):
        raise UserError(f"--tail must be a number or `all`, not {tail!r}")
    return query | ({"sinceTime": moment("--since", since).isoformat()} if since else {})


async def show_services(
    client: ProjectClient, scope: Scope, query: Mapping[str, str], printer: Printer, index: int = 0
) -> None:
    """Print the logs of the services in a scope. Raises StatusError and UserError."""
    # The role `view` may read logs, and not the Secrets that a whole state has.
    workloads = {name_of(each): each for each in await client.labelled(*WORKLOADS)}
    queries = []
    for kind, name in scope.among(list(workloads.values()), client.project):
        workload = workloads[kind, name]
        # Only with a time does the API look for the lines of pods that are gone.
        past = {"sinceTime": workload["metadata"]["creationTimestamp"]} if is_stopped(workload) else {}
        for container in (each["name"] for each in containers_of(workload)):
            if not scope.names or container in map(naming.label, scope.names):
                where = {"namespace": client.namespace, "kind": kind, "name": name, "container": container}
                queries.append({**past, **query, **where})
    if index:
        (chosen,) = containers.replicas(await containers.containers(client), scope.names[0], index)
        queries = [{**each, "kind": "Pod", "name": chosen.name} for each in queries]
    await asyncio.gather(*(show(client.api, each, printer) for each in queries))


async def stay(
    client: ProjectClient,
    output: Output,
    project: Project,
    shown: Sequence[str],
    ending: Ending,
    printer: Printer,
    grace: int | None,
) -> int:
    """Follow the logs until the `ending` or a signal, which stops the services. Returns the exit code.

    Raises:
        StatusError: the API refuses.
        UserError: when a service does not stop.
    """
    from cli.compose.verbs.lifecycle import Lifecycle  # noqa: PLC0415 - slow, and `logs` does without

    loop, interrupted = asyncio.get_running_loop(), asyncio.Event()
    for number in _STOP_SIGNALS:
        loop.add_signal_handler(number, interrupted.set)
    query = {"follow": "true", "sinceTime": ending.began.isoformat()}
    logs = asyncio.create_task(show_services(client, Scope(shown, project), query, printer) if shown else _nothing())
    try:
        code = None
        while code is None and not interrupted.is_set():
            if logs.done():
                logs.result()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_POLL_INTERVAL):
                    await interrupted.wait()
            try:
                code = ending.exit_code(found := await containers.containers(client))
                for cause in ending.causes(found):
                    output.line(f"{cause.service} exited with code {cause.exit_code}")
            except StatusError as error:
                # The logs say so when a master is away, and wait for it too.
                if error.code < 500:
                    raise
        # A second Ctrl-C ends the command at once.
        for number in _STOP_SIGNALS:
            loop.remove_signal_handler(number)
        if code is None or ending.aborts(code):
            if code is not None:
                output.line("A container has exited, so all services are stopped.")
            await Lifecycle(client, output).stop(Scope(ending.services, project), grace)
        # The last lines are still on their way.
        await asyncio.wait([logs], timeout=_POLL_INTERVAL)
    finally:
        logs.cancel()
        await asyncio.gather(logs, return_exceptions=True)
    return _INTERRUPTED if code is None else code


async def _nothing() -> None:
    pass
