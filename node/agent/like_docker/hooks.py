"""Runs the hooks of `kybern.io/docker-extras`, which have a user, variables or a working directory of their own."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from pathlib import Path

from kybern.api.records.compose.docker_extras import Hook
from kybern.api.types import Container as ContainerSpec
from kybern.api.types import Pod
from kybern.api.types.pods import SecurityContext
from kybern.linux import open_regular
from node.agent.containers.env import SizeBudget, expand
from node.agent.containers.security_context import security_of
from node.agent.context import NodeContext
from node.agent.like_docker import users
from node.agent.prober.worker import ProbeResult
from node.agent.state.failures import ActionError
from node.agent.views import replaced
from node.runtime.interface import (
    MAX_IMAGE_FILE_BYTES,
    Container,
    ContainerRuntimeError,
    DockerLike,
    Image,
    ImageReader,
    ProcessOptions,
)
from node.volumes.interface import VolumeError

_MAX_OUTPUT = 1024


async def run(
    node: NodeContext,
    pod: Pod,
    spec: ContainerSpec,
    container: Container,
    hooks: Sequence[Hook],
    variables: Callable[[], Awaitable[Mapping[str, str]]],
    seconds: float,
) -> ProbeResult:
    """Run hooks one after the other, up to the first that fails. `variables` gives the container's. Never raises."""
    try:
        async with asyncio.timeout(seconds):
            for hook in hooks:
                if not isinstance(node.runtime, DockerLike):
                    return ProbeResult(False, "this node's runtime cannot run it")
                # Most hooks need no variable, and so also run if the API is away, or the Secret is gone.
                refers = any("$(" in text for text in (*hook.command, *hook.environment.values()))
                expanded = partial(expand, variables=await variables() if refers else {}, budget=SizeBudget())
                options = ProcessOptions(
                    await _ids(node, pod, spec, container, hook.user) if hook.user else None,
                    {name: expanded(value) for name, value in hook.environment.items()},
                    hook.working_dir,
                )
                result = await node.runtime.exec_as(container.id, list(map(expanded, hook.command)), options)
                if result.exit_code:
                    output = result.output[:_MAX_OUTPUT].decode(errors="replace")
                    return ProbeResult(False, output or f"it has exited with {result.exit_code}")
    except TimeoutError:
        return ProbeResult(False, f"it took longer than {seconds:g} s")
    except (ActionError, ContainerRuntimeError, VolumeError, OSError) as error:
        return ProbeResult(False, str(error))
    return ProbeResult(True)


async def _ids(node: NodeContext, pod: Pod, spec: ContainerSpec, container: Container, user: str) -> tuple[int, int]:
    """The user and the group of a hook. They are held to the same rules as those of the container itself."""
    runtime = node.runtime
    if not isinstance(runtime, ImageReader) or (image := await runtime.image(container.image_id)) is None:
        raise ContainerRuntimeError("the container's image cannot be read")
    texts = []
    upper = await runtime.upper_folder(container.id) if isinstance(runtime, DockerLike) else None
    async with node.volumes.scratch(pod.uid) as scratch, runtime.image_files(image.id, scratch) as files:
        for path in ("etc/passwd", "etc/group"):
            # Many entrypoints add a user, or change its number.
            changed = await node.blocking(partial(_read, upper, path)) if upper is not None else ""
            texts.append(changed or await files.text(f"/{path}"))
    ids = users.of_text(user, *texts)
    _require_allowed(pod, spec, image, ids)
    return ids


def _require_allowed(pod: Pod, spec: ContainerSpec, image: Image, ids: tuple[int, int]) -> None:
    """Pod Security does not read the annotation, but the level `restricted` makes a pod set `runAsNonRoot`."""
    context = replaced(spec.security_context or SecurityContext(), run_as_user=ids[0], run_as_group=ids[1])
    security_of(pod, replaced(spec, security_context=context), image)


def _read(upper: Path, path: str) -> str:
    """A file that the running container has written; empty if there is none. No link is followed. Blocks."""
    try:
        with open_regular(upper, path) as file:
            return file.read(MAX_IMAGE_FILE_BYTES).decode(errors="replace")
    except OSError:
        return ""
