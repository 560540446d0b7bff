"""Runs the product's commands as an administrator would, and keeps what they print."""

import asyncio
import functools
from dataclasses import dataclass, field
from pathlib import Path
from unittest import mock

import typer

from cli.commands import namespace as namespace_commands
from cli.compose.cluster.objects import ProjectClient
from cli.data.volumes.volume_requests import VolumeRequests
from cli.main import application
from cli.util import claims, compose_project
from cli.util.compose_selection import Selection
from kybern.api.errors import StatusError
from kybern.backups.errors import BackupError
from kybern.errors import UserError
from tests.property.master.volumes.rest import Rest

# After so many seconds the user presses Ctrl-C.
_PATIENCE = 45.0


@functools.cache
def _commands():
    return typer.main.get_command(application())


@dataclass
class Outcome:
    lines: list[str] = field(default_factory=list)
    has_succeeded: bool = False
    # Whether all daemons ran from the command's start to its end.
    was_calm: bool = False

    def says(self, words):
        return any(words in line for line in self.lines)


class Terminal:
    """One command runs at a time."""

    def __init__(self, rig):
        self._rig = rig
        self.is_busy = False

    async def run(self, title, command, api=None):
        """`command` is a coroutine function that gets the API."""
        history, outcome = self._rig.history, Outcome()
        faults, was_calm = history.faults, not self._rig.agents.down

        def echo(text, **_):
            outcome.lines.append(text)
            history.tell(f"    > {text}")

        history.tell(f"$ kybern {title}")
        self.is_busy = True
        try:
            async with asyncio.timeout(_PATIENCE):
                with mock.patch.object(typer, "echo", echo), compose_project.user_errors(all_notes=True):
                    await command(api or Rest(self._rig))
            outcome.has_succeeded = True
        except (UserError, StatusError, BackupError, TimeoutError) as error:
            echo(f"error: {error!r}" if isinstance(error, TimeoutError) else f"error: {error}")
        finally:
            self.is_busy = False
        outcome.was_calm = was_calm and history.faults == faults
        return outcome

    async def type(self, line, api=None):
        """Carry out a command line of `kybern compose` or `kybern namespace`."""

        async def command(api):
            works = []

            def act(selection, project, work, **_):
                client = ProjectClient(api, project, selection.namespace or project)
                works.append(work(client, compose_project.TerminalOutput(all_notes=True)))

            edge = {"_run": works.append, "load_access": mock.Mock(), "ObjectsClient": lambda _: api}
            with mock.patch.object(Selection, "act", act), mock.patch.dict(vars(namespace_commands), edge):
                _commands().main(line.split(), "kybern", standalone_mode=False)
                await works[0]

        return await self.run(line, command, api)

    async def volume_command(self, title, function, *arguments, namespace, **options):
        """Call the function of a command that makes requests about claims. It must not start a loop of its own."""

        async def command(api):
            works = []
            with mock.patch.dict(function.__globals__, run_requests=lambda work, *_, **__: works.append(work)):
                function(*arguments, namespace=namespace, folder=Path(), **options)
            await works[0](VolumeRequests(api, namespace, claims.tell))

        return await self.run(f"{title} {arguments} -n {namespace} {options}", command)
