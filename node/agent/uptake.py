"""Whether the agent takes up the pods that are bound to its node. A node that does not is not Ready."""

from __future__ import annotations

import os

from kybern import reasons
from kybern.api.resources import PODS
from kybern.api.types import Pod
from kybern.client.informer import Informer
from kybern.clock import Clock
from kybern.formatting import sentence
from kybern.problems import problems
from node.agent.pod.workers import PodWorkers
from node.agent.staticpods.mirror_pods import is_mirror

# Seconds for which a problem must last. A node that is not Ready loses its pods' place in Services, which a restart of
# the agent must not cause.
_PATIENCE = 45.0


class Uptake:
    """Compares the node's pods in the API with their workers."""

    def __init__(self, pods: Informer[Pod], workers: PodWorkers, clock: Clock) -> None:
        self._pods = pods
        self._workers = workers
        self._clock = clock
        self._since: float | None = None

    def problem(self, *, is_possible: bool) -> str:
        """Why pods are not taken up; empty if they are. Only the time in which that `is_possible` counts."""
        if not (problem := self._problem_now() if is_possible else ""):
            self._since = None
            return ""
        now = self._clock.monotonic()
        self._since = now if self._since is None else self._since
        return f"the agent starts no new pods, because {problem}" if now - self._since >= _PATIENCE else ""

    def _problem_now(self) -> str:
        try:
            os.close(os.open(os.devnull, os.O_RDONLY))
        except OSError as refusal:
            # Each pod's probes and volumes would fail for this, and none would name the node.
            return f"it can open no file: {refusal.strerror}"
        if not self._workers.started.is_set():
            error = self._pods.error
            return f"it cannot list them: {sentence(str(error))}" if error else "it has not finished starting"
        if any(f.reason == reasons.NODE_NOT_FOLLOWING and f.has_detail(PODS.plural) for f in problems().current()):
            return "it does not learn of them"
        served = {worker.pod.uid for worker in self._workers}
        if any(pod.uid not in served and not is_mirror(pod) for pod in self._pods.all()):
            return "it has stopped giving them workers"
        return ""
