"""Decides which of a pod's requests for a restart the node carries out: those that lose no file."""

from __future__ import annotations

from collections.abc import Callable

from kybern import reasons
from kybern.api.records.compose import restart_requests
from kybern.api.types import Pod
from node.agent.context import NodeContext
from node.agent.like_docker import own_files
from node.runtime.interface import Container, ContainerRuntimeError

_REFUSED = "The container is not restarted, because this node's runtime cannot keep its files"


class RestartRequests:
    """Works for one pod. `report` is `ActionExecutor.report`."""

    def __init__(self, node: NodeContext, report: Callable[..., None]) -> None:
        self._node = node
        self._report = report
        # By the id of each container that the request names, whether it is restarted.
        self._verdicts: dict[str, bool] = {}

    @property
    def accepted(self) -> set[str]:
        """The ids of the containers that are to be restarted."""
        return {container_id for container_id, is_accepted in self._verdicts.items() if is_accepted}

    async def read(self, pod: Pod) -> None:
        """Follow the pod's annotation. The runtime is asked only about a container that is newly named."""
        ids = {text.partition("://")[2] for text in restart_requests.of_pod(pod).containers}
        named = [container for container in self._node.pleg.seen(pod.uid).containers if container.id in ids]
        self._verdicts = {container.id: await self._is_accepted(pod, container) for container in named}

    async def _is_accepted(self, pod: Pod, container: Container) -> bool:
        if container.id in self._verdicts:
            return self._verdicts[container.id]
        try:
            if own_files.applies(self._node, pod, container.name) and await own_files.has_folder(self._node, container):
                return True
        except (ContainerRuntimeError, OSError):
            # That says nothing about the runtime's kind, and the start waits until it answers.
            return True
        self._report(reasons.UNLIKE_DOCKER, _REFUSED, warning=True, container=container.name)
        return False
