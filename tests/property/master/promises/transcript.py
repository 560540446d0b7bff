"""Plays the annotated transcripts in `transcripts/` on the simulation. The README in that folder has their format.

`python -m tests.property.master.promises.transcript [FILE...]` writes the outputs that have changed into the files.
"""

import contextlib
import itertools
import json
import re
import sys
import textwrap
from dataclasses import replace
from pathlib import Path
from unittest import mock

import typer
import yaml

from cli import main
from cli.compose.cluster.objects import ProjectClient, images_of
from cli.compose.cluster.state import read_state
from cli.compose.convert.storage import local_docker
from cli.util import compose_project
from cli.util.compose_selection import Selection
from kybern.api import resources
from kybern.errors import UserError
from tests.property.master.promises.checker import View, is_ready
from tests.property.master.promises.files import PAGES, PASSWORD, File
from tests.property.master.promises.simulation import run_script
from tests.property.master.promises.stand_ins import ManagingConnection
from tests.property.master.promises.world import DAMAGE
from tests.property.master.volumes.edges import names_in
from tests.property.master.volumes.typed_commands import Killed, Noted
from tests.transcripts import shows

TRANSCRIPTS = sorted(Path(__file__).with_name("transcripts").glob("*.txt"))
# A command's output ends at an empty line, a comment or the next command.
_STEP = re.compile(r"(?m)^\$ (?P<line>.*)\n(?P<output>(?:[^$#\n].*\n)*)")
# The simulated containers write rows all the time. This prefix marks those that a transcript has named.
_NAMED_ROW = "row-"
# The simulation's ids come from a counter that other things use too, so a transcript numbers its backups from 1.
_BACKUP_ID = re.compile(r"\b0000[0-9a-f]{4}\b")
# The simulation has one node, so each backup would get this warning.
_ONE_NODE_WARNING = "no other node is ready to confirm"


class Player:
    """Carries out the lines of one transcript. Each command is a method, such as `do_edit`, and returns its output."""

    def __init__(self, rig, world):
        self._rig, self._world, self._namespace = rig, world, world.names.project
        self._checkout, self._file = world.folder / "checkout", File()
        self._file.write(self._checkout, world.names)
        self._kill_before = ""
        # All states of the cluster during the last command.
        self._states = []
        self._backup_numbers = {}

    async def type(self, line):
        words = line.split()
        variables = dict(word.split("=") for word in itertools.takewhile(lambda word: "=" in word, words))
        name, *arguments = words[len(variables) :]
        with mock.patch.dict("os.environ", {"ADMIN_PASSWORD": PASSWORD, **variables}):
            return await getattr(self, f"do_{name.replace('-', '_')}")(*arguments)

    # --- commands that change something

    async def do_edit(self, *changes):
        def settings():
            document = json.loads((self._checkout / "compose.yaml").read_text())
            return dict(_flattened(document["services"])) | {"./app/main.py": self._file.code}

        before = settings()
        for field, text in (change.split("=") for change in changes):
            value = text if isinstance(getattr(self._file, field), str) else yaml.safe_load(text)
            self._file = replace(self._file, **{field: value})
        self._file.write(self._checkout, self._world.names)
        after = settings()
        removed = [f"- {key}: {value}" for key, value in before.items() if after.get(key) != value]
        return removed + [f"+ {key}: {value}" for key, value in after.items() if before.get(key) != value]

    async def do_insert(self, row):
        (self._world.database_folder(self._namespace) / f"{_NAMED_ROW}{row}").touch()
        return []

    async def do_kill_before(self, *words):
        self._kill_before = " ".join(words)
        return []

    async def do_delete_ingresses(self):
        for ingress in self._view().all("Ingress"):
            await self._world.api.delete(resources.INGRESSES, ingress["metadata"]["name"], self._namespace)
        return []

    async def do_back_up(self):
        await self._world.back_up_project(self._namespace)
        return []

    async def do_kybern(self, *words):
        if words == ("backup", "restore", "--namespace", self._namespace):
            outcome = await self._world.restore_project(self._namespace)
        else:
            outcome = await self._world.observed(self._run_compose(words))
        self._states, self._kill_before = outcome.states, ""
        lines = (line for line in outcome.text.splitlines() if _ONE_NODE_WARNING not in line)
        return [_BACKUP_ID.sub(self._number_backup, line) for line in lines]

    def _number_backup(self, match):
        return f"#{self._backup_numbers.setdefault(match[0], len(self._backup_numbers) + 1)}"

    async def _run_compose(self, words):
        """Return what a terminal shows. The command line is parsed first, because its work must run in this loop."""
        lines, works, connection = [], [], ManagingConnection(self._rig)

        def run_with_client(_access, _project, _namespace, work, *_):
            works.append(work)
            return "", 0

        async def run_once(*_):
            if words[-1] == "migrate":
                await self.do_insert("migrated")
            return "", 0

        async def run_or_kill(operation, context, run=Noted.run):
            title = f"{type(operation.operation).__name__} {operation.describe()}"
            if self._kill_before and title.startswith(self._kill_before):
                # No further write arrives, so the command can neither release its lock nor record its end.
                connection.fault, connection.at = "kill", -1
                raise Killed
            await run(operation, context)

        with (
            contextlib.chdir(self._checkout),
            mock.patch.object(Selection, "access"),
            mock.patch.object(compose_project, "run_with_client", run_with_client),
            mock.patch("cli.compose.verbs.run_command.run_once", run_once),
            mock.patch.object(Noted, "run", run_or_kill),
            mock.patch("socket.gethostname", lambda: "laptop"),
            mock.patch.object(local_docker, "engine_name", lambda: "Docker"),
            mock.patch.object(typer, "echo", lambda text, **_: lines.append(text)),
        ):
            assert main.run(list(words)) == 0, lines
            try:
                with compose_project.user_errors():
                    await works[0](ProjectClient(connection, self._namespace, self._namespace))
            except UserError as error:
                lines += filter(None, (f"error: {error}", error.hint and f"hint: {error.hint}"))
            except Killed:
                lines.append("killed")
        return lines

    # --- commands that only look

    async def do_show(self, *subjects):
        lines = []
        for subject in subjects:
            for number, text in enumerate(await getattr(self, f"_show_{subject}")() or ["none"]):
                lines.append(f"{'' if number else subject:9}{text}")
        return lines

    def _view(self):
        return self._world.view(self._namespace)

    async def _show_pods(self):
        images = ((pod["spec"]["containers"][0]["image"], is_ready(pod)) for pod in self._view().all("Pod"))
        return sorted(f"{image} {'ready' if ready else 'not ready'}" for image, ready in images)

    async def _show_rows(self):
        if (folder := self._world.database_folder(self._namespace)) is None:
            return ["unknown, because the database does not run"]
        names = names_in(folder)
        rows = sorted(name.removeprefix(_NAMED_ROW) for name in names if name.startswith(_NAMED_ROW))
        return [", ".join(rows) + " (DAMAGED)" * (DAMAGE in names)]

    async def _show_history(self):
        history = (await read_state(ProjectClient(self._world.api, self._namespace, self._namespace))).history
        lines = []
        for entry in history.entries:
            facts = {
                " ".join(sorted(images_of(entry.workloads).values())): True,
                "a run": entry.tried,
                "a rollback": entry.steps_back,
                "unfinished": not entry.is_applied,
                "down": entry.is_down,
                "left with a backup": any(entry.backups.values()),
            }
            lines.append(f"deploy {entry.number}: {', '.join(filter(facts.get, facts))}")
        return lines

    async def _show_ports(self):
        return sorted({f"{port} leads to {access.role}" for port, access in self._view().through_ports()})

    async def _show_pages(self):
        view = self._view()
        public = {(host, access.page) for host, access in view.through_sites() if access.who == "a stranger"}
        pages = itertools.product(view.hosts, PAGES)
        return [f"{host}{page} is {'open' if (host, page) in public else 'closed'}" for host, page in pages]

    async def _show_password(self):
        view = self._view()
        values = view.variables(view.workloads["web"]["spec"]["template"]["spec"])
        return [f"the next pod of web gets DATABASE_PASSWORD={values['DATABASE_PASSWORD']}"]

    async def _show_visits(self):
        def answer(view, host):
            route = view.route(host, "/")
            return view.visit(host) + (f" by {route[1]['name']}:{route[1]['port']['number']}" if route else "")

        answers = (answer(View(state, self._namespace), self._world.names.host("")) for state in self._states)
        return [", then ".join(text for text, _ in itertools.groupby(answers))]


def _flattened(value, prefix=""):
    """Yield the settings of a Compose file as pairs such as `("web.image", "web:1")`."""
    if isinstance(value, dict):
        for key, item in value.items():
            yield from _flattened(item, f"{prefix}.{key}".lstrip("."))
    elif value:
        yield prefix, yaml.safe_dump([value], default_flow_style=True, sort_keys=False, width=999).strip()[1:-1]


def play(text):
    """Play a transcript, and return its text with the real output in the place of each one that differs."""
    outputs = []

    async def script(rig, world):
        player = Player(rig, world)
        for step in _STEP.finditer(text):
            lines = await player.type(step["line"])
            wrapped = (textwrap.wrap(line, 120, subsequent_indent="    ", break_on_hyphens=False) for line in lines)
            printed = "".join(f"{line}\n" for line in itertools.chain(*wrapped))
            outputs.append(step["output"] if shows(step["output"], printed) else printed)

    run_script(script)
    return _STEP.sub(lambda step: f"$ {step['line']}\n{outputs.pop(0)}", text)


if __name__ == "__main__":
    for path in map(Path, sys.argv[1:] or TRANSCRIPTS):
        path.write_text(play(path.read_text()))
