"""Makes the pods behind the Ingress proxy start and end without failing a request.

`conversion.py` calls `prepare` before it builds a workload. A service that an Ingress leads to gets a short preStop
sleep, during which the proxies learn that its pod ends. If it has one such port and no health check, it also gets a
startup probe, so that it is not ready before it listens. A *guest* is another service that runs in the same pod.
"""

from __future__ import annotations

from collections.abc import Collection

from cli.compose.convert.service.pod_builder import PodBuilder
from kybern.api.records.compose.like_docker import DRAIN_SECONDS
from kybern.document import Document

# The most that the API takes. As in Docker, a slow start must not cause a restart.
_UNLIMITED_FAILURES = 2**31 - 1
_GRACE = "terminationGracePeriodSeconds"


def prepare(pod: PodBuilder, ports: Collection[int]) -> None:
    """Add to a pod whose containers are complete. `ports` are those that routes lead to."""
    if not ports:
        return
    lifecycles = (service.container.setdefault("lifecycle", {}) for service in (pod, *pod.guests))
    if without_hook := [each for each in lifecycles if "preStop" not in each]:
        pod.spec[_GRACE] += DRAIN_SECONDS
        for lifecycle in without_hook:
            lifecycle["preStop"] = {"sleep": {"seconds": DRAIN_SECONDS}}
    # Of several ports, one may never open. A guest may be the one that listens, and wait for this container to start.
    if len(ports) == 1 and not pod.guests and "readinessProbe" not in pod.container and not pod.request.health.disabled:
        # Otherwise a release that crashes would be ready for a moment, and end the one that works.
        probe = {"tcpSocket": {"port": min(ports)}, "periodSeconds": 1, "failureThreshold": _UNLIMITED_FAILURES}
        pod.container["startupProbe"] = probe


def undo(spec: Document) -> None:
    """Take out of a pod's spec what `prepare` has added. No field of a Compose file gives a pod the same."""
    pauses = []
    for container in spec["containers"]:
        container.pop("startupProbe", None)
        if "sleep" in container.get("lifecycle", {}).get("preStop", ()):
            pauses.append(container["lifecycle"].pop("preStop")["sleep"]["seconds"])
            if not container["lifecycle"]:
                del container["lifecycle"]
    if pauses:
        spec[_GRACE] -= max(pauses)
