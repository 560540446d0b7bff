"""Operations that stop, start and wait for the pods of services."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Literal

from cli.compose.cluster import shutdown
from cli.compose.cluster.objects import CRON_JOB, ObjectName, format_name, name_of
from cli.compose.cluster.rollout import RolloutError
from cli.compose.execute.base import Context, Effect, Operation
from cli.compose.ownership import Document
from cli.shared import writers
from kybern.api.errors import Reason, StatusError
from kybern.claims.users import pods_of
from kybern.errors import UserError
from kybern.formatting import count

# A container without a health check is ready as soon as it runs, even if it crashes a moment later. So a steady wait
# requires it to stay ready for this many seconds.
STEADY_SECONDS = 5.0


def _listed(names: Sequence[ObjectName]) -> str:
    return ", ".join(name for _, name in names)


@dataclass(frozen=True)
class Stop(Operation):
    """Begins to stop a workload's pods, or suspends a scheduled task and ends its Jobs."""

    workload: Document

    def wave(self) -> str:
        # Where the order matters, a plan waits for the pods of one workload before it stops the next.
        return "stops"

    def describe(self) -> str:
        return f"{format_name(name_of(self.workload))} would be stopped"

    def summary(self) -> str:
        return f"{format_name(name_of(self.workload))} stopped"

    async def run(self, context: Context) -> None:
        client, name = context.client, name_of(self.workload)
        await writers.stop(client.api, self.workload)
        # Delete the task's Jobs here, because `EndOneOffs` finds only those that have a pod already.
        if name[0] == CRON_JOB and (task := await client.find(name)):
            for job in task.get("status", {}).get("active", ()):
                await client.delete(("Job", job["name"]))


@dataclass(frozen=True)
class Start(Operation):
    """Starts a stopped workload. `replicas` is None if an `Apply` has set them, or the kind has none."""

    name: ObjectName
    replicas: int | None = None
    is_silent: bool = False
    # The workload as it was read. It is None if an earlier operation may have applied another manifest.
    workload: Document | None = None
    # The name of its wave. Workloads with the same name may be started in any order, and so concurrently.
    peers: str = ""

    def wave(self) -> str:
        return self.peers

    def describe(self) -> str:
        return f"{format_name(self.name)} would be started"

    def summary(self) -> str:
        return "" if self.is_silent else f"{format_name(self.name)} started"

    async def run(self, context: Context) -> None:
        deleted = UserError(f"{format_name(self.name)} was deleted meanwhile", "`kybern compose up -d` creates it")
        if (workload := self.workload or await context.client.find(self.name)) is None:
            raise deleted
        try:
            await writers.start(context.client.api, workload, self.replicas)
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
            raise deleted from error
        if not self.is_silent:
            context.output.line(self.summary())


@dataclass(frozen=True)
class Scale(Operation):
    """Gives a workload a number of replicas. The next `up` takes the file's again, so this is no deploy."""

    workload: Document
    replicas: int
    effect = Effect.RECORD

    def describe(self) -> str:
        return f"{format_name(name_of(self.workload))} would have {count(self.replicas, 'container')}"

    async def run(self, context: Context) -> None:
        await writers.start(context.client.api, self.workload, self.replicas)
        context.output.line(f"{format_name(name_of(self.workload))} scaled to {self.replicas}")


@dataclass(frozen=True)
class AwaitStopped(Operation):
    """Waits until the pods of workloads that were stopped or deleted have ended."""

    names: Sequence[ObjectName]
    # If it is set, the pods get at most this many seconds to end, instead of their grace period.
    grace: int | None
    is_silent: bool = False
    effect = Effect.WAIT

    def describe(self) -> str:
        return f"the pods of {_listed(self.names)} would have to end"

    async def run(self, context: Context) -> None:
        context.output.progress(f"stopping {_listed(self.names)}")
        if not await shutdown.wait_for_pods(context.client, self.names, self.grace, context.output.line):
            context.has_stopped = False
        elif not self.is_silent:
            for name in self.names:
                context.output.line(f"{format_name(name)} stopped")


@dataclass(frozen=True)
class EndOneOffs(Operation):
    """Deletes the pods of `run`, of scheduled tasks, or of both.

    Such pods start without the project's lock, so they are listed when the operation runs, and not when it is planned.
    """

    which: Literal["commands", "scheduled tasks", "one-off pods"]
    # The services whose pods are deleted. None stands for all.
    services: Collection[str] | None = None
    grace: int | None = None

    def describe(self) -> str:
        owners = "the project" if self.services is None else ", ".join(sorted(self.services))
        return f"any {self.which} of {owners} would be ended"

    async def run(self, context: Context) -> None:
        pods = list(filter(self._is_meant, await shutdown.one_offs(context.client, self.services)))
        if not await shutdown.end_one_offs(context.client, pods, self.grace, context.output.line):
            context.has_stopped = False

    def _is_meant(self, pod: Document) -> bool:
        if self.which == "one-off pods":
            return True
        has_job = len(shutdown.names_of(pod)) > 1
        return pods_of(pod) > 0 and has_job == (self.which == "scheduled tasks")


@dataclass(frozen=True)
class RequireStopped(Operation):
    """Fails the plan if an earlier wait has timed out, so that a pod may still run.

    The waits themselves do not fail, because a pod on a lost node would then keep the other services from being
    stopped.
    """

    problem: str
    hint: str = ""
    effect = Effect.WAIT

    def describe(self) -> str:
        return "the command would fail here if a pod may still run"

    async def run(self, context: Context) -> None:
        if not context.has_stopped:
            raise UserError(self.problem, self.hint)


@dataclass(frozen=True)
class AwaitHealthy(Operation):
    """Waits until workloads are healthy: before the service `before` is started, or else at the end of a plan."""

    names: Sequence[ObjectName]
    before: str = ""
    to_complete: bool = False
    # Whether the workloads also have to stay healthy for `STEADY_SECONDS`.
    is_steady: bool = False
    # Whether the command needs the lock after its last wait, as for an automatic rollback.
    keeps_lock: bool = False
    effect = Effect.WAIT

    def describe(self) -> str:
        return f"{_listed(self.names)} would have to {'complete' if self.to_complete else 'be healthy'}"

    def is_preemptible(self) -> bool:
        return not self.before and not self.keeps_lock

    async def run(self, context: Context) -> None:
        steady_for = STEADY_SECONDS if self.is_steady else 0
        with _stopping_before(self.before):
            await context.rollout.wait(self.names, to_complete=self.to_complete, steady_for=steady_for)
        if not self.before:
            await context.rollout.wait_for_ports(self.names)
            context.output.line(f"{context.client.project} is up")


@dataclass(frozen=True)
class AwaitStarted(Operation):
    """Waits until new containers run: before the service `before` is started, or else at the end of a plan."""

    names: Sequence[ObjectName]
    before: str = ""
    effect = Effect.WAIT

    def describe(self) -> str:
        return f"{_listed(self.names)} would have to start"

    def is_preemptible(self) -> bool:
        return not self.before

    async def run(self, context: Context) -> None:
        with _stopping_before(self.before):
            await context.rollout.wait_until_started(self.names)


@contextmanager
def _stopping_before(service: str) -> Iterator[None]:
    """Say in a wait's error which service is therefore not applied, if there is one."""
    try:
        yield
    except RolloutError as error:
        if not service:
            raise
        message = f"{error}, so the apply stops before {service}"
        raise RolloutError(message, error.finding, error.hint, error.service) from None


@dataclass(frozen=True)
class ReleaseStuckPods(Operation):
    """Deletes a StatefulSet's outdated pods that are not ready, which would block its update."""

    name: ObjectName
    # This only lets an earlier change proceed, so it does not make its plan a deploy.
    effect = Effect.WAIT

    def describe(self) -> str:
        return f"outdated pods of {format_name(self.name)} that are not ready would be deleted"

    async def run(self, context: Context) -> None:
        await context.rollout.release_stuck_pods(self.name)


@dataclass(frozen=True)
class ReplaceFinishedPods(Operation):
    """Deletes a workload's pods that have finished, so that its controller makes new ones."""

    name: ObjectName
    # This only restores the number of pods in the service's manifest, so it does not make its plan a deploy.
    effect = Effect.WAIT

    def describe(self) -> str:
        return f"containers of {format_name(self.name)} that have exited would be started again"

    async def run(self, context: Context) -> None:
        await context.rollout.replace_finished_pods(self.name)
