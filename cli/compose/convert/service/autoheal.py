"""Converts `x-kybern.autoheal`, which restarts a container that has turned unhealthy."""

from __future__ import annotations

import copy
import math

from cli.compose.convert.service.pod_builder import PodBuilder
from cli.compose.errors import ComposeError
from cli.compose.load import extension
from cli.compose.load.definitions import fields_of, labels_of
from cli.compose.notes import Inherited


def read(pod: PodBuilder) -> None:
    """Repeat the container's readiness probe as a liveness probe, if the file asks for that.

    Raises:
        ComposeError: when the file has no health check to repeat.
    """
    project = pod.building.project
    own = extension.of_service(project, pod.service)
    if "autoheal" not in own and labels_of(project, pod.service).get("autoheal", "").lower() == "true":
        advice = "write `x-kybern: {autoheal: true}` here, and remove the service that runs autoheal"
        pod.note("labels", Inherited(f"autoheal has no effect. To restart an unhealthy container, {advice}"))
    if not own.flag("autoheal"):
        return
    if (probe := pod.container.get("readinessProbe")) is None:
        raise ComposeError(f"{own.path}.autoheal needs a `healthcheck` with a `test` in the file")
    start = fields_of(project, pod.service).section("healthcheck").duration("start_period") or 0
    # Docker runs its first health check after one interval. An earlier probe could kill a container that starts in time
    # under Docker.
    delay = math.ceil(start) + probe["periodSeconds"]
    pod.container["livenessProbe"] = {**copy.deepcopy(probe), "initialDelaySeconds": delay}
