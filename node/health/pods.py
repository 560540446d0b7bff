"""The health checks of the node's pods: failing removals, paused containers, and settings that have no effect."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import timedelta
from pathlib import Path

from kybern import reasons
from kybern.api.types import Pod
from kybern.clock import Clock
from kybern.findings import Finding, Ref
from kybern.formatting import sentence, several
from kybern.key import Key
from node.agent.agent import Agent
from node.agent.containers import omissions
from node.agent.pod.worker import PodWorker
from node.agent.state.model import TEAR_DOWN, is_live
from node.findings import on_node, see_log, warning
from node.network.pods.bandwidth import EGRESS, INGRESS

# Keys of the actions that end something. A start that fails shows in the pod's status.
_ENDINGS = ("stop/", "remove/", "sandbox/", TEAR_DOWN)
_FAILURES_UNTIL_REPORTED = 5
# An action that is not tried again for so long was no longer needed.
_MAX_RETRY_DELAY = timedelta(minutes=2)
_NETWORK_CAPABILITIES = frozenset({"ALL", "NET_ADMIN", "SYS_ADMIN"})


async def look(workers: Iterable[PodWorker], clock: Clock) -> list[Finding]:
    """Return a warning if the node keeps failing to stop or remove a pod's containers, sandbox or volumes."""
    recently = clock.now() - _MAX_RETRY_DELAY
    stuck = {
        str(worker.pod.key): failure.message
        for worker in workers
        for key, failure in worker.failures.items()
        if key.startswith(_ENDINGS) and failure.count >= _FAILURES_UNTIL_REPORTED and failure.retry_at > recently
    }
    if not stuck:
        return []
    cause = f"The node cannot stop or remove parts of pod {several(sorted(stuck))}: {sentence(stuck[min(stuck)])}."
    return [warning(reasons.POD_NOT_REMOVED, cause, see_log())]


async def omitted(agent: Agent) -> list[Finding]:
    """Return the findings about settings of running containers that the node could not apply."""
    containers = (c for worker in agent.workers for c in agent.context.pleg.seen(worker.pod.uid).containers)
    return [finding for container in containers if is_live(container) for finding in omissions.findings_of(container)]


async def paused(agent: Agent) -> list[Finding]:
    """Return a finding for each container that was paused by hand, and not by a backup."""
    node = agent.context
    pods = (worker.pod for worker in agent.workers if not node.pauses.is_paused(worker.pod.uid))
    return [
        Finding(
            reasons.CONTAINER_PAUSED,
            f"Container {container.name} was paused by hand on node {node.config.name}, so it does no work.",
            on_node("resume the container", f"sudo docker unpause {container.id[:12]}"),
            Ref("Pod", pod.name, pod.namespace),
        )
        for pod in pods
        for container in node.pleg.seen(pod.uid).containers
        if container.paused
    ]


async def pulls(agent: Agent) -> list[Finding]:
    """Return the image manager's findings about what image pulls could not use, such as a pull secret.

    The records of pulls are restored first, because damage to their file would show only at the agent's next start.
    """
    await agent.context.images.restore_records()
    return await agent.context.images.findings(agent.pods.all())


def plain_namespaces(agent: Agent) -> Iterator[tuple[Key, Path]]:
    """Yield the network namespaces of the running pods that cannot have changed their network, for use in probes."""
    pleg = agent.context.pleg
    for pod in agent.pods.all():
        if pod.status.phase == "Running" and not pod.deleting and _has_plain_network(pod):
            for sandbox in pleg.seen(pod.uid).sandboxes:
                if sandbox.network_namespace is not None and pleg.address(sandbox.id):
                    yield pod.key, sandbox.network_namespace


def _has_plain_network(pod: Pod) -> bool:
    """Whether a pod has no privileges, sysctls, runtime class or bandwidth limits that could alter its network."""
    spec = pod.spec
    if spec.runtime_class_name or spec.security_context.sysctls or {INGRESS, EGRESS} & pod.metadata.annotations.keys():
        return False
    for container in (*spec.init_containers, *spec.containers, *spec.ephemeral_containers):
        if (context := container.security_context) is not None:
            added = context.capabilities.add if context.capabilities is not None else ()
            if context.privileged or _NETWORK_CAPABILITIES & {name.upper().removeprefix("CAP_") for name in added}:
                return False
    return True
