"""Containers in memory: for tests of the agent, and for simulated clusters of thousands of nodes.

Time is the event loop's, so a whole scenario runs on virtual time (`kybern.clock.run_virtual`). What a container does
follows from its command (`node.runtime.fake.program`); tests add failures, exits and an engine that is gone. The fake
outlives an agent: a second agent on the same object adopts what runs.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import math
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from datetime import datetime
from pathlib import Path

from typing_extensions import override

from kybern.api.syntax.file_names import FileName, below
from kybern.clock import Clock
from node.runtime import image_root
from node.runtime.events import EventBroadcaster
from node.runtime.fake.program import Program, program
from node.runtime.interface import (
    Container,
    ContainerConfig,
    ContainerResources,
    ContainerRuntimeError,
    ContainerState,
    ContainerUsage,
    ExecResult,
    Image,
    ImageFiles,
    LogOptions,
    Output,
    ProcessOptions,
    ProcessStream,
    Runtime,
    RuntimeEvent,
    RuntimeVersion,
    Sandbox,
    SandboxConfig,
)
from node.runtime.logs.lines import LogLine, select

# Exit codes of a process that a signal ended: 128 and the signal's number.
TERMINATED = 143
KILLED = 137

OnExec = Callable[[Container, Sequence[str]], ExecResult | None]


@dataclass
class _FakeContainer:
    """A container with what the fake knows beyond the interface."""

    container: Container
    config: ContainerConfig
    program: Program
    log: list[LogLine] = field(default_factory=list)
    usage: tuple[int, int] = (0, 0)
    layer_bytes: int = 0
    timer: asyncio.TimerHandle | None = None
    # Replaced at every change, so that any number of waiters see each.
    changed: asyncio.Event = field(default_factory=asyncio.Event)

    def touch(self) -> None:
        self.changed.set()
        self.changed = asyncio.Event()


@dataclass(frozen=True)
class _FakeImageFiles:
    """Implements `ImageFiles` without threads, which virtual time does not wait for."""

    root: Path

    async def text(self, path: str) -> str:
        return image_root.read_text(self.root, path)

    async def folder(self, path: str) -> Path | None:
        return image_root.find_folder(self.root, path)


class FakeRuntime(Runtime):
    """`node.runtime.interface.Runtime` in memory.

    `start_seconds` is how long a container takes to start, `pull_seconds` an image to arrive. Every image can be
    pulled unless `fail_pull` says otherwise; `images` are there from the beginning. `on_exec` answers commands that are
    run in containers (None: the command's own words decide).
    """

    def __init__(
        self,
        clock: Clock,
        start_seconds: float = 0.1,
        *,
        pull_seconds: float = 0.0,
        images: Sequence[str] = (),
        on_exec: OnExec | None = None,
        name: str = "fake",
    ) -> None:
        self._clock = clock
        self._start_seconds = start_seconds
        self._pull_seconds = pull_seconds
        self._name = name
        self._numbers = 0
        self._sandboxes: dict[str, Sandbox] = {}
        self._containers: dict[str, _FakeContainer] = {}
        self._images: dict[str, Image] = {}
        self._pull_failures: dict[str, ContainerRuntimeError] = {}
        self._failures: defaultdict[str, list[ContainerRuntimeError]] = defaultdict(list)
        self._outage: ContainerRuntimeError | None = None
        self._changes = EventBroadcaster()
        self.on_exec = on_exec
        # By image id, what tests give an image: the `config` of its OCI configuration, and a directory as its files.
        self.image_configs: dict[str, Mapping[str, object]] = {}
        self.image_architectures: dict[str, str] = {}
        self.image_roots: dict[str, Path] = {}
        # Ids of the sandboxes for which `is_sandbox_unfit` holds.
        self.unfit_sandboxes: set[str] = set()
        # If a test sets it, each new container gets a folder there as its upper folder.
        self.upper_folders: Path | None = None
        # The commands of `exec_as` so far.
        self.commands: list[tuple[Sequence[str], ProcessOptions]] = []
        # The calls so far, as (method, subject).
        self.calls: list[tuple[str, str]] = []
        for reference in images:
            self.add_image(reference)

    # What tests do to it.

    def add_image(self, reference: str, user: str = "", size_bytes: int = 1_000_000) -> Image:
        """Put an image on the node."""
        digest = "sha256:" + hashlib.sha256(reference.encode()).hexdigest()
        self._images[reference] = Image(digest, (reference,), (f"{reference}@{digest}",), size_bytes, user)
        return self._images[reference]

    def fail(self, method: str, failure: ContainerRuntimeError, times: int = 1) -> None:
        """Make the next calls of a method fail, as in `fail("start_container", ContainerRuntimeError("no"))`."""
        self._failures[method] += [failure] * times

    def fail_pull(self, reference: str, message: str = "manifest unknown", *, heal: bool = False) -> None:
        """Make an image impossible to pull; `heal` takes that back."""
        if heal:
            self._pull_failures.pop(reference, None)
        else:
            self._pull_failures[reference] = ContainerRuntimeError(message, reason="ErrImagePull")

    def finish(self, container_id: str, exit_code: int = 0, reason: str = "", message: str = "") -> None:
        """Let a running container end by itself."""
        self._end(self._containers[container_id], exit_code, reason, message)

    def write(self, container_id: str, text: str) -> None:
        """Let a container write a line."""
        running = self._containers[container_id]
        running.log.append(LogLine(self._clock.now(), text.encode() + b"\n"))
        running.touch()

    def set_usage(self, container_id: str, cpu_nanoseconds: int, memory_working_set_bytes: int) -> None:
        """What a container uses from now on."""
        self._containers[container_id].usage = (cpu_nanoseconds, memory_working_set_bytes)

    def set_layer(self, container_id: str, layer_bytes: int) -> None:
        """How much a container has written into its own layer."""
        self._containers[container_id].layer_bytes = layer_bytes

    def kill_sandbox(self, sandbox_id: str) -> None:
        """Let a sandbox's process die."""
        self._sandbox_down(sandbox_id)

    def lose(self) -> None:
        """Simulate an outage: calls fail as unavailable and events end, but containers keep running."""
        self._outage = ContainerRuntimeError("the runtime does not answer", unavailable=True)
        self._changes.end(self._outage)

    def restore(self, *, kill: bool = False) -> None:
        """The engine is back; with `kill` everything that ran has died with it."""
        self._outage = None
        if kill:
            for running in self._containers.values():
                if running.container.state is ContainerState.RUNNING:
                    self._end(running, KILLED)
            for sandbox in self._sandboxes:
                self._sandbox_down(sandbox)

    def config(self, container_id: str) -> ContainerConfig:
        """What a container was made from."""
        return self._containers[container_id].config

    # node.runtime.interface.Runtime

    @override
    async def version(self) -> RuntimeVersion:
        self._enter("version")
        return RuntimeVersion(self._name, "1.0", 2)

    @override
    async def prepare(self) -> None:
        self._enter("prepare")

    @override
    async def sandboxes(self, uid: str = "") -> Sequence[Sandbox]:
        self._enter("sandboxes")
        return [sandbox for sandbox in self._sandboxes.values() if uid in ("", sandbox.pod.uid)]

    @override
    async def containers(self, uid: str = "") -> Sequence[Container]:
        self._enter("containers")
        return [running.container for running in self._containers.values() if uid in ("", running.container.pod.uid)]

    @override
    def events(self) -> AsyncIterator[RuntimeEvent]:
        changes = self._changes.subscribe()
        if self._outage is not None:
            self._changes.end(self._outage)
        return changes

    @override
    async def run_sandbox(self, config: SandboxConfig) -> Sandbox:
        self._enter("run_sandbox", config.pod.name)
        for other in self._sandboxes.values():
            if (other.pod, other.attempt) == (config.pod, config.attempt):
                raise ContainerRuntimeError(f"sandbox of {config.pod.name} exists", reason="CreatePodSandboxError")
        sandbox_id = self._id("sandbox")
        path = None if config.host_network else Path("/fake/netns") / sandbox_id[:12]
        sandbox = Sandbox(sandbox_id, config.pod, config.attempt, True, self._clock.now(), path)
        self._sandboxes[sandbox_id] = sandbox
        self._changes.publish(config.pod)
        return sandbox

    @override
    async def is_sandbox_unfit(self, sandbox_id: str) -> bool:
        return sandbox_id in self.unfit_sandboxes

    @override
    async def stop_sandbox(self, sandbox_id: str) -> None:
        self._enter("stop_sandbox", sandbox_id)
        self._sandbox_down(sandbox_id)

    @override
    async def remove_sandbox(self, sandbox_id: str) -> None:
        self._enter("remove_sandbox", sandbox_id)
        for running in [r for r in self._containers.values() if r.container.sandbox_id == sandbox_id]:
            self._remove(running)
        sandbox = self._sandboxes.pop(sandbox_id, None)
        if sandbox is not None:
            self._changes.publish(sandbox.pod)

    @override
    async def create_container(self, sandbox: Sandbox, config: ContainerConfig) -> str:
        self._enter("create_container", config.name)
        if not (current_sandbox := self._sandboxes.get(sandbox.id)) or not current_sandbox.ready:
            raise ContainerRuntimeError(
                "the sandbox is not running", reason="CreateContainerError", gone=current_sandbox is None
            )
        if (image := self._find(config.image_id or config.image)) is None:
            raise ContainerRuntimeError(f"no such image: {config.image}", reason="CreateContainerError")
        container_id = self._id("container")
        container = Container(
            id=container_id,
            sandbox_id=sandbox.id,
            pod=sandbox.pod,
            name=config.name,
            attempt=config.attempt,
            state=ContainerState.CREATED,
            image=config.image,
            image_id=image.id,
            created_at=self._clock.now(),
            labels=dict(config.labels),
        )
        self._containers[container_id] = _FakeContainer(container, config, program((*config.command, *config.args)))
        if self.upper_folders is not None:
            below(self.upper_folders, FileName(container_id)).mkdir(parents=True)
        return container_id

    async def upper_folder(self, container_id: str) -> Path | None:
        """See `DockerLike`."""
        self._enter("upper_folder", container_id)
        if self.upper_folders is None or container_id not in self._containers:
            return None
        return below(self.upper_folders, FileName(container_id))

    async def exec_as(self, container_id: str, command: Sequence[str], options: ProcessOptions) -> ExecResult:
        """See `DockerLike`."""
        self.commands.append((command, options))
        return await self.exec_sync(container_id, command, math.inf)

    @override
    async def start_container(self, container_id: str) -> None:
        self._enter("start_container", container_id)
        running = self._get(container_id)
        if running.container.state is ContainerState.RUNNING:
            return
        if running.container.state is not ContainerState.CREATED:
            raise ContainerRuntimeError("the container has ended", reason="RunContainerError")
        await asyncio.sleep(self._start_seconds)
        self._enter("start_container.late", container_id)
        running = self._get(container_id)
        self._set(running, state=ContainerState.RUNNING, started_at=self._clock.now())
        now = self._clock.now()
        running.log += [LogLine(now, line.encode() + b"\n") for line in running.program.output]
        waits = running.program.echoes and running.config.stdin
        if not waits and not math.isinf(running.program.seconds):
            loop = asyncio.get_running_loop()
            code = running.program.exit_code
            running.timer = loop.call_later(running.program.seconds, self._end, running, code)

    @override
    async def stop_container(self, container_id: str, grace_seconds: float) -> None:
        self._enter("stop_container", container_id)
        running = self._containers.get(container_id)
        if running is None or running.container.state is not ContainerState.RUNNING:
            return
        if not running.program.ignores_sigterm and grace_seconds > 0:
            self._end(running, TERMINATED)
            return
        await asyncio.sleep(grace_seconds)
        self._end(running, KILLED)

    @override
    async def remove_container(self, container_id: str) -> None:
        self._enter("remove_container", container_id)
        if container_id in self._containers:
            self._remove(self._containers[container_id])

    @override
    async def update_container(self, container_id: str, limits: ContainerResources) -> None:
        self._enter("update_container", container_id)
        running = self._get(container_id, running=True)
        running.config = replace(running.config, limits=limits)

    @override
    async def image(self, reference: str) -> Image | None:
        self._enter("image", reference)
        return self._find(reference)

    @override
    async def images(self) -> Sequence[Image]:
        self._enter("images")
        return list(self._images.values())

    @override
    async def image_directory(self) -> Path:
        self._enter("image_directory")
        return Path("/")

    @override
    async def layer_bytes(self) -> Mapping[str, int]:
        """`set_layer` says how much."""
        self._enter("layer_bytes")
        return {running.container.id: running.layer_bytes for running in self._containers.values()}

    @override
    async def pull_image(self, reference: str, auth: Mapping[str, str] | None = None) -> Image:
        self._enter("pull_image", reference)
        await asyncio.sleep(self._pull_seconds)
        if (failure := self._pull_failures.get(reference)) is not None:
            raise failure
        return self._find(reference) or self.add_image(reference)

    @override
    async def remove_image(self, image_id: str) -> None:
        self._enter("remove_image", image_id)
        if any(running.container.image_id == image_id for running in self._containers.values()):
            raise ContainerRuntimeError(f"image {image_id} is in use")
        self._images = {name: image for name, image in self._images.items() if image.id != image_id}

    async def export_image(self, reference: str, directory: Path) -> None:
        """There is one file, `reference`, with the name in it."""
        self._enter("export_image", reference)
        (directory / "reference").write_text(reference)

    async def image_config(self, image_id: str) -> bytes:
        """See `ImageReader`."""
        self._enter("image_config", image_id)
        architecture = self.image_architectures.get(image_id)
        return json.dumps({"config": self.image_configs.get(image_id), "architecture": architecture}).encode()

    @asynccontextmanager
    async def image_files(self, image_id: str, scratch: Path) -> AsyncIterator[ImageFiles]:
        """See `ImageReader`."""
        self._enter("image_files", image_id)
        yield _FakeImageFiles(self.image_roots.get(image_id, scratch))

    @override
    async def exec_sync(
        self, container_id: str, command: Sequence[str], timeout: float, *, is_hook: bool = False
    ) -> ExecResult:
        self._enter("exec_sync", container_id)
        running = self._get(container_id, running=True)
        if self.on_exec is not None and (result := self.on_exec(running.container, command)) is not None:
            return result
        process = program(command)
        await asyncio.sleep(min(process.seconds, timeout))
        if process.seconds > timeout:
            raise ContainerRuntimeError(f"the command has not ended after {timeout:g} s", reason="Timeout")
        return ExecResult(process.exit_code, _text(process))

    @override
    async def exec(self, container_id: str, command: Sequence[str], *, tty: bool, stdin: bool) -> ProcessStream:
        self._enter("exec", container_id)
        running = self._get(container_id, running=True)
        process = program(command)
        if self.on_exec is not None and (result := self.on_exec(running.container, command)) is not None:
            process = Program(0, result.exit_code, tuple(result.output.decode().splitlines()))
        return FakeProcess(process, stdin=stdin)

    @override
    async def attach(self, container_id: str, *, tty: bool, stdin: bool) -> ProcessStream:
        self._enter("attach", container_id)
        running = self._get(container_id, running=True)
        return FakeProcess(running.program, stdin=stdin)

    @override
    async def logs(self, container_id: str, options: LogOptions) -> AsyncIterator[bytes]:
        self._enter("logs", container_id)
        running = self._get(container_id)
        left = options.limit_bytes
        chunk, sent = select(running.log, options), len(running.log)
        while True:
            for line in chunk:
                data = line.render(options.timestamps)[:left]
                if left is not None:
                    left -= len(data)
                if data:
                    yield data
                if left == 0:
                    return
            while sent == len(running.log):
                if not options.follow or running.container.state is not ContainerState.RUNNING:
                    return
                await running.changed.wait()
            chunk, sent = running.log[sent:], len(running.log)

    @override
    async def usage(self) -> Sequence[ContainerUsage]:
        self._enter("usage")
        return [
            ContainerUsage(
                r.container.id, r.container.pod, r.container.name, *r.usage, r.container.started_at, r.container.image
            )
            for r in self._containers.values()
            if r.container.state is ContainerState.RUNNING
        ]

    @override
    async def close(self) -> None:
        self._changes.end(ContainerRuntimeError("the runtime was closed", unavailable=True))

    # Inside.

    def _enter(self, method: str, about: str = "") -> None:
        self.calls.append((method, about))
        if self._outage is not None:
            raise self._outage
        if self._failures[method]:
            raise self._failures[method].pop(0)

    def _id(self, kind: str) -> str:
        self._numbers += 1
        return hashlib.sha256(f"{self._name} {kind} {self._numbers}".encode()).hexdigest()

    def _get(self, container_id: str, *, running: bool = False) -> _FakeContainer:
        fake = self._containers.get(container_id)
        if fake is None:
            raise ContainerRuntimeError(f"no such container: {container_id}", gone=True)
        if running and fake.container.state is not ContainerState.RUNNING:
            raise ContainerRuntimeError(f"container {fake.container.name} is not running", reason="NotRunning")
        return fake

    def _find(self, reference: str) -> Image | None:
        for name, image in self._images.items():
            if reference in (name, image.id, *image.digests):
                return image
        return None

    def _set(
        self,
        running: _FakeContainer,
        *,
        state: ContainerState,
        started_at: datetime | None = None,
        exit_code: int | None = None,
        reason: str = "",
        message: str = "",
    ) -> None:
        finished = self._clock.now() if state is ContainerState.EXITED else None
        running.container = replace(
            running.container,
            state=state,
            started_at=started_at or running.container.started_at,
            finished_at=finished,
            exit_code=exit_code,
            reason=reason,
            message=message,
        )
        running.touch()
        self._changes.publish(running.container.pod)

    def _end(self, running: _FakeContainer, code: int, reason: str = "", message: str = "") -> None:
        if running.timer is not None:
            running.timer.cancel()
            running.timer = None
        if running.container.state is ContainerState.RUNNING:
            reason = reason or ("Completed" if code == 0 else "Error")
            self._set(running, state=ContainerState.EXITED, exit_code=code, reason=reason, message=message)

    def _remove(self, running: _FakeContainer) -> None:
        self._end(running, KILLED)
        self._containers.pop(running.container.id, None)
        running.touch()
        self._changes.publish(running.container.pod)

    def _sandbox_down(self, sandbox_id: str) -> None:
        sandbox = self._sandboxes.get(sandbox_id)
        if sandbox is not None and sandbox.ready:
            self._sandboxes[sandbox_id] = replace(sandbox, ready=False, network_namespace=None)
            self._changes.publish(sandbox.pod)


def _text(process: Program) -> bytes:
    return "".join(line + "\n" for line in process.output).encode()


class FakeProcess(ProcessStream):
    """An attached process: writes its lines and, if it is `cat`, echoes its input."""

    def __init__(self, process: Program, *, stdin: bool) -> None:
        self._program = process
        self._input: asyncio.Queue[bytes | None] = asyncio.Queue()
        self._ended = asyncio.Event()
        self.sizes: list[tuple[int, int]] = []
        if not stdin:
            self._input.put_nowait(None)

    @override
    async def output(self) -> AsyncIterator[Output]:
        if text := _text(self._program):
            yield Output(text)
        if self._program.echoes:
            while (data := await self._input.get()) is not None:
                yield Output(data)
        elif not math.isinf(self._program.seconds):
            await asyncio.sleep(self._program.seconds)
        else:
            await self._ended.wait()
        self._ended.set()

    @override
    async def write(self, data: bytes) -> None:
        self._input.put_nowait(data)

    @override
    async def close_stdin(self) -> None:
        self._input.put_nowait(None)

    @override
    async def resize(self, width: int, height: int) -> None:
        self.sizes.append((width, height))

    @override
    async def exit_code(self) -> int:
        await self._ended.wait()
        return self._program.exit_code

    @override
    async def close(self) -> None:
        self._input.put_nowait(None)
        self._ended.set()
