"""Waits until the new pods of a project's workloads have started or are healthy, and reports why if they are not.

The operations of a plan use `Rollout` for `depends_on` and at their end. It watches the workloads, and every few
seconds asks the master why those that are not ready are stuck. The answer is that of `kybern why`, and its *finding*
names the cause. A hopeless cause, such as a missing image, ends the wait before its timeout.
"""

from __future__ import annotations

import asyncio
import math
import shlex
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain

import msgspec

from cli.compose import naming
from cli.compose.cluster import balancers, newest
from cli.compose.cluster.objects import ObjectName, ProjectClient, format_name, name_of, selected_by
from cli.compose.ownership import Document
from cli.shared import waiting, writers
from cli.shared.reporting import Notice, warning
from kybern import reasons, struct
from kybern.api.errors import StatusError
from kybern.api.records.compose import finished_pods
from kybern.api.types import Pod
from kybern.errors import UserError
from kybern.explain.model import MAX_NAMES, Explanation, State
from kybern.findings import Finding, Next

_WHY = "/kybern/v1/why"
_EXPLAIN_INTERVAL = 3.0
# By a finding's reason, the seconds after which waiting longer is of no use. Many services crash a few times while
# their database starts.
_PATIENCE: Mapping[str, float] = {
    reasons.IMAGE_MISSING: 5.0,
    reasons.IMAGE_NAME_INVALID: 5.0,
    reasons.IMAGE_NOT_ON_NODE: 5.0,
    reasons.IMAGE_PLATFORM_MISSING: 5.0,
    reasons.COMMAND_MISSING: 5.0,
    reasons.COMMAND_DENIED: 5.0,
    "SysctlForbidden": 30.0,
    reasons.CRASHES: 90.0,
    reasons.OUT_OF_MEMORY: 90.0,
}
# Any other cause may still pass, so it does not end a wait. After this many seconds, a wait says what it is for.
_QUIET_WAIT = 15.0
# Returns what a workload lacks, or "", given all objects that a wait watches.
_Problem = Callable[[Document, Sequence[Document]], str]


class RolloutError(UserError):
    """A service has not reached the state that the deploy waits for. `finding` is the cause, if that is known."""

    def __init__(self, message: str, finding: Finding | None, hint: str, service: str = "") -> None:
        super().__init__(message, hint)
        self.service = service
        self.finding = finding

    def forget_pods(self) -> None:
        """Drop the advice that needs the failed pods, after a rollback has removed them.

        A `kubectl logs` command becomes `kybern logs`, which also reads the logs that nodes keep of deleted pods.
        """
        self.hint = ""
        if (finding := self.finding) is None or (about := finding.object) is None:
            return
        if finding.next.command.startswith(f"kubectl -n {about.namespace} logs "):
            command = shlex.join(["kybern", "logs", str(about), "-n", about.namespace, "--since", "1h"])
            self.finding = struct.replace(finding, next=Next(finding.next.text, command))


def has_failed(workload: Document) -> bool:
    """Return whether a workload is a Job that has given up, or a server that has exited for good. Pure."""
    if finished_pods.is_down(workload["metadata"].get("annotations", {}), workload.get("spec", {}).get("replicas")):
        return True
    return workload["kind"] == "Job" and not _conditions(workload).isdisjoint(("Failed", "FailureTarget"))


def _conditions(workload: Document) -> set[str]:
    return {each["type"] for each in workload.get("status", {}).get("conditions", ()) if each["status"] == "True"}


def pending(workload: Document, *, to_complete: bool = False) -> str:
    """Return why a workload is not ready, or "" once all of its pods are new and healthy. Pure.

    A Job is ready when it has completed, or, without `to_complete`, when its pod is ready.
    """
    status = workload.get("status", {})
    if workload["kind"] == "Job":
        if has_failed(workload):
            return "has failed"
        is_fine = "Complete" in _conditions(workload) or (status.get("ready") and not to_complete)
        return "" if is_fine else "has not completed"
    if has_failed(workload):
        return "has exited"
    if not newest.is_observed(workload):
        return "is not known to the cluster's controllers"
    wanted, keys = workload["spec"].get("replicas", 1), ("replicas", "updatedReplicas", "readyReplicas")
    if workload["kind"] == "DaemonSet":
        wanted = status.get("desiredNumberScheduled", 0)
        keys = ("currentNumberScheduled", "updatedNumberScheduled", "numberReady")
    total, updated, ready = (status.get(key, 0) for key in keys)
    # The count of ready pods includes old ones, so it says something only when those are gone.
    return "" if total == updated == wanted <= ready else "is not healthy"


async def explain(client: ProjectClient, name: ObjectName) -> Explanation | None:
    """Return what `kybern why` says about a workload, or None if the request fails."""
    query = {"kind": name[0], "name": name[1], "namespace": client.namespace}
    try:
        return msgspec.convert(await client.api.get(_WHY, query), Explanation)
    except (StatusError, msgspec.ValidationError):
        return None


async def explain_all(client: ProjectClient, names: Collection[ObjectName]) -> dict[ObjectName, Explanation | None]:
    """Return what `kybern why` says about each of these workloads, with few requests."""
    by_kind = [sorted(name for name in names if name[0] == kind) for kind in sorted({kind for kind, _ in names})]
    batches = [alike[start : start + MAX_NAMES] for alike in by_kind for start in range(0, len(alike), MAX_NAMES)]
    answers = await asyncio.gather(*(_explain_alike(client, batch) for batch in batches))
    return dict(zip(chain(*batches), chain(*answers), strict=True))


async def _explain_alike(client: ProjectClient, names: Sequence[ObjectName]) -> Sequence[Explanation | None]:
    """Return the explanations of workloads of one kind, with a single request if that works."""
    if len(names) > 1:
        query = {"kind": names[0][0], "names": ",".join(name for _, name in names), "namespace": client.namespace}
        # One workload that is gone fails the whole request, and so does a master that does not know `names`.
        with suppress(StatusError, msgspec.ValidationError):
            return msgspec.convert(await client.api.get(_WHY, query), list[Explanation])
    return await asyncio.gather(*(explain(client, name) for name in names))


def _cause_in(explanation: Explanation | None) -> Finding | None:
    return explanation.finding if explanation is not None and explanation.state is State.BROKEN else None


class Rollout:
    """Waits for workloads, each time for at most `timeout` seconds. Methods raise RolloutError and StatusError."""

    def __init__(
        self,
        client: ProjectClient,
        timeout: float,
        show: Callable[[str], object],
        tell: Callable[[str], object] = lambda _: None,
    ) -> None:
        self._tell = tell
        self._client = client
        self._timeout = timeout
        self._show = show

    async def wait(self, names: Sequence[ObjectName], *, to_complete: bool = False, steady_for: float = 0) -> None:
        """Return once all of these workloads have been ready for `steady_for` seconds."""

        def problem(workload: Document, _: Sequence[Document]) -> str:
            return pending(workload, to_complete=to_complete)

        await self._wait(names, {kind for kind, _ in names}, problem, steady_for)

    async def wait_until_started(self, names: Sequence[ObjectName]) -> None:
        """Return once the newest release of each workload has started. As under Docker, it may have failed since."""

        def problem(workload: Document, documents: Sequence[Document]) -> str:
            return "" if newest.has_started(workload, documents) else "has not started"

        kinds = {each for kind, _ in names for each in (kind, newest.REVISIONS.get(kind, "Pod"), "Pod")}
        await self._wait(names, kinds, problem)

    async def wait_for_ports(self, names: Sequence[ObjectName]) -> None:
        """Return once load balancers serve the ports that these workloads publish.

        The error is no RolloutError, because a rollback leaves the ports as they are.
        """

        def problem(service: Document, _: Sequence[Document]) -> str:
            return "has no load balancer" if balancers.unserved_ports(service) else ""

        workloads = {name for _, name in names}
        own = (each for each in await self._client.labelled("Service") if selected_by(each) in workloads)
        if unserved := [name_of(each) for each in own if balancers.unserved_ports(each)]:
            try:
                await self._wait(unserved, ["Service"], problem)
            except RolloutError as error:
                raise UserError(str(error), error.finding.cause if error.finding else error.hint) from None

    async def _wait(
        self, names: Sequence[ObjectName], kinds: Collection[str], problem_of: _Problem, steady_for: float = 0
    ) -> None:
        now = asyncio.get_running_loop().time
        began = explained = now()
        first_seen: dict[tuple[ObjectName, str], float] = {}
        told = set[tuple[ObjectName, bool]]()
        watched = [self._client.watching_all(kind) for kind in sorted(kinds)]
        look = partial(self._problems, names, watched, problem_of)

        async def is_over() -> bool:
            nonlocal explained
            if not (problems := await look()):
                return True
            self._show(f"waiting for {', '.join(name for _, name in problems)}")
            await require_time(problems)
            if now() - explained >= _EXPLAIN_INTERVAL:
                explained = now()
                explanations = await explain_all(self._client, problems)
                for name, problem in problems.items():
                    if finding := _cause_in(explanations[name]):
                        lasted = now() - first_seen.setdefault((name, finding.reason), now())
                        if lasted > _PATIENCE.get(finding.reason, math.inf):
                            raise await self._error(name, problem)
                    # A database fails its health check while it starts, which is no cause for a warning.
                    cause = finding.cause if finding and finding.reason != reasons.READINESS_PROBE_FAILS else ""
                    if now() - began > _QUIET_WAIT and (name, bool(cause)) not in told:
                        told.add((name, bool(cause)))
                        text = f"waiting up to {self._timeout:g} s for {name[1]}, which {problem} yet"
                        self._tell(warning(f"{text}. {cause}") if cause else Notice(text))
            return False

        async def require_time(problems: Mapping[ObjectName, str]) -> None:
            if now() - began >= self._timeout:
                name, problem = next(iter(problems.items()))
                raise await self._error(name, f"{problem} after {self._timeout:g} s")

        while True:
            await waiting.until(is_over, *watched, every=1)
            if not steady_for or not (relapse := await waiting.until(look, *watched, timeout=steady_for)):
                return
            await require_time(relapse)

    async def _problems(
        self, names: Sequence[ObjectName], watched: Sequence[waiting.Watched], problem_of: _Problem
    ) -> dict[ObjectName, str]:
        """Return what each workload still lacks. Raise RolloutError if one was deleted, or has failed and lacks it."""
        documents = list(chain(*await asyncio.gather(*(each.documents() for each in watched))))
        by_name = {name_of(each): each for each in documents}
        problems = {}
        for name in names:
            if name not in by_name:
                raise await self._error(name, "was deleted during the apply")
            if problem := problem_of(by_name[name], documents):
                if has_failed(by_name[name]):
                    raise await self._error(name, problem)
                problems[name] = problem
        return problems

    async def _error(self, name: ObjectName, problem: str) -> RolloutError:
        explanation = await explain(self._client, name)
        hint = "`kybern compose ps` shows how all services are doing"
        return RolloutError(f"{name[1]} {problem}", explanation.finding if explanation else None, hint, name[1])

    async def wait_until_gone(self, name: ObjectName) -> None:
        """Return when a deleted object no longer exists."""
        await self._until(name, lambda document: document is None, "is still being removed")

    async def release_stuck_pods(self, name: ObjectName) -> None:
        """Delete a StatefulSet's outdated pods that are not ready.

        Its controller waits for such a pod to become ready before it replaces any, so the corrected version would never
        start.
        """
        workload = await self._until(
            name, lambda each: each is None or newest.is_observed(each), "is not being updated"
        )
        if workload is None:
            return
        for pod in (msgspec.convert(document, Pod) for document in await self._client.labelled("Pod")):
            is_own = pod.controller is not None and pod.controller.uid == workload["metadata"]["uid"]
            is_new = pod.metadata.labels.get("controller-revision-hash") == workload["status"].get("updateRevision")
            if is_own and not is_new and not pod.ready:
                await writers.delete_pod(self._client.api, pod.namespace, pod.name, uid=pod.uid)

    async def replace_finished_pods(self, name: ObjectName) -> None:
        """Delete a workload's pods that have finished, so that its controller makes new ones."""
        for pod in (msgspec.convert(document, Pod) for document in await self._client.labelled("Pod")):
            if pod.metadata.labels.get(naming.SERVICE) == name[1] and pod.status.reason == finished_pods.FINISHED:
                await writers.delete_pod(self._client.api, pod.namespace, pod.name, uid=pod.uid)

    async def _until(self, name: ObjectName, holds: Callable[[Document | None], bool], problem: str) -> Document | None:
        document: Document | None = None

        def look(found: Document | None) -> bool:
            nonlocal document
            document = found
            self._show(f"waiting for {format_name(name)}")
            return holds(document)

        if not await self._client.until(name, look, self._timeout):
            raise await self._error(name, f"{problem} after {self._timeout:g} s")
        return document
