"""`kybern compose run`: runs one command of a service in a pod of its own.

A pod starts before anybody can attach to it, and what it writes until then is only in its log, where standard output
and standard error are mixed. So a shell script, the *gate*, holds the command back until the client has attached.

The command line first deploys the Secrets, claims and dependencies that the service needs, and then calls `run_once`.
That derives a pod from the service's workload, creates it, attaches to it, and returns the command's exit code. If the
image has no shell, or its command is unknown, the pod runs without the gate, and the output comes from its log.
"""

from __future__ import annotations

import asyncio
import copy
import re
import secrets
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Protocol

from cli.compose import naming, notes
from cli.compose.cluster import rollout
from cli.compose.cluster.objects import CLAIM, RESOURCES, ProjectClient, containers_of
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service import anonymous, one_off
from cli.compose.images import inspection
from cli.compose.notes import Note, Weight
from cli.compose.ownership import Document
from cli.compose.verbs import local_paths
from cli.compose.verbs.containers import containers, replicas
from cli.compose.verbs.local_paths import LocalPath
from cli.shared import writers
from cli.shared.reporting import Notice, Unchanged, warning
from cli.shared.retrying import RetryingClient, is_transient
from cli.shared.waiting import HOPELESS
from kybern.api.errors import StatusError
from kybern.api.records.compose import finished_pods
from kybern.api.records.compose.image_facts import ImageStart
from kybern.api.syntax import names
from kybern.client import remote_command
from kybern.client.objects import path
from kybern.client.remote_command import Streams
from kybern.errors import UserError

# The gate: a script that holds the command back until an empty line of input arrives, so that none of its output is
# written before the client is attached.
# containerd does not say when it has connected the output. So without a terminal, the client first sends other lines,
# until it sees that one is answered with a dot. A newline then marks where the command's own output begins.
_WAIT_FOR_CLIENT = 'while read -r _gate || exit; [ -n "$_gate" ]; do printf .; done; [ -t 0 ] || echo; exec "$@"'
GATE = ("sh", "-c", _WAIT_FOR_CLIENT, "sh")
_KNOCK_INTERVAL = 0.25
_SHELL_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
# Somebody waits at a terminal, so the first failed pull counts too.
_HOPELESS = (*HOPELESS, "ErrImagePull")
_CANNOT_START = ("CreateContainerError", "RunContainerError", "StartError", "ContainerCannotRun")
_START_TIMEOUT = 600.0
_END_TIMEOUT = 60.0
_LOG_SILENCE = 365 * 86400.0

# A function that creates the pod, and copies the local paths of `--volume` into it.
Create = Callable[[Document], Awaitable[None]]


class Output(notes.Output, Protocol):
    """The output for a command's own messages, which is used until a container gets the terminal."""

    def close(self) -> None:
        """Remove what `progress` shows."""


@dataclass(frozen=True)
class Steps:
    """The output of the deploy that precedes a `run`. It leaves out the lines that would be the same at each run."""

    output: Output
    quiet: bool

    def line(self, text: str) -> None:
        """Report a step that changes something."""
        if isinstance(text, Notice) or not (self.quiet or isinstance(text, Unchanged)):
            self.output.line(text)

    def notes(self, notes: Sequence[Note]) -> None:
        """Show the notes that are more than remarks."""
        self.output.notes([note for note in notes if note.weight is not Weight.REMARK])

    def progress(self, title: str, done: int = 0, total: int = 0) -> None:
        """Show what takes time."""
        self.output.progress(title, done, total)


@dataclass(frozen=True)
class Run:
    """The options of `kybern compose run`. An empty value keeps what the Compose file says."""

    service: str
    command: Sequence[str] = ()
    entrypoint: Sequence[str] | None = None
    user: str = ""
    workdir: str = ""
    environment: Mapping[str, str] = field(default_factory=dict)
    labels: Mapping[str, str] = field(default_factory=dict)
    cap_add: Sequence[str] = ()
    cap_drop: Sequence[str] = ()
    # Volumes of the project or paths of this computer, as `SOURCE:PATH` or `SOURCE:PATH:ro`.
    volumes: Sequence[str] = ()
    name: str = ""
    # Whether the service's DNS names and published ports lead to the pod (--service-ports, --use-aliases).
    serves: bool = False
    remove: bool = False

    @property
    def named_volumes(self) -> list[str]:
        """The entries of `volumes` that name a volume of the project."""
        return [word for word in self.volumes if not local_paths.is_path(word.partition(":")[0])]

    @property
    def paths(self) -> list[LocalPath]:
        """The entries of `volumes` that name a path on this computer."""
        parts = (word.split(":") for word in self.volumes if word not in self.named_volumes)
        return [LocalPath(Path(source).expanduser().resolve(), at, mode == ["ro"]) for source, at, *mode in parts]


def check(run: Run) -> None:
    """Validate the options that can be checked without the cluster.

    Raises:
        UserError: naming the option.
    """
    if run.name and (problems := names.subdomain(run.name)):
        raise UserError(f"--name: {run.name!r} cannot be the name of a pod: {problems[0]}")
    for word in run.volumes:
        rest = word.partition(":")[2]
        if not re.fullmatch(r"/[^:]*(:r[ow])?", rest):
            raise UserError(f"--volume must be VOLUME:/PATH or VOLUME:/PATH:ro, not {word!r}")
    for each in run.paths:
        local_paths.check(each.source)


def workload_of(converted: ConvertedProject, service: str) -> Document:
    """Return the manifest of the workload that has a service's container. Pure.

    Raises:
        UserError: when the service was left out.
    """
    for workload in converted.workloads:
        if any(each["name"] == naming.label(service) for each in containers_of(workload.document)):
            return workload.document
    raise UserError(f"{service} cannot run: it was left out of the project")


def pod_of(workload: Document, run: Run, claims: Mapping[str, str]) -> dict[str, Any]:
    """Return the manifest of a run's pod. `claims` maps the keys of the project's volumes to their claims. Pure.

    Raises:
        UserError: when an option names no such volume.
        ComposeError: when the service cannot have a pod of its own.
    """
    label = naming.label(run.service)
    template = one_off.template(workload, label, run.user)
    metadata, spec = template["metadata"], template["spec"]
    spec.get("nodeSelector", {}).pop(finished_pods.STOPPED, None)
    container = spec["containers"][0]
    if run.entrypoint is not None:
        # As in Docker, another entrypoint gets none of the usual arguments.
        container |= {"command": escaped(run.entrypoint or run.command), "args": []}
    if run.command and (run.entrypoint is None or run.entrypoint):
        container["args"] = escaped(run.command)
    container |= {"workingDir": run.workdir} if run.workdir else {}
    container["env"] = with_variables(container, run.environment)
    for key, added in (("add", run.cap_add), ("drop", run.cap_drop)):
        for name in added:
            capabilities = container.setdefault("securityContext", {}).setdefault("capabilities", {})
            capabilities.setdefault(key, []).append(name.upper().removeprefix("CAP_"))
    for number, word in enumerate(run.named_volumes):
        key, target, *mode = word.split(":")
        if key not in claims:
            raise UserError(f"--volume {word}: the file has no volume {key}")
        _mount(spec, f"run-{number}", claims[key], {"mountPath": target, "readOnly": mode == ["ro"]})
    if run.serves:
        original = workload["spec"]["template"]
        metadata["labels"] |= original["metadata"]["labels"]
        container["ports"] = original["spec"]["containers"][0].get("ports", [])
    metadata["annotations"] |= run.labels
    metadata["name"] = run.name or f"{label}-run-{secrets.token_hex(4)}"
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}


def _mount(spec: dict[str, Any], name: str, claim: str, mount: Document) -> None:
    volumes, container = spec.setdefault("volumes", []), spec["containers"][0]
    same = (each["name"] for each in volumes if each.get("persistentVolumeClaim", {}).get("claimName") == claim)
    if (found := next(same, name)) == name:
        volumes.append({"name": name, "persistentVolumeClaim": {"claimName": claim}})
    others = [each for each in container.get("volumeMounts", ()) if each["mountPath"] != mount["mountPath"]]
    container["volumeMounts"] = [*others, {"name": found, **mount}]


def escaped(words: Sequence[str]) -> list[str]:
    """Return the words with `$` doubled, so that Kubernetes expands no variable in them. Pure."""
    return [word.replace("$", "$$") for word in words]


def with_variables(container: Document, variables: Mapping[str, str]) -> list[Document]:
    """Return a container's `env` with these variables added or replaced. Pure."""
    kept = [entry for entry in container.get("env", ()) if entry["name"] not in variables]
    return [*kept, *({"name": name, "value": escaped([value])[0]} for name, value in variables.items())]


def gated(container: Document, start: ImageStart | None) -> dict[str, Any] | None:
    """Return the container with its command behind `GATE`, or None if that command is unknown. Pure.

    `start` has the image's entrypoint and command, which are needed unless the container sets a `command`.
    """
    words = [*container.get("command", ()), *container.get("args", ())]
    if not container.get("command"):
        if start is None:
            return None
        words = [*escaped(start.entrypoint), *(words or escaped(start.cmd))]
    # A shell may drop variables with names such as discovery.type.
    if unusual := [entry["name"] for entry in container.get("env", ()) if not _SHELL_NAME.fullmatch(entry["name"])]:
        words = ["env", *(f"{name}=$({name})" for name in unusual), *words]
    return {**container, "command": [*GATE, *words], "args": []}


def opening(streams: Streams) -> Streams:
    """Wrap the streams for a container behind `GATE`: send the lines that open it, and drop its answers."""
    has_terminal, is_answered, has_begun = streams.sizes is not None, asyncio.Event(), False

    async def stdin(rest: AsyncIterable[bytes] | None) -> AsyncIterator[bytes]:
        while not has_terminal and not is_answered.is_set():
            yield b"?\n"
            with suppress(TimeoutError):
                async with asyncio.timeout(_KNOCK_INTERVAL):
                    await is_answered.wait()
        yield b"\n"
        if rest is not None:
            async for data in rest:
                yield data

    # A terminal echoes the empty line.
    echo = bytearray(b"\r\n" if has_terminal else b"")

    def stdout(data: bytes) -> None:
        nonlocal has_begun
        if not has_terminal and not has_begun:
            is_answered.set()
            _, newline, data = data.partition(b"\n")
            has_begun = bool(newline)
        while echo and data[:1] == echo[:1]:
            data = data[1:]
            del echo[0]
        if data:
            echo.clear()
            streams.stdout(data)

    return replace(streams, stdin=stdin(streams.stdin), stdout=stdout)


async def run_once(
    client: ProjectClient, converted: ConvertedProject, run: Run, streams: Streams | None, output: Output
) -> tuple[str, int]:
    """Run a command; without `streams`, only start it. Returns the name of the pod, and the exit code.

    Raises:
        UserError: when it cannot start.
        StatusError: the API refuses, or cannot be reached.
    """
    client = replace(client, api=RetryingClient(client.api, output.line))
    workload = workload_of(converted, run.service)
    for line in local_paths.stale_copies(run.paths, converted.record):
        output.line(line)
    pod = pod_of(workload, run, converted.volumes)
    # The pod gets empty anonymous volumes. Its command may be a second database server, which would corrupt the files
    # of the first.
    anonymous.replace_with_empty(pod, naming.label(run.service), converted.names)
    name, container = pod["metadata"]["name"], pod["spec"]["containers"][0]
    await _check_cluster(client, workload, run, converted.volumes)
    if streams is None:
        await client.apply(pod, force=False)
        await started(client, name, container["name"], output.progress)
        return name, 0
    has_input = streams.stdin is not None
    container |= {"stdin": has_input, "stdinOnce": has_input, "tty": streams.sizes is not None}
    start = None if container.get("command") else await inspection.start_of(client, workload, container)
    local_paths.add_to(pod, run.paths)
    copies = local_paths.Copies(client, name, run.paths, output.line)

    async def create(document: Document) -> None:
        await client.apply(document, force=False)
        if copies.paths:
            if "running" not in await started(client, name, local_paths.BEFORE, output.progress, may_fail=True):
                raise UserError(f"--volume with a path of this computer needs `sh` in the image of {run.service}")
            await copies.send()

    deletes = True
    try:
        if not await _run_gated(client, pod, create, start, streams, output):
            await run_without_gate(client, pod, create, streams, output)
        code = await exit_code(client, name, container["name"])
        if copies.paths:
            await started(client, name, local_paths.AFTER, output.progress)
            await copies.fetch()
        deletes = run.remove
    except StatusError as error:
        # As under Docker, a lost connection does not end the command, which may be in the middle of a migration.
        deletes = not is_transient(error)
        if not deletes and await client.find(("Pod", name)) is not None:
            problem = f"the connection to {name} is lost. Its command goes on, without further input"
            raise UserError(problem, "`kybern compose ps -a` shows its exit code once it has ended") from error
        raise
    finally:
        # The pod of an interrupted command is deleted, so that the command does not continue unseen.
        if deletes:
            await writers.delete_pod(client.api, client.namespace, name)
    return name, code


async def _check_cluster(client: ProjectClient, workload: Document, run: Run, claims: Mapping[str, str]) -> None:
    if run.name and await client.find(("Pod", run.name)) is not None:
        raise UserError(f"--name: the namespace {client.namespace} has a pod {run.name} already")
    for key in (word.partition(":")[0] for word in run.named_volumes):
        if await client.find((CLAIM, claims[key])) is None:
            raise UserError(f"--volume: {key} does not exist yet", "`kybern compose up --no-start` creates it")
    if run.serves and workload["kind"] == "DaemonSet":
        raise UserError(f"--service-ports and --use-aliases cannot work: {run.service} has `mode: global`")
    if run.serves and replicas(await containers(client), run.service):
        problem = f"{run.service} is running, and would share its names and ports with this command"
        raise UserError(problem, f"first run `kybern compose stop {run.service}`")


async def _run_gated(
    client: ProjectClient, pod: Document, create: Create, start: ImageStart | None, streams: Streams, output: Output
) -> bool:
    """Run the command behind `GATE`. Return False if it has not run, because it is unknown or there is no shell."""
    name, container = pod["metadata"]["name"], gated(pod["spec"]["containers"][0], start)
    if container is None:
        return False
    waiting = copy.deepcopy(dict(pod))
    waiting["spec"]["containers"][0] = {**container, "stdin": True, "stdinOnce": True}
    await create(waiting)
    if "running" not in await started(client, name, container["name"], output.progress, may_fail=True):
        await writers.delete_pod(client.api, client.namespace, name, 1)
        await rollout.Rollout(client, _END_TIMEOUT, output.progress).wait_until_gone(("Pod", name))
        return False
    output.close()
    await remote_command.attach(client.api, client.namespace, name, container["name"], opening(streams))
    return True


async def run_without_gate(
    client: ProjectClient, pod: Document, create: Create, streams: Streams, output: Output
) -> None:
    """Run the command without `GATE`. It starts before the client attaches, so its output comes from the pod's log."""
    name, container = pod["metadata"]["name"], pod["spec"]["containers"][0]["name"]
    output.line(warning("the output comes from the pod's log, so it includes standard error, and must be text"))
    await create(pod)
    state = await started(client, name, container, output.progress)
    output.close()
    if streams.sizes is not None and "running" in state:
        await remote_command.attach(client.api, client.namespace, name, container, streams)
        return

    async def send_input() -> None:
        try:
            silent = Streams(lambda _: None, lambda _: None, streams.stdin)
            await remote_command.attach(client.api, client.namespace, name, container, silent)
        except StatusError as error:
            # With these codes, the command has ended before the attach. After any other error, it may have got only a
            # part of its input, which must not pass for success.
            if error.code not in (400, 404):
                raise

    async def show_log() -> None:
        log = f"{path(RESOURCES['Pod'], client.namespace, name)}/log"
        async for data in client.api.stream(log, {"follow": "true", "container": container}, _LOG_SILENCE):
            streams.stdout(data)

    sending = [asyncio.create_task(send_input())] if streams.stdin is not None and "running" in state else []
    tasks = [asyncio.create_task(show_log()), *sending]
    try:
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def _state(found: Document | None, pod: str, container: str) -> Document:
    if found is None:
        raise UserError(f"the pod {pod} was deleted")
    status = found.get("status", {})
    lists = ("containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses")
    statuses = (each for key in lists for each in status.get(key, ()))
    state: Document = next((each.get("state", {}) for each in statuses if each["name"] == container), {})
    if status.get("phase") == "Failed" and "terminated" not in state:
        raise UserError(f"the pod {pod} has failed: {status.get('message') or status.get('reason')}")
    return state


async def started(
    client: ProjectClient, pod: str, container: str, show: Callable[[str], object], *, may_fail: bool = False
) -> Document:
    """Wait until a container runs or has ended, and return its state.

    With `may_fail`, the state is also returned if the container's program cannot be started.

    Raises:
        UserError: when it does not start.
        StatusError: the API refuses, or cannot be reached.
    """

    def look(found: Document | None) -> Document | None:
        state = _state(found, pod, container)
        details: Document = next(iter(state.values()), {})
        if details.get("reason") in (_HOPELESS if may_fail else (*_HOPELESS, *_CANNOT_START)):
            raise UserError(f"{container} cannot start: {details.get('message') or details['reason']}")
        if state.keys() & {"running", "terminated"} or details.get("reason") in _CANNOT_START:
            return state
        show(f"starting {pod}")
        return None

    if state := await client.until(("Pod", pod), look, _START_TIMEOUT):
        return state
    explanation = await rollout.explain(client, ("Pod", pod))
    problem = f"{container} has not started after {_START_TIMEOUT:g} s"
    raise rollout.RolloutError(problem, explanation.finding if explanation else None, "")


async def exit_code(client: ProjectClient, pod: str, container: str) -> int:
    """Wait for the exit code of a container whose streams have ended, and return it.

    Raises:
        UserError: when its node does not report one.
        StatusError: the API refuses, or cannot be reached.
    """

    def look(found: Document | None) -> Document | None:
        return _state(found, pod, container).get("terminated")

    if ended := await client.until(("Pod", pod), look, _END_TIMEOUT):
        return int(ended["exitCode"])
    raise UserError(f"the connection to {pod} has ended, and its node reports no exit code")
