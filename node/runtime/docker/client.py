"""Calls a Docker engine in the version of the API that it has, and notes when it is unavailable.

docker-py makes the calls, in threads (`calls.py`). aiohttp opens the streams, and makes the two most frequent reads
(`stream_client.py`).
"""

from __future__ import annotations

import asyncio
import contextlib
import platform
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, TypeVar

from kybern.config.models import DockerRuntime as DockerConfig
from node.runtime import pod_cgroups
from node.runtime.docker import calls, convert, timeouts
from node.runtime.docker.caller import Caller
from node.runtime.docker.endpoint import Endpoint
from node.runtime.docker.errors import EngineError, deadline_error, unavailable_error
from node.runtime.docker.stream_client import StreamClient
from node.runtime.interface import (
    ContainerRuntimeError,
    RuntimeVersion,
)

T = TypeVar("T")

# The pool starts a thread only when none is idle. The limit is far above what the pods of a node wait for at one time,
# so that no call queues behind those of containers that hang or take long to stop.
_MAX_THREADS = 4096
_MAX_IDLE_CALLERS = 8
# Until the engine has told its version, the client needs some version, although those calls have none in their path.
_FIRST_API = "1.41"
_ANNOTATIONS_API = (1, 43)
_RECURSIVE_API = (1, 44)
_RECURSIVE_KERNEL = (5, 12)


class EngineClient:
    """The connections to one engine, and what it has said of itself."""

    def __init__(self, config: DockerConfig) -> None:
        self._config = config
        self._endpoint = Endpoint.parse(config.endpoint)
        self.streams = StreamClient(self._endpoint)
        self._pool = ThreadPoolExecutor(_MAX_THREADS, thread_name_prefix="docker")
        self._idle: list[Caller] = []
        self._busy: set[Caller] = set()
        self._api = _FIRST_API
        # After an outage `_api` keeps its value, because pods that are starting meanwhile still read it.
        self._is_api_known = False
        self._version = ""
        self._server_header = ""
        # 0 until the engine has answered.
        self.cgroup_version = 0
        self._systemd_cgroups = False

    async def version(self) -> RuntimeVersion:
        """Ask the engine, and note which version of the API to use.

        For `/version` the engine starts two programs, so that is asked only when a ping shows another engine.
        """
        server = await self._in_thread(calls.ping, (), timeouts.HEALTH)
        if not self._is_api_known or not server or server != self._server_header:
            self._is_api_known = False
            response = await self._in_thread(calls.version, (), timeouts.HEALTH)
            self._api = convert.api_version(response["ApiVersion"], response.get("MinAPIVersion", ""))
            self._version, self._server_header, self._is_api_known = response["Version"], server, True
        if self.cgroup_version == 0:
            info = await self._in_thread(calls.info, (), timeouts.REQUEST)
            self.cgroup_version = int(info.get("CgroupVersion") or 1)
            self._systemd_cgroups = info.get("CgroupDriver") == "systemd"
        name, version = "docker", self._version
        return RuntimeVersion(name, version, self.cgroup_version, self.recursive_read_only, self.cgroup_parent)

    @property
    def cgroup_parent(self) -> str:
        """The control group above all pods."""
        return self._config.cgroup_parent or pod_cgroups.default_parent(systemd=self._systemd_cgroups)

    @property
    def has_annotations(self) -> bool:
        """Whether it passes a container's annotations to containerd, as it does since Engine 24."""
        return convert.version_tuple(self._api) >= _ANNOTATIONS_API

    @property
    def recursive_read_only(self) -> bool:
        """Since Engine 25, with a kernel that has mount_setattr(2)."""
        api, kernel = convert.version_tuple(self._api), convert.version_tuple(platform.release())
        return api >= _RECURSIVE_API and kernel >= _RECURSIVE_KERNEL

    async def call(self, work: Callable[..., T], *arguments: Any, seconds: float = timeouts.REQUEST) -> T:
        """Run a function of `calls.py` with a docker-py client, in a thread, within `seconds`.

        A timeout or a cancellation closes the call's connection, which frees its thread.
        """
        await self.api_version()
        return await self._in_thread(work, arguments, seconds)

    async def api_version(self) -> str:
        """The version of the API that both sides have; asks the engine if it is not known."""
        if not self._is_api_known:
            await self.version()
        return self._api

    async def versioned(self, path: str) -> str:
        """A path of the API, with its version."""
        return f"/v{await self.api_version()}{path}"

    async def get(self, path: str, query: Mapping[str, Any] | None = None) -> Any:
        """Make one of the reads that follow every change of a pod: a list of containers, or an inspection.

        They are most of all requests. Through docker-py, a pod costs the agent a third more CPU time.
        """
        try:
            return await self.streams.get(await self.versioned(path), query)
        except ContainerRuntimeError as failure:
            if failure.unavailable:
                self._is_api_known = False
            raise

    async def close(self) -> None:
        """End the calls and their threads, and close the connections."""
        self._pool.shutdown(wait=False)
        for caller in self._busy:
            caller.abort()
        while self._idle:
            self._idle.pop().close()
        await self.streams.close()

    async def _in_thread(self, work: Callable[..., T], arguments: tuple[Any, ...], seconds: float) -> T:
        caller = self._take_caller()
        try:
            running = self._pool.submit(caller.run, work, *arguments)
        except RuntimeError as error:
            # If no thread could be started, the call is queued all the same, and must not be made later.
            caller.abort()
            caller.close()
            raise unavailable_error("cannot be called", error) from error
        self._busy.add(caller)
        try:
            async with asyncio.timeout(seconds):
                return await asyncio.wrap_future(running)
        except TimeoutError as error:
            self._is_api_known = False
            raise deadline_error(seconds, f"the call {work.__name__}") from error
        except ContainerRuntimeError as failure:
            if failure.unavailable:
                # The engine may come back as another version.
                self._is_api_known = False
            raise
        finally:
            self._release(caller, running)

    def _take_caller(self) -> Caller:
        while self._idle:
            if (caller := self._idle.pop()).api == self._api:
                return caller
            caller.close()
        return Caller(self._endpoint, self._api)

    def _release(self, caller: Caller, running: Future[T]) -> None:
        self._busy.remove(caller)
        if running.done() and not caller.is_aborted and len(self._idle) < _MAX_IDLE_CALLERS:
            self._idle.append(caller)
        else:
            caller.abort()
            running.add_done_callback(lambda _: caller.close())


@contextlib.contextmanager
def with_reason(reason: str, *, gone: bool | None = None) -> Iterator[None]:
    """Attach the reason for the pod's status to an engine error."""
    try:
        yield
    except EngineError as error:
        raise ContainerRuntimeError(str(error), reason=reason, gone=error.gone if gone is None else gone) from error
