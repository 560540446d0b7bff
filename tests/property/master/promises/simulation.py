"""Plays a history on the simulation of volumes: the product's commands and controllers, on virtual time."""

import asyncio
import contextlib
import os
import re
import shlex
from dataclasses import replace
from unittest import mock

from cli.commands import backup_volume
from cli.data.backups.restoring import namespace as restoring
from cli.data.backups.restoring.namespace_plan import Choice
from kybern import struct
from kybern.api import resources
from kybern.api.helpers.volume_binding import path_in
from tests.property.master.promises import histories
from tests.property.master.promises.checker import View
from tests.property.master.promises.containers import ProgramAgent
from tests.property.master.promises.files import Names
from tests.property.master.promises.judge import Judge
from tests.property.master.promises.questions import ask
from tests.property.master.promises.stand_ins import ManagingConnection, commands_on, without_git, without_pods_of_run
from tests.property.master.promises.world import DAMAGE, SCHEMA, Outcome
from tests.property.master.volumes import mixtures, scenario
from tests.property.master.volumes.cluster import SETTINGS, Traits
from tests.property.master.volumes.edges import names_in
from tests.property.master.volumes.tenants import LONG_TTL, Tenants
from tests.property.master.volumes.typed_commands import Owner, noting_operations

# The cluster has settled after the first time, once no pod has changed for the second.
_SETTLE_SECONDS, _QUIET_SECONDS = 6, 3
# Their answer is what they print, or their exit code.
_QUESTIONS = ("exec", "wait")
_TRAITS = Traits(
    ("n1",), struct.replace(SETTINGS, volume_trash_ttl=LONG_TTL), has_replicas=False, nodes_leave=False,
    has_commands=True, has_deployments=True, has_tasks=True, agent=ProgramAgent,
)  # fmt: skip


@contextlib.contextmanager
def _with_variables(variables):
    """`mock.patch.dict` would set every variable of the process again."""
    os.environ.update(variables)
    try:
        yield
    finally:
        for name in variables:
            del os.environ[name]


class Simulation(Tenants):
    """A `World`."""

    names = Names()
    wait_timeout = 12

    def __init__(self, rig, rng, folder):
        super().__init__(rig, rng, folder)
        self.api = ManagingConnection(rig)
        # Only Compose's commands must make their writes in operations.
        self.api.executing = 1
        self.tell, self.folder = rig.history.tell, folder
        self._checkout, self._written = folder / "checkout", None

    def view(self, namespace):
        return View(self._client.states[-1].values(), namespace)

    async def observed(self, work):
        """`work` returns a command's lines, of which the last says if it has failed or was killed."""
        (agent,) = self._rig.live_agents.values()
        first, earlier_runs = len(self._client.states) - 1, len(agent.runs)
        lines = await work
        await asyncio.sleep(_SETTLE_SECONDS)
        while self._rig.clock.monotonic() < agent.last_news + _QUIET_SECONDS:  # noqa: ASYNC110
            await asyncio.sleep(_QUIET_SECONDS)
        for machine in self._rig.machines.values():
            self._rig.commit_on(machine)
        last, states = "".join(lines[-1:]), [state.values() for state in self._client.states[first:]]
        has_succeeded, runs = not last.startswith(("error", "killed")), agent.runs[earlier_runs:]
        return Outcome("\n".join(lines), states, has_succeeded, last == "killed", runs=runs)

    async def settle(self):
        return await self.observed(asyncio.sleep(0, []))

    async def compose(self, project, line, file, variables, kill_at):
        owner, codes = Owner(self._rig, self._checkout, project), []

        async def type_verb(verb):
            connection = ManagingConnection(self._rig, "kill" if kill_at else "", kill_at)
            options = f"-f {self._checkout}/compose.yaml"
            if verb.startswith(_QUESTIONS):
                with self._running_commands_in(project) as printed:
                    code, lines = await ask(owner, shlex.split(f"{options} {verb}"), connection)
                codes.append(code)
                self.tell(f"    printed {printed}, exit code {code}")
                return [*printed, *lines]
            return await owner.type(f"{options} {verb}", connection)

        async def work():
            lines = list[str]()
            with _with_variables(variables):
                for verb in line.split(" && "):
                    answer = await type_verb(verb)
                    self.tell(f"    notes: {(notes := [note.text for note in owner.notes])}")
                    lines += (*notes, *answer)
                    if "".join(answer[-1:]).startswith(("error", "killed")):
                        break
            return lines

        if file != self._written:
            file.write(self._checkout, self.names)
            self._written = file
        outcome = await self.observed(work())
        return replace(outcome, exit_code=codes[-1] if codes else int(not outcome.has_succeeded))

    @contextlib.contextmanager
    def _running_commands_in(self, namespace):
        """Each command of `exec` is `ASK_RELEASE`."""
        printed = []

        async def execute(_api, _namespace, pod, *_):
            view = self.view(namespace)
            release = view.release(view.get("Pod", pod)["spec"])
            printed.append(f"release {release.tag} with code {release.code}")
            return 0

        with mock.patch("kybern.client.remote_command.execute", execute):
            yield printed

    async def deploys(self, project):
        _, lines = await ask(Owner(self._rig, self._checkout, project), ["history"], self.api)
        return [int(number) for number in re.findall(r"(?m)^\d+\b", "\n".join(lines))]

    async def back_up_project(self, namespace):
        if (view := self.view(namespace)).get("PersistentVolumeClaim", "rows") and view.works():
            await self.terminal.volume_command("backup", backup_volume.run_backup, ["rows"], namespace=namespace)
        await self.save_state()

    async def backups(self, namespace):
        self.namespace = namespace
        return [backup.id for backup, files in self._backups() if files and backup.claim == "rows"]

    async def restore_project(self, namespace):
        async def work(client, output):
            choice = Choice(namespace, namespace, "", foreign=False)
            await restoring.restore(client.api, self.source(), choice, output.line)

        self.tell(f"$ backup restore --namespace {namespace}")
        return await self.observed(Owner(self._rig, self._checkout, namespace).work(work, self.api))

    async def namespace_command(self, line):
        async def work():
            return (await self.terminal.type(f"namespace {line}", self.api)).lines

        return await self.observed(work())

    def database_folder(self, namespace):
        """Return the directory of the volume of a namespace's database, or None unless that runs."""
        containers = (each for machine in self._rig.machines.values() for each in machine.containers.values())
        mounts = (mount for each in containers for mount in each.mounts if mount.database == f"{namespace}:/rows")
        return next((mount.directory for mount in mounts), None)

    def rows(self, namespace):
        if (folder := self.database_folder(namespace)) is None:
            return None
        return {name for name in names_in(folder) if name.startswith(("w", SCHEMA, DAMAGE))}

    def files(self, namespace, claim):
        view, (machine,) = self.view(namespace), self._rig.machines.values()
        bound = (view.get("PersistentVolumeClaim", claim) or {}).get("spec", {}).get("volumeName")
        volume = view.get("PersistentVolume", bound)
        return set(names_in(machine.path(path_in(volume["spec"])))) if volume else set()

    async def disagreements(self, _namespace):
        """The simulation has no packets."""
        return []


_MIXTURE = replace(mixtures.COMPOSE, name="promises", actor=Simulation, traits=lambda _: _TRAITS)


def _crash_in(story):
    """The story has the traceback, and then lines that begin with a time."""
    return "crash: " + re.split(r"\n +\d+\.\d\d ", story)[0].strip().rpartition("\n")[2]


def run_script(script, seed=0):
    """Call `script` with the rig and the `Simulation` of an empty cluster, and return the lines of its story."""

    async def with_stand_ins(rig, world):
        rig.client.put(resources.NAMESPACES, {"metadata": {"name": "kube-system"}})
        with commands_on(rig.clock), without_pods_of_run(), without_git():
            await script(rig, world)

    with noting_operations():
        return scenario.play(seed, with_stand_ins, _MIXTURE).story


def play(seed, has_team=None):
    """Return the judge, with the promises that were broken, and the history's story."""
    judges = []

    async def script(_rig, world):
        judges.append(Judge(world))
        await histories.play(seed, world, judges[0], has_team=has_team)

    try:
        story = "\n".join(run_script(script, seed))
    except AssertionError as error:
        story = str(error)
        judges[0].violations.append(story.partition("\n")[0] if "Traceback" not in story else _crash_in(story))
    return judges[0], story
