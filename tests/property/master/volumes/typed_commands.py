"""The owner of a Compose project, who types command lines over a connection that may fail."""

import asyncio
import json
from collections import Counter
from functools import cache
from types import SimpleNamespace
from unittest import mock

import pytest
from typer.main import get_command

from cli import main, tree
from cli.compose.cluster.objects import ProjectClient, images_of, replicas_of
from cli.compose.cluster.state import read_state
from cli.compose.errors import ComposeError
from cli.compose.execute.base import Plan
from cli.compose.execute.session import Session
from cli.compose.notes import BlockedError, Note
from cli.compose.releases import deploy_list
from cli.util.compose_selection import Selection
from kybern.api import errors
from kybern.api.wellknown import COMPOSE_PULL_SECRET
from kybern.errors import UserError
from tests.property.master.volumes.compose import PROJECT
from tests.property.master.volumes.ledger import rows_in
from tests.property.master.volumes.rest import Rest


class Killed(BaseException):
    pass


class Connection(Rest):
    """One command's way to the API. `fault` strikes at its request or write with the number `at`."""

    def __init__(self, rig, fault="", at=0):
        super().__init__(rig)
        self.fault, self.at, self.counts = fault, at, Counter[str]()
        self.executed, self.executing, self.has_struck = list[object](), 0, False

    async def ask(self, method, path, query, body=None, media_type="application/json", seconds=0.0):
        is_write = method != "GET" and "dryRun" not in query and not path.endswith("reviews")
        self.counts.update(requests=1, writes=int(is_write))
        if self.fault == "kill" and self.counts["writes"] > self.at:
            self.has_struck = True
            # Nobody awaits the lock's renewal, so that just ends. The command itself ends at its next request.
            raise asyncio.CancelledError if "_keep_renewing" in repr(asyncio.current_task()) else Killed
        is_preparation = b".deploys" in path.encode() + (body or b"") or path.split("/")[-2] == "namespaces"
        # The empty claim of a copy that was cut off is discarded before the project is observed.
        is_preparation |= method == "DELETE" and b"preconditions" in (body or b"")
        # Inspections need the registries' logins.
        is_preparation |= path.endswith(("/serviceaccounts/default", f"/secrets/{COMPOSE_PULL_SECRET}"))
        assert self.executing or is_preparation or not is_write, f"{method} {path} is no part of an operation"
        if self.fault == "lost request" and self.counts["requests"] == self.at:
            self.has_struck = True
            raise errors.unavailable("the request is lost")
        loses_answer = self.fault == "lost answer" and is_write and self.counts["writes"] == self.at
        answer = await super().ask(method, path, query, body, media_type, seconds)
        if loses_answer:
            self.has_struck = True
            raise errors.unavailable("the answer is lost")
        return answer


class Noted:
    """An operation that notes when it runs. Several may run at once."""

    def __init__(self, operation, connection):
        self.operation, self.connection = operation, connection

    def __getattr__(self, name):
        return getattr(self.operation, name)

    async def run(self, context):
        self.connection.executed.append(self.operation)
        self.connection.executing += 1
        try:
            await self.operation.run(context)
        finally:
            self.connection.executing -= 1


def noting_operations():
    """A context in which each `Connection` knows when an operation runs."""
    execute = Session.execute

    async def noting(session, plan, state, **options):
        operations = [Noted(each, session.client.api._api) for each in plan.operations]
        await execute(session, Plan(**vars(plan) | {"operations": operations}), state, **options)

    return mock.patch.object(Session, "execute", noting)


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with noting_operations():
        yield


@cache
def compose_parser():
    """Building it for each typed command would be a quarter of these tests' work."""
    return get_command(tree.application("compose"))


class Owner:
    def __init__(self, rig, folder, project=PROJECT):
        self.rig, self.folder, self.project = rig, folder, project
        self.client = ProjectClient(Rest(rig), project, project)
        # Those of the last command.
        self.notes = list[Note]()

    def edit(self, db=1, web=1, debug=0):
        common = {"environment": {"DEBUG": debug}, "restart": "always"}
        services = {
            "db": {"image": f"postgres:{db}", "volumes": ["data:/var/lib/db"], **common},
            "web": {"image": f"web:{web}", "volumes": ["uploads:/uploads"], "depends_on": ["db"], **common},
        }
        file = {"name": PROJECT, "services": services, "volumes": {"data": {}, "uploads": {}}}
        (self.folder / "compose.yaml").write_text(json.dumps(file))

    def type(self, line, connection=None):
        """The file is read at once, and the result is a coroutine for the printed lines."""
        works = []

        def act(_selection, _project, work, **_):
            works.append(work)
            # `run` expects its pod's name and exit code.
            return "", 0

        with (
            mock.patch.object(Selection, "act", act),
            mock.patch.object(main, "application", lambda *_: compose_parser()),
        ):
            assert main.run(["compose", "-p", self.project, *line.split()]) == 0
        self.rig.history.tell(f"$ {line}")
        return self.work(works[-1], connection or Connection(self.rig))

    async def work(self, work, connection):
        lines = list[str]()
        self.notes.clear()
        try:
            output = SimpleNamespace(line=lines.append, notes=self.notes.extend, progress=lambda *_, **__: None)
            await work(ProjectClient(connection, self.project, self.project), output)
        except (UserError, ComposeError) as error:
            self.notes += error.notes if isinstance(error, BlockedError) else ()
            lines.append(f"error: {error}")
        except Killed:
            lines.append("killed")
        self.rig.history.tell(f"    > {lines}")
        return lines

    async def outcome(self):
        """What runs once all has settled, and where a rollback leads."""
        await asyncio.sleep(15)
        state = await read_state(self.client)
        history = state.history
        assert not history.unfinished
        runs = [(each["spec"]["template"]["spec"]["containers"], replicas_of(each)) for each in state.workloads]
        if (position := deploy_list.before_last_deploy(history)) is None:
            return runs, [], None
        return (
            runs,
            sorted(deploy_list.backups_since(history, position)),
            images_of(history.entries[position].workloads),
        )

    def rows(self):
        paths = (path for machine in self.rig.machines.values() for path, _ in machine.directories())
        return {row for path in paths if "trash" not in str(path) for row in rows_in(path)}
