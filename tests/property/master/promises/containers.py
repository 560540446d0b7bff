"""What the images of the generated files do on the simulation. tests/lab/promises/images.py has the real ones."""

import asyncio
import contextlib
import itertools
from collections import Counter
from datetime import timedelta

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.records.compose import finished_pods
from kybern.clock import rfc3339
from tests.property.master.promises.files import TASKS
from tests.property.master.promises.world import DAMAGE, SCHEMA
from tests.property.master.volumes.agent import Agent
from tests.property.master.volumes.edges import names_in

# In seconds. Web has the largest image, so a service that does not wait for it starts first.
_PULL_TIME, _HEALTH_CHECK_TIME, _TASK_TIME, _RESTART_TIME = 0.8, 1.0, 0.5, 1.0
# A failing task that is restarted for ever has shown that after so many runs.
_MAX_RUNS = 3
# With this annotation, `restart` names the containers that a node is to restart within their pod.
_RESTART_REQUEST = "kybern.io/restart-request"


def _image_of(pod):
    role, _, tag = pod.spec.containers[0].image.partition(":")
    return role, tag


class ProgramAgent(Agent):
    """A pod whose image or code ends in `-bad` damages the database of its namespace, and keeps crashing."""

    def __init__(self, rig, machine):
        super().__init__(rig, machine)
        # The role and the exit code of each run of a task.
        self.runs = list[tuple[str, int]]()
        # When a container has last started, ended or changed its health.
        self.last_news = 0.0
        # By pod, how often its container was asked to restart.
        self._requests = Counter[str]()

    def _container_id(self, pod):
        return f"sim://{pod.uid}-{self._requests[pod.uid]}"

    async def _sync_pods(self):
        for pod in self._pods.all():
            is_named = f'"{self._container_id(pod)}"' in pod.metadata.annotations.get(_RESTART_REQUEST, "")
            if is_named and pod.uid in self._starting:
                self._starting[pod.uid].cancel()
                await self._tell(pod, self._ended(0, reason="Restarted"))
                self._requests[pod.uid] += 1
                self._starting[pod.uid] = self.process.start(self._start_again(pod))
        await super()._sync_pods()

    async def _start_again(self, pod):
        await asyncio.sleep(_RESTART_TIME)
        await self._start(pod)

    async def _start_container(self, pod):
        self.last_news = self._rig.clock.monotonic()
        await asyncio.sleep(_PULL_TIME if _image_of(pod)[0] == "web" else 0)
        await super()._start_container(pod)

    def _open(self, pod, mounts):
        shared = [mount for mount in mounts if mount.database.endswith(":/shared")]
        for mount in (mount for mount in shared if not names_in(mount.directory)):
            (mount.directory / f"from-{_image_of(pod)[0]}").touch()
        return [mount for mount in mounts if mount not in shared]

    async def _report(self, pod):
        if _image_of(pod)[0] in TASKS:
            await self._run_task(pod)
        elif self._is_bad(pod):
            self._write(pod, DAMAGE)
            # It is reported as a crash loop from then on, which is all that a command can see of it.
            await self._tell(pod, {"waiting": {"reason": "CrashLoopBackOff"}}, restarts=2, last=self._ended(1))
        elif check := self._health_check(pod):
            await self._tell(pod, running := self._running())
            await asyncio.sleep(_HEALTH_CHECK_TIME)
            if "false" not in check:
                await self._tell(pod, running, is_ready=True)
        else:
            await self._tell(pod, self._running(), is_ready=True)
        # If this returned, the agent would start the pod again whenever that is not ready.
        await asyncio.Event().wait()

    def _is_bad(self, pod):
        names = (volume.config_map.name for volume in pod.spec.volumes if volume.config_map is not None)
        code = (self._rig.client.read(resources.CONFIG_MAPS, name, pod.namespace) or {} for name in names)
        texts = (pod.spec.containers[0].image, *(text for each in code for text in each.get("data", {}).values()))
        return any(text.endswith("-bad") for text in texts)

    def _health_check(self, pod):
        document = self._rig.client.read(resources.PODS, pod.name, pod.namespace)
        return document and document["spec"]["containers"][0].get("readinessProbe", {}).get("exec", {}).get("command")

    # --- tasks

    async def _run_task(self, pod):
        last = None
        for restarts in itertools.count():
            await self._tell(pod, self._running(), is_ready=True, restarts=restarts, last=last)
            await asyncio.sleep(_TASK_TIME)
            self.runs.append((_image_of(pod)[0], code := self._work(pod)))
            self._rig.history.tell(f"    {pod.name} exits with {code}")
            ended = self._ended(code)
            if pod.spec.restart_policy == "Never" or (pod.spec.restart_policy == "OnFailure" and not code):
                await self._tell(pod, ended, restarts=restarts, last=last, phase="Failed" if code else "Succeeded")
            elif finished_pods.is_final(pod.metadata.annotations, code, restarts):
                await self._tell(pod, ended, restarts=restarts, last=last, reason=finished_pods.FINISHED)
            elif restarts + 1 == _MAX_RUNS:
                await self._tell(pod, {"waiting": {"reason": "CrashLoopBackOff"}}, restarts=restarts, last=ended)
            else:
                last = ended
                continue
            return

    def _work(self, pod):
        """Return a task's exit code."""
        (role, tag), rows = _image_of(pod), [name for folder in self._databases(pod) for name in names_in(folder)]
        if role == "smoke":
            return 3 if DAMAGE in rows else 0
        release, _, fault = tag.partition("-")
        schemas = (int(name.removeprefix(SCHEMA)) for name in rows if name.startswith(SCHEMA))
        if fault == "fails" or max(schemas, default=0) > int(release):
            return 1
        self._write(pod, f"{SCHEMA}{release}", *[DAMAGE] * (fault == "damages"))
        return 0

    def _databases(self, pod):
        mounts = (mount for container in self._machine.containers.values() for mount in container.mounts)
        return [mount.directory for mount in mounts if mount.database == f"{pod.namespace}:/rows"]

    def _write(self, pod, *names):
        for folder, name in itertools.product(self._databases(pod), names):
            (folder / name).touch()

    # --- a pod's status

    def _running(self):
        return {"running": {"startedAt": rfc3339(self._rig.clock.now())}}

    def _ended(self, code, **fields):
        now = self._rig.clock.now()
        times = {"startedAt": rfc3339(now), "finishedAt": rfc3339(now + timedelta(seconds=1))}
        return {"terminated": {"exitCode": code, **times, **fields}}

    async def _tell(self, pod, state, *, is_ready=False, restarts=0, last=None, **fields):
        self.last_news, container = self._rig.clock.monotonic(), pod.spec.containers[0]
        # A merge patch replaces a list as a whole.
        own = {
            "name": container.name, "image": container.image, "imageID": "", "containerID": self._container_id(pod),
            "ready": is_ready, "restartCount": restarts, "state": state, "lastState": last or {},
        }  # fmt: skip
        conditions = [{"type": "Ready", "status": str(is_ready)}]
        status = {"phase": "Running", "containerStatuses": [own], "conditions": conditions, **fields}
        patch = {"metadata": {"uid": pod.uid}, "status": status}
        with contextlib.suppress(StatusError):
            await self.client.patch(resources.PODS, pod.name, patch, pod.namespace, subresource="status")
