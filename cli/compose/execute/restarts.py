"""Operations that have nodes restart containers within their pods, so that the containers keep their files."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass

import msgspec

from cli.compose import naming
from cli.compose.cluster.objects import ObjectName, format_name
from cli.compose.execute.base import Context, Effect, Operation
from cli.compose.ownership import Document
from cli.shared.reporting import warning
from kybern.api.errors import Reason, StatusError
from kybern.api.records.compose import restart_requests
from kybern.api.resources import PODS
from kybern.api.types import Pod
from kybern.errors import UserError
from kybern.formatting import several

# The seconds to wait for a new container beyond the old one's grace period.
_MARGIN = 30.0


@dataclass(frozen=True)
class Restart(Operation):
    """Restarts a workload's pods one after the other. One that was healthy must be so again before the next begins."""

    name: ObjectName
    pods: Sequence[str]
    # The containers that are meant. Services that share a network have one pod.
    services: Collection[str]
    # If it is set, a container gets at most this many seconds to end, instead of its grace period.
    grace: int | None
    # As in `Start`.
    peers: str

    def wave(self) -> str:
        return self.peers

    def describe(self) -> str:
        return f"{format_name(self.name)} would be restarted"

    def summary(self) -> str:
        return f"{format_name(self.name)} restarted"

    async def run(self, context: Context) -> None:
        is_done = True
        for name in self.pods:
            context.output.progress(f"restarting {name}")
            if (pod := await _find(context, name)) is None:
                continue
            if not await self._restart(context, pod):
                is_done = False
                context.not_restarted.add(name)
            elif pod.ready and name != self.pods[-1] and not await _until(context, name, _is_ready, context.timeout):
                problem = f"{name} is not healthy {context.timeout:g} s after its restart, so the others keep running"
                raise UserError(problem, "`kybern compose ps` shows how all services are doing")
        if is_done:
            context.output.line(self.summary())

    async def _restart(self, context: Context, pod: Pod) -> bool:
        ids = tuple(s.container_id for s in pod.status.container_statuses if s.container_id and s.name in self.services)
        await _annotate(context, pod, msgspec.json.encode(restart_requests.RestartRequest(ids, self.grace)).decode())
        if (ready := pod.condition("Ready")) is not None and ready.reason == "NodeNotReady":
            return False
        grace = pod.spec.termination_grace_period_seconds
        timeout = (grace if self.grace is None else min(grace, self.grace)) + _MARGIN
        return await _until(context, pod.name, lambda each: not restart_requests.is_pending(each), timeout)


@dataclass(frozen=True)
class RequireRestarted(Operation):
    """Fails the plan if a node has not restarted a container, and withdraws that request.

    `Restart` itself does not fail, because a lost node would then keep the other containers from being restarted.
    """

    # The pods by their service.
    pods: Mapping[str, Sequence[str]]
    effect = Effect.WAIT

    def describe(self) -> str:
        return "the command would fail here if a node has not restarted its container"

    async def run(self, context: Context) -> None:
        if not context.not_restarted:
            return
        services = {name: service for service, names in self.pods.items() for name in names}
        pods = (msgspec.convert(document, Pod) for document in await context.client.labelled("Pod"))
        if late := [pod for pod in pods if pod.name in services and restart_requests.is_pending(pod)]:
            # A node that comes back or is upgraded would otherwise restart it at a time that nobody has chosen.
            for pod in late:
                await _annotate(context, pod, None)
            names = " ".join(sorted({services[pod.name] for pod in late}))
            # Legacy (0.6.0): its agents ignore the request.
            raise UserError(
                f"not restarted: {several([f'{pod.name} on {pod.spec.node_name}' for pod in late])}",
                "`kybern status` shows a node that is down and a container that cannot start. A node that runs 0.6.0, "
                f"or cannot keep a container's files, restarts none: `kybern compose up -d --force-recreate {names}` "
                "makes new containers, without the files outside of volumes",
            )


@dataclass(frozen=True)
class RestartDependent(Operation):
    """Restarts all containers of a workload during a deploy, which goes on even if a node restarts none."""

    name: ObjectName

    def describe(self) -> str:
        return f"{format_name(self.name)} would be restarted"

    async def run(self, context: Context) -> None:
        documents = await context.client.all(
            "Pod", f"{naming.PROJECT}={context.client.project},{naming.SERVICE}={self.name[1]},!{naming.ONE_OFF}"
        )
        pods = [pod for pod in msgspec.convert(documents, list[Pod]) if pod.status.phase == "Running"]
        names, services = [pod.name for pod in pods], {each.name for pod in pods for each in pod.spec.containers}
        await Restart(self.cause, self.name, names, services, None, "").run(context)
        try:
            await RequireRestarted(self.cause, {self.name[1]: names}).run(context)
        except UserError as error:
            context.output.line(warning(f"{error}; {error.hint}"))


def _is_ready(pod: Pod) -> bool:
    return pod.ready


async def _find(context: Context, name: str) -> Pod | None:
    """Return a pod, or None if it has ended or is being deleted."""
    return _living(await context.client.find(("Pod", name)))


def _living(document: Document | None) -> Pod | None:
    pod = None if document is None else msgspec.convert(document, Pod)
    return None if pod is None or pod.deleting or pod.finished else pod


async def _until(context: Context, name: str, holds: Callable[[Pod], bool], timeout: float) -> bool:
    def look(document: Document | None) -> bool:
        return (pod := _living(document)) is None or holds(pod)

    return bool(await context.client.until(("Pod", name), look, timeout))


async def _annotate(context: Context, pod: Pod, text: str | None) -> None:
    patch = {"metadata": {"annotations": {restart_requests.ANNOTATION: text}}}
    try:
        await context.client.api.patch(PODS, pod.name, patch, pod.namespace)
    except StatusError as error:
        if error.reason != Reason.NOT_FOUND:
            raise
