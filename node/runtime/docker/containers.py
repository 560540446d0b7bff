"""Lists, starts, stops and removes a Docker engine's containers, sandboxes included.

All state is in the engine's labels. The cache here holds only what cannot change while a container stays in one state,
and is rebuilt after a restart.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from kybern.clock import Clock
from node.runtime.docker import calls, convert, timeouts
from node.runtime.docker import config as docker_config
from node.runtime.docker.client import EngineClient, with_reason
from node.runtime.docker.errors import ConnectionLostError, EngineError, unavailable_error
from node.runtime.docker.streams import json_lines
from node.runtime.interface import (
    ContainerRuntimeError,
    ContainerState,
    RuntimeEvent,
)
from node.runtime.processes import kill_all

# The kernel's report that memory ran out may come after the exit that it caused.
_SETTLE_TIME = timedelta(seconds=5)
_KILLED = 137
# Seconds between signals to a container whose exit was missed. The engine waits 10 s after each.
_SIGNAL_INTERVAL = 30.0
_STATE_AFTER = {"start": ContainerState.RUNNING, "die": ContainerState.EXITED, "destroy": None}


class Containers:
    """Descriptions are the engine's JSON, which `convert.py` reads."""

    def __init__(self, client: EngineClient, clock: Clock) -> None:
        self._client = client
        self._clock = clock
        # Containers during whose start the engine died. It calls them created, although they may have run.
        self.interrupted: set[str] = set()
        # The containers that `end_failed_start` has dealt with.
        self._ended_starts: set[str] = set()
        # When each container was signalled. See `_report_missed_exit`.
        self._signalled: dict[str, float] = {}
        # By kind: what was inspected, under the state that it was in. See `_is_settled`.
        self._inspect_cache: dict[str, dict[str, dict[str, Any]]] = {
            docker_config.KIND_SANDBOX: {},
            docker_config.KIND_CONTAINER: {},
        }

    async def start(self, container_id: str) -> None:
        """Start a container that was created."""
        # The version is asked first, because a connection that is lost meanwhile has interrupted no start.
        await self._client.api_version()
        try:
            with with_reason("RunContainerError"):
                await self._client.call(calls.start, container_id, seconds=timeouts.START)
        except ConnectionLostError:
            self.interrupted.add(container_id)
            raise
        finally:
            # See `_inspect_created`.
            self._inspect_cache[docker_config.KIND_CONTAINER].pop(container_id, None)

    async def end_failed_start(self, container_id: str) -> None:
        """Kill what runs of a container that has never started according to the engine.

        If the engine or its containerd dies during a start, the process may run unseen, and beside its successor.
        """
        if container_id not in self._ended_starts:
            await asyncio.to_thread(kill_all, [container_id])
            self._ended_starts.add(container_id)

    async def sandbox_if_exists(self, sandbox_id: str) -> dict[str, Any] | None:
        """Like `sandbox`; None if it is gone."""
        return self._inspect_cache[docker_config.KIND_SANDBOX].get(sandbox_id) or await self.inspect_if_exists(
            sandbox_id
        )

    async def sandbox(self, sandbox_id: str) -> dict[str, Any]:
        """What is known of a sandbox, from the cache if possible."""
        cached = self._inspect_cache[docker_config.KIND_SANDBOX].get(sandbox_id)
        return cached if cached is not None else await self.inspect(sandbox_id)

    async def stop(self, container_id: str, grace_seconds: float) -> None:
        """Stop a container, unless it is gone."""
        seconds = docker_config.stop_seconds(grace_seconds)
        await self._client.call(calls.stop, container_id, seconds, seconds=seconds + timeouts.START)
        # The engine may answer before its list shows the exit.
        for cache in self._inspect_cache.values():
            cache.pop(container_id, None)

    async def remove(self, container_id: str) -> None:
        """Remove a container by force, unless it is gone."""
        await self._client.call(calls.remove, container_id, seconds=timeouts.START)
        self.interrupted.discard(container_id)
        self._ended_starts.discard(container_id)
        for kind in self._inspect_cache.values():
            kind.pop(container_id, None)

    async def find(self, filters: Mapping[str, Any]) -> list[dict[str, Any]]:
        """The list's entries of all containers that match, running or not."""
        return list(await self._client.get("/containers/json", {"all": 1, "filters": json.dumps(filters)}))

    async def inspect(self, container_id: str) -> dict[str, Any]:
        """The parts of a container's description that are used."""
        inspected = await self._client.get(f"/containers/{container_id}/json")
        # The rest, several kilobytes each, is of no use here.
        config = {key: inspected["Config"].get(key) for key in ("Labels", "Tty", "StdinOnce")}
        return {**{key: inspected[key] for key in ("Id", "Created", "Image", "State", "LogPath")}, "Config": config}

    async def inspect_all(self, kind: str, uid: str = "") -> list[dict[str, Any]]:
        """The descriptions of all containers of a kind, or of those of one pod."""
        listed = await self.find(docker_config.label_filter(kind, **({"pod-uid": uid} if uid else {})))
        cache = self._inspect_cache[kind]
        if not uid:
            for gone in cache.keys() - {item["Id"] for item in listed}:
                del cache[gone]
        return [cached for item in listed if (cached := await self._inspect_cached(kind, item))]

    async def inspect_if_exists(self, container_id: str) -> dict[str, Any] | None:
        """Like `inspect`; None if it is gone."""
        try:
            return await self.inspect(container_id)
        except EngineError as error:
            if error.gone:
                return None
            raise

    def remember(self, kind: str, inspected: dict[str, Any]) -> None:
        """Cache a description, if it holds for as long as its state does."""
        if self._is_settled(inspected["State"]):
            self._inspect_cache[kind][inspected["Id"]] = inspected

    async def events(self, since: str) -> AsyncIterator[RuntimeEvent]:
        """Starts, exits and removals since then (seconds since 1970). Each drops its container from the cache."""
        filters = {"type": ["container"], "event": list(_STATE_AFTER), "label": [docker_config.KIND]}
        path = await self._client.versioned("/events")
        query = {"since": since, "filters": json.dumps(filters)}
        async with self._client.streams.open("GET", path, query, answer_seconds=timeouts.HEALTH) as body:
            lines = json_lines(body)
            while (event := await self._next_event(lines)) is not None:
                actor = event.get("Actor") or {}
                for cache in self._inspect_cache.values():
                    cache.pop(actor.get("ID", ""), None)
                pod = convert.pod_of(actor.get("Attributes") or {})
                if pod is not None:
                    yield RuntimeEvent(pod, actor.get("ID", ""), _STATE_AFTER.get(event.get("Action", "")))
        raise unavailable_error("has ended its events")

    async def _next_event(self, lines: AsyncIterator[Any]) -> Any:
        """The next event, or None at the end. During a silence, the engine must show that it does not hang."""
        waiting = asyncio.ensure_future(anext(lines, None))
        try:
            while not (await asyncio.wait({waiting}, timeout=timeouts.EVENTS_IDLE))[0]:
                await self._client.version()
            return waiting.result()
        finally:
            waiting.cancel()
            await asyncio.gather(waiting, return_exceptions=True)

    async def ended(self, container_id: str) -> None:
        """Wait until the container has exited or is gone, even across engine restarts."""
        while True:
            try:
                path = await self._client.versioned(f"/containers/{container_id}/wait")
                # This wait lasts as long as somebody follows the log, so it must not hold a thread.
                query = {"condition": "not-running"}
                async with self._client.streams.open("POST", path, query, answer_seconds=None) as body:
                    async for _ in body:
                        pass
            except ContainerRuntimeError as failure:
                if not failure.unavailable:
                    return
                await asyncio.sleep(timeouts.HEALTH)
            else:
                return

    async def stats(self, container_id: str) -> tuple[int, int] | None:
        """Nanoseconds of CPU and bytes of working set, as the engine has them."""
        try:
            inspected = await self._client.call(calls.stats, container_id)
            memory = inspected["memory_stats"]
            details = memory.get("stats") or {}
            inactive = details.get("total_inactive_file") or details.get("inactive_file") or 0
            return int(inspected["cpu_stats"]["cpu_usage"]["total_usage"]), max(0, int(memory["usage"]) - int(inactive))
        except (EngineError, KeyError):
            # It has ended meanwhile: no figures.
            return None

    async def _inspect_cached(self, kind: str, listed: Mapping[str, Any]) -> dict[str, Any] | None:
        cached = self._inspect_cache[kind].get(listed["Id"])
        if cached is not None and cached["State"]["Status"] == listed["State"]:
            await self._report_missed_exit(cached)
            return cached
        if kind == docker_config.KIND_CONTAINER and listed["State"] == "created":
            return await self._inspect_created(listed)
        inspected = await self.inspect_if_exists(listed["Id"])
        if inspected is not None:
            self.remember(kind, inspected)
        return inspected

    async def _inspect_created(self, listed: Mapping[str, Any]) -> dict[str, Any] | None:
        """The engine locks a container while it starts, and a start can hang on the image's files or on a mount.

        Every pod waits for this read, so the list's entry stands in until the state changes or the start returns.
        """
        try:
            async with asyncio.timeout(timeouts.LOCKED):
                return await self.inspect_if_exists(listed["Id"])
        except TimeoutError:
            # The list has whole seconds; it must not seem older than what ended before it.
            created = datetime.fromtimestamp(listed["Created"] + 1, UTC).isoformat().replace("+00:00", "Z")
            stand_in = {"Id": listed["Id"], "Created": created, "Image": listed["ImageID"], "LogPath": ""}
            stand_in |= {"State": {"Status": "created"}, "Config": {"Labels": listed["Labels"]}}
            self._inspect_cache[docker_config.KIND_CONTAINER][listed["Id"]] = stand_in
            return stand_in

    async def _report_missed_exit(self, inspected: Mapping[str, Any]) -> None:
        """The engine misses an exit while its containerd is down, until a signal finds no process.

        It waits after each such signal, and then collects the exit code. If two of these waits end together, the second
        finds nothing to collect and overwrites the code, with 255 or with 0. So only one may be under way.
        """
        container_id, pid = inspected["Id"], convert.pid_of(inspected)
        if pid <= 0 or Path(f"/proc/{pid}").exists():  # noqa: ASYNC240 - procfs does not block
            return
        now = self._clock.monotonic()
        self._signalled = {key: time for key, time in self._signalled.items() if now - time < _SIGNAL_INTERVAL}
        if container_id in self._signalled:
            return
        self._signalled[container_id] = now
        # Without an answer, the engine may still have taken the signal.
        with contextlib.suppress(ContainerRuntimeError):
            try:
                await self._client.call(calls.kill, container_id, "CONT", seconds=timeouts.HEALTH)
            except EngineError:
                self._signalled.pop(container_id, None)

    def _is_settled(self, state: Mapping[str, Any]) -> bool:
        """Whether nothing changes any more while the container stays in this state."""
        if state.get("Status") == "running":
            return True
        finished = convert.timestamp(state.get("FinishedAt", ""))
        if state.get("Status") != "exited" or finished is None:
            return False
        return state.get("ExitCode") != _KILLED or self._clock.now() - finished > _SETTLE_TIME
