"""Plays scenarios on one node, many at once and in lockstep, since a restart of the agent concerns them all.

A step has an `op`, and with `restart: true` it is done while the agent is dead:

    create     pod (see pods.py), static
    run        container, command    a shell command in its main process, such as `exit 1`
    probe      container, kind, passes
    patch      body, subresource     a strategic merge patch of the pod
    config     data                  sets the ConfigMap and the Secret `$NAME`
    login      password              sets the pull secret `$NAME-login` for `$REGISTRY`
    debug      container             adds an ephemeral container
    sandbox                          kills the sandbox's process
    pressure                         restarts the agent with a threshold of memory that the node cannot meet
    delete     grace
    wait

`seconds` is the least time that a node may take to show the step's effect, if that is more than a moment.
Scenarios with `pressure` have the node to themselves and take that step together; the order of their evictions counts.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import itertools
import json
import os
import time
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import aiohttp

from node.agent.nodestatus.machine_info import meminfo
from tests.compare.diff import judge
from tests.compare.node import observations, pods
from tests.compare.node.nodes import MEMORY_THRESHOLD, Node
from tests.compare.scenario import Result, Scenario, Step
from tests.lab.runtime.registry import AUTH

# Seconds without any change after which a node is at rest; the longer one is for a node that differs from its guide.
_QUIET, _QUIET_WHILE_DIFFERENT = 5.0, 15.0
# For a node that has more to do and does nothing: longer than the second back-off.
_STUCK = 25.0
_POLL_INTERVAL = 1.5
# What stays allocatable under pressure: less than any machine uses, and more than the scenarios request.
_ALLOCATABLE_MIB = 400
_PATCH = {"Content-Type": "application/strategic-merge-patch+json"}


@dataclass
class _Game:
    """One scenario on one node."""

    scenario: Scenario
    guide: Result | None
    name: str
    folder: Path
    static: dict[str, Any] | None = None
    result: Result = field(default_factory=list)
    # What became of the latest step.
    answer: Any = None

    @property
    def step(self) -> Step | None:
        return next(iter(self.scenario.steps[len(self.result) :]), None)

    @property
    def init_containers(self) -> list[str]:
        spec: dict[str, Any] = next((step.get("pod", {}) for step in self.scenario.steps if step["op"] == "create"), {})
        return [container.get("name", "") for container in spec.get("initContainers", ())]


class NodeSide:
    """A `tests.compare.scenario.Side`."""

    def __init__(self, node: Node, session: aiohttp.ClientSession, folder: Path, width: int) -> None:
        self._node, self._session, self._folder, self._width = node, session, folder, width
        self._batches = itertools.count()
        self._namespace = ""

    async def __call__(
        self, scenarios: Sequence[Scenario], guides: Sequence[Result] | None, patient: bool
    ) -> list[Result]:
        # Those that restart the agent at the same step go together.
        order = sorted(range(len(scenarios)), key=lambda i: [bool(s.get("restart")) for s in scenarios[i].steps])
        results: dict[int, Result] = {}
        groups = [[i for i in order if _has_pressure(scenarios[i]) is pressure] for pressure in (False, True)]
        for batch in (group[i : i + self._width] for group in groups for i in range(0, len(group), self._width)):
            self._namespace = f"{self._node.name}-{next(self._batches)}"
            games = {
                i: _Game(scenarios[i], guides[i] if guides else None, f"p{i}x", self._folder / self._namespace / str(i))
                for i in batch
            }
            await self._play(list(games.values()), 2.0 if patient else 1.0)
            results |= {index: game.result for index, game in games.items()}
            print(f"{self._node.name}: {len(results)} of {len(scenarios)} played", flush=True)
        return [results[index] for index in range(len(scenarios))]

    async def _play(self, games: list[_Game], patience: float) -> None:
        async with self._session.post("/api/v1/namespaces", json={"metadata": {"name": self._namespace}}) as response:
            response.raise_for_status()
        while await self._call("GET", "serviceaccounts/default") != 200:  # noqa: ASYNC110 - no watch for one wait
            await asyncio.sleep(0.2)
        while waiting := [(game, step) for game in games if (step := game.step) is not None]:
            turn = min(_turn(step) for _, step in waiting)
            due = [(game, step) for game, step in waiting if _turn(step) == turn]
            restart = any(turn)
            if restart:
                await asyncio.to_thread(self._node.kill_agent)
            for game, step in due:
                game.answer = await self._do(game, self._filled(game, step))
            if restart:
                await asyncio.to_thread(self._node.start_agent)
            least = max(10.0 if restart else 0.0, *(step.get("seconds", 0) for _, step in due))
            await self._settle([game for game, _ in due], least, patience)
        await self._clear(games)
        if _has_pressure(games[0].scenario):
            await asyncio.to_thread(self._node.kill_agent)
            self._node.set_memory_threshold(MEMORY_THRESHOLD)
            await asyncio.to_thread(self._node.start_agent)

    def _filled(self, game: _Game, step: Step) -> Step:
        filled: Step = json.loads(
            json.dumps(step).replace("$NAME", game.name).replace("$REGISTRY", self._node.registry)
        )
        return filled

    async def _call(self, method: str, path: str, body: Any = None) -> int:
        url = f"/api/v1/namespaces/{self._namespace}/{path}"
        async with self._session.request(method, url, json=body, headers=_PATCH if method == "PATCH" else {}) as answer:
            await answer.read()
            return answer.status

    async def _list(self, plural: str) -> list[dict[str, Any]]:
        async with self._session.get(f"/api/v1/namespaces/{self._namespace}/{plural}", raise_for_status=True) as answer:
            return list((await answer.json())["items"])

    def _pod_name(self, game: _Game) -> str:
        return game.name if game.static is None else f"{game.name}-{self._node.name}"

    async def _do(self, game: _Game, step: Step) -> Any:
        """Do a step; returns the API's status code, or whether the container was there."""
        path = f"pods/{self._pod_name(game)}"
        match step["op"]:
            case "create":
                return await self._create(game, step)
            case "run":
                return _send(game.folder / f"{step['container']}.fifo", step["command"])
            case "probe" if game.folder.exists():
                file = game.folder / f"{step['container']}.{step['kind']}"
                file.touch() if step["passes"] else file.unlink(missing_ok=True)
            case "patch":
                return await self._call("PATCH", f"{path}/{step.get('subresource', '')}".rstrip("/"), step["body"])
            case "config" | "login":
                return [await self._put(plural, body) for plural, body in self._sources(game, step)]
            case "debug" if game.folder.exists():
                _make_fifo(game.folder, step["container"])
                body = {"spec": {"ephemeralContainers": [pods.complete(step["container"])]}}
                return await self._call("PATCH", f"{path}/ephemeralcontainers", body)
            case "sandbox":
                await self._node.kill_sandbox(self._pod_name(game))
            case "pressure":
                self._node.set_memory_threshold(f"{meminfo()['MemTotal'] // 2**20 - _ALLOCATABLE_MIB}Mi")
            case "delete" if game.static is not None:
                (self._node.static_pods / f"{game.name}.json").unlink(missing_ok=True)
            case "delete":
                return await self._call("DELETE", path, {"gracePeriodSeconds": step.get("grace")})
        return None

    async def _create(self, game: _Game, step: Step) -> int | None:
        game.folder.mkdir(parents=True, exist_ok=True)
        game.folder.chmod(0o777)
        pod = pods.manifest(game.name, self._node.name, step["pod"], game.folder)
        for container in (*pod["spec"].get("initContainers", ()), *pod["spec"].get("containers", ())):
            _make_fifo(game.folder, container)
        if not step.get("static"):
            # The object stays after its deletion, with its last status.
            pod["metadata"]["finalizers"] = [pods.FINALIZER]
            return await self._call("POST", "pods", pod)
        pod["metadata"]["namespace"] = self._namespace
        game.static = pod
        (game.folder / "pod").write_text(json.dumps(pod))
        (game.folder / "pod").rename(self._node.static_pods / f"{game.name}.json")
        return None

    def _sources(self, game: _Game, step: Step) -> list[tuple[str, dict[str, Any]]]:
        if step["op"] == "config":
            metadata = {"metadata": {"name": game.name}}
            return [
                ("configmaps", {**metadata, "data": step["data"]}),
                ("secrets", {**metadata, "stringData": step["data"]}),
            ]
        auth = base64.b64encode(f"{AUTH['username']}:{step['password']}".encode()).decode()
        data = {".dockerconfigjson": json.dumps({"auths": {self._node.registry: {"auth": auth}}})}
        secret = {"metadata": {"name": f"{game.name}-login"}, "type": "kubernetes.io/dockerconfigjson"}
        return [("secrets", {**secret, "stringData": data})]

    async def _put(self, plural: str, body: dict[str, Any]) -> int:
        code = await self._call("POST", plural, body)
        return await self._call("PUT", f"{plural}/{body['metadata']['name']}", body) if code == 409 else code

    async def _settle(self, games: list[_Game], least: float, patience: float) -> None:
        """Wait until nothing has changed for a while in any of the games, which allows for a busy machine."""
        began = changed = time.monotonic()
        before: list[dict[str, Any]] = []
        while True:
            await asyncio.sleep(_POLL_INTERVAL)
            seen, now = await self._observe(games), time.monotonic()
            if seen != before:
                before, changed = seen, now
            guides = [game.guide[len(game.result)] for game in games if game.guide]
            if guides:
                differs = any(judge([guide], [one]).unexplained for guide, one in zip(guides, seen, strict=True))
                quiet = _QUIET_WHILE_DIFFERENT if differs else _QUIET
            else:
                quiet = _QUIET
            statuses = (observation["status"] for one in seen for observation in one.values())
            evicting = any(game.step and game.step["op"] == "pressure" for game in games)
            if evicting or any(status and observations.is_changing(status) for status in statuses):
                quiet = _STUCK
            if (now - changed >= quiet * patience and now - began >= least + _QUIET) or now - began > 20 * _STUCK:
                break
        for game, one in zip(games, seen, strict=True):
            game.result.append(one)

    async def _observe(self, games: list[_Game]) -> list[dict[str, Any]]:
        by_name = {pod["metadata"]["name"]: pod for pod in await self._list("pods")}
        events, listed = defaultdict(list), await self._list("events")
        for event in listed:
            events[event["involvedObject"]["name"]].append(event)
        async with self._session.get(f"/api/v1/nodes/{self._node.name}", raise_for_status=True) as answer:
            node = await answer.json()
        seen = []
        for game in games:
            name = self._pod_name(game)
            log = game.folder / "log"
            one = {
                "answer": game.answer,
                "status": observations.status_of(by_name[name]) if name in by_name else None,
                "events": observations.events_of(events[name]),
                "history": observations.history_of(log.read_text() if log.exists() else "", game.init_containers),
                "reports": {path.stem: path.read_text().splitlines() for path in game.folder.glob("*.report")},
            }
            done = game.scenario.steps[: len(game.result) + 1]
            if done[-1]["op"] == "pressure":
                one["pressure"] = observations.pressure_of(node, listed, name)
            text = json.dumps(observations.classified(one, done))
            uid = by_name[name]["metadata"]["uid"] if name in by_name else "$UID"
            names = {uid: "$UID", name: "$NAME", game.name: "$NAME", self._namespace: "$NAMESPACE"}
            for actual, placeholder in {**names, self._node.registry: "$REGISTRY"}.items():
                text = text.replace(actual, placeholder)
            seen.append(json.loads(text))
        return seen

    async def _clear(self, games: list[_Game]) -> None:
        for path in self._node.static_pods.iterdir():
            path.unlink()
        for game in games:
            await self._call("PATCH", f"pods/{game.name}", {"metadata": {"finalizers": None}})
        await self._call("DELETE", "pods", {"gracePeriodSeconds": 1})
        deadline = time.monotonic() + 12 * _STUCK
        while await self._list("pods") and time.monotonic() < deadline:  # noqa: ASYNC110 - as above
            await asyncio.sleep(_POLL_INTERVAL)


def _has_pressure(scenario: Scenario) -> bool:
    return any(step["op"] == "pressure" for step in scenario.steps)


def _turn(step: Step) -> tuple[bool, bool]:
    """Steps that need no restart go first, so that one restart serves as many as possible. Pressure comes last."""
    return step["op"] == "pressure", step["op"] != "pressure" and bool(step.get("restart"))


def _make_fifo(folder: Path, container: dict[str, Any]) -> None:
    path = folder / f"{container.get('name')}.fifo"
    with contextlib.suppress(FileExistsError):
        os.mkfifo(path)
    path.chmod(0o666)


def _send(fifo: Path, command: str) -> bool:
    try:
        descriptor = os.open(fifo, os.O_WRONLY | os.O_NONBLOCK)
    except OSError:
        return False
    with os.fdopen(descriptor, "w") as file:
        file.write(f"{command}\n")
    return True
