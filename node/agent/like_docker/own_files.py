"""Passes the files that a container has outside of its volumes on to its next attempt, as a restart in Docker does.

The CRI cannot start a container twice, so each attempt is a container of its own, on Docker too. Its files are the
upper folder of an overlay mount. Before the next attempt starts, that folder changes places with the new, empty one.
That is one atomic step, which copies nothing and reads no file of the tenant.

An attempt's label has the inode of the folder that it is to get. So any agent can tell whether the exchange has
happened, and nothing has to be written to a disk that may be full.
"""

from __future__ import annotations

import errno
import logging
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from functools import partial
from pathlib import Path

from kybern import linux
from kybern.api.records.compose import like_docker
from kybern.api.types import Pod
from node.agent.context import NodeContext
from node.agent.state.failures import ActionError
from node.runtime.interface import Container, DockerLike

log = logging.getLogger(__name__)

# The inode of the folder that the container takes over. Empty if it begins with the files of its image.
LABEL = "kybern.io/files"
LOST = "this node's runtime cannot keep the files outside of volumes, so the restart has discarded them"
# The file system will never exchange these folders, as under XFS's project quotas.
_UNSUPPORTED = (errno.EXDEV, errno.EINVAL, errno.ENOSYS)


def applies(node: NodeContext, pod: Pod, name: str) -> bool:
    """Whether a container is to keep its files. That of a plain pod never is, as in Kubernetes."""
    # Another runtime may keep state of its own among the files, as gVisor does.
    if not node.runtime_version.reads_images or pod.spec.runtime_class_name:
        return False
    try:
        return name in like_docker.of_annotations(pod.metadata.annotations).containers
    except like_docker.InvalidRequestError:
        return False


async def has_folder(node: NodeContext, container: Container) -> bool:
    """Whether the runtime shows where a container's files are. Raises ContainerRuntimeError and OSError."""
    return await _folder(node, container.id) is not None


async def locate(node: NodeContext, attempts: Sequence[Container]) -> str:
    """The `LABEL` for the successor of these attempts. Raises ContainerRuntimeError and OSError."""
    async with aclosing(_folders(node, attempts)) as folders:
        async for attempt, _, inode in folders:
            # An attempt lacks the files if the node went down between its creation and its start.
            if attempt.labels.get(LABEL, "") in ("", inode):
                return inode
    return ""


async def bring(node: NodeContext, label: str, attempts: Sequence[Container], container_id: str) -> bool:
    """Give a container the folder with this `LABEL`, if one of the attempts has it. None of them may run.

    Return whether the container has that folder.

    Raises:
        ActionError: when the disk refuses. The files stay where they are, for the next try.
        ContainerRuntimeError: when the runtime does not answer.
    """
    try:
        if not label or (own := await _folder(node, container_id)) is None:
            return False
        if own[1] == label:
            return True
        async with aclosing(_folders(node, attempts)) as folders:
            async for _, folder, inode in folders:
                if inode == label:
                    await node.blocking(partial(linux.exchange, folder, own[0]))
                    return True
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise ActionError("CreateContainerError", f"cannot pass on the container's files: {error}") from error
        log.warning("the container %s cannot get the files of its last attempt: %s", container_id, error)
    return False


async def _folders(node: NodeContext, attempts: Sequence[Container]) -> AsyncGenerator[tuple[Container, Path, str]]:
    """Each attempt that has a folder, with that and its inode. The newest comes first."""
    for attempt in sorted(attempts, key=lambda each: each.attempt, reverse=True):
        if (folder := await _folder(node, attempt.id)) is not None:
            yield attempt, *folder


async def _folder(node: NodeContext, container_id: str) -> tuple[Path, str] | None:
    runtime = node.runtime
    if not isinstance(runtime, DockerLike) or (folder := await runtime.upper_folder(container_id)) is None:
        return None
    try:
        return folder, str((await node.blocking(folder.lstat)).st_ino)
    except FileNotFoundError:
        return None
