"""One history's part of a lab."""

import asyncio
import re
import time
from dataclasses import dataclass, replace
from pathlib import Path

from aiohttp import ClientSession

from kybern.api import resources
from kybern.api.helpers.volume_binding import path_in
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES
from kybern.client.objects import ObjectsClient
from lab.cluster.state import Lab
from tests.lab.promises.images import RUN, Images
from tests.lab.promises.packets import Packets
from tests.lab.promises.terminal import Terminal
from tests.property.master.promises.checker import View, is_ready
from tests.property.master.promises.files import Names
from tests.property.master.promises.world import DAMAGE, SCHEMA, Outcome

_RUNNING = ("Pod", "Deployment", "StatefulSet")
_OTHERS = ("Service", "Ingress", "NetworkPolicy", "Secret", "ConfigMap", "CronJob", "Job", "PersistentVolumeClaim")
_RESOURCES = {each.kind: each for each in resources.BUILT_IN if each.kind in (*_RUNNING, *_OTHERS)}
# Pods have settled once they have stayed as they are for the first of these times, and are given up after the second.
_QUIET_SECONDS, _SETTLE_TIMEOUT = 4.0, 90.0
_KILL_STEP_SECONDS = 0.05
_KEEP_SITES = ("up", "restart", "scale")
_FIRST_PORT, _PORT_PAIRS = 20_000, 4000


@dataclass
class Shared:
    """What the histories on a lab have in common."""

    lab: Lab
    api: ObjectsClient
    session: ClientSession
    terminal: Terminal
    images: Images


class LabWorld:
    """A `World` with namespaces, hosts and ports of its own."""

    wait_timeout = 40

    def __init__(self, shared, seed, folder):
        port = _FIRST_PORT + 2 * (seed % _PORT_PAIRS)
        self.names, self.folder, self.api = Names(f"shop{seed}", port, port + 1), folder, shared.api
        self._shared, self._terminal = shared, shared.terminal
        (self._node,) = shared.lab.file.nodes
        self._packets = Packets(shared.session, shared.terminal, shared.lab.address(self._node), self.names)
        self._state, self._backup, self._began = [], "", time.monotonic()
        # The files that the runs of tasks have left so far.
        self._runs = set[str]()

    def tell(self, text):
        with (self.folder / "story").open("a") as story:
            print(f"{time.monotonic() - self._began:7.1f} {text}", file=story)

    def view(self, namespace):
        return View(self._state, namespace)

    # --- looking

    async def _namespaces(self):
        every = await self.api.documents(resources.NAMESPACES)
        return [each for each in every if re.match(rf"{self.names.project}(?!\d)", each["metadata"]["name"])]

    async def _read(self, namespaces, kinds):
        lists = (
            self.api.documents(_RESOURCES[kind], each["metadata"]["name"]) for each in namespaces for kind in kinds
        )
        return [document for documents in await asyncio.gather(*lists) for document in documents]

    async def settle(self):
        before, namespaces = self._state, await self._namespaces()
        began = changed = time.monotonic()
        readiness = set[tuple[str, bool]]()
        while (now := time.monotonic()) - changed < _QUIET_SECONDS and now - began < _SETTLE_TIMEOUT:
            await asyncio.sleep(2)
            running = await self._read(namespaces, _RUNNING)
            earlier, readiness = readiness, {(each["metadata"]["uid"], is_ready(each)) for each in running}
            changed = changed if readiness == earlier and all(map(_is_at_rest, running)) else time.monotonic()
        namespaces = await self._namespaces()
        volumes = await self.api.documents(PERSISTENT_VOLUMES)
        self._state = [*namespaces, *volumes, *running, *await self._read(namespaces, _OTHERS)]
        pods = [f"{each['metadata']['name']} {is_ready(each)}" for each in running if each["kind"] == "Pod"]
        self.tell(f"    pods, and whether they are ready: {', '.join(pods)}")
        files = (name for each in namespaces for name in self.files(each["metadata"]["name"], "rows"))
        added = {name for name in files if name.startswith(RUN)} - self._runs
        self._runs |= added
        runs = [(role, int(code)) for _, role, code, *_ in (name.split("-") for name in added)]
        return Outcome("", [before, self._state], runs=runs)

    def rows(self, namespace):
        files = self.files(namespace, "rows") if self.view(namespace).pods("db") else set()
        return {name for name in files if name.startswith(("w", SCHEMA, DAMAGE))} or None

    def files(self, namespace, claim):
        """The lab keeps its nodes' volumes where this machine can read them."""
        view = self.view(namespace)
        bound = (view.get("PersistentVolumeClaim", claim) or {}).get("spec", {}).get("volumeName")
        if (volume := view.get("PersistentVolume", bound)) is None:
            return set()
        folder = self._shared.lab.folder / "volumes" / self._node / Path(path_in(volume["spec"])).name
        return {file.name for file in folder.glob("*")}

    async def disagreements(self, namespace):
        return await self._packets.disagreements(self.view(namespace))

    # --- typing

    async def _type(self, *lines, **options):
        """Each line follows at once if the one before has succeeded."""
        said, code = "", 0
        for line in lines:
            text, code = await self._terminal.type(f"kybern {line}", folder=self.folder, **options)
            self.tell("\n            ".join([f"    kybern {line}: exit code {code}", *text.splitlines()]))
            said += text
            if code:
                break
        # The exit code of `wait` is that of the task.
        has_succeeded = code == 0 or "exited with status code" in said
        return replace(await self.settle(), text=said, has_succeeded=has_succeeded, was_killed=code < 0, exit_code=code)

    async def compose(self, project, line, file, variables, kill_at):
        await self._shared.images.provide(file.images)
        file.write(self.folder, self.names)
        kill_after = kill_at * _KILL_STEP_SECONDS if kill_at else None
        async with self._packets.visiting(self.view(project).hosts if line.startswith(_KEEP_SITES) else ()) as failures:
            lines = (f"compose -p {project} {verb}" for verb in line.split(" && "))
            outcome = await self._type(*lines, variables=variables, kill_after=kill_after)
        self.tell(f"    failed visits: {dict(failures)}")
        outcome.failures = failures
        return outcome

    async def deploys(self, project):
        text, _ = await self._terminal.type(f"kybern compose -p {project} history", folder=self.folder)
        return [int(number) for number in re.findall(r"(?m)^\d+\b", text)]

    async def back_up_project(self, _namespace):
        """Objects are only backed up with the whole cluster. Another history's volume may fail that command."""
        outcome = await self._type("backup run")
        found = re.search(r"^cluster: backup (\w+) is in", outcome.text, re.MULTILINE)
        assert found, "the cluster was not backed up"
        self._backup = found[1]

    async def backups(self, namespace):
        text = await self._terminal.must(f"kybern backup volume list rows -n {namespace} -o json")
        return re.findall(r'"id": *"(\w+)"', text)

    async def restore_project(self, namespace):
        outcome = await self._type(f"backup restore --namespace {namespace} --backup {self._backup}")
        # A restore that cannot begin would keep every promise.
        assert outcome.says("Restoring namespace"), "the restore cannot read its backup"
        return outcome

    async def namespace_command(self, line):
        return await self._type(f"namespace {line}")

    async def clean_up(self):
        for namespace in await self._namespaces():
            await self.api.delete(resources.NAMESPACES, namespace["metadata"]["name"])


def _is_at_rest(document):
    metadata, status = document["metadata"], document.get("status", {})
    if "deletionTimestamp" in metadata:
        return False
    if document["kind"] != "Pod":
        is_seen = status.get("observedGeneration") == metadata["generation"]
        return is_seen and status.get("replicas", 0) >= document["spec"]["replicas"]
    containers = status.get("containerStatuses", ())
    is_stuck = any(
        each["restartCount"] or "Error" in each["state"].get("waiting", {}).get("reason", "") for each in containers
    )
    return is_ready(document) or is_stuck or status.get("phase") in ("Succeeded", "Failed")
