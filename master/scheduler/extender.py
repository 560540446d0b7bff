"""Extenders: HTTP services that filter and score nodes, using kube-scheduler's protocol.

The scheduling loop never waits for them. They are asked first, and the pod is scheduled when their answers are in:
`Extenders` then acts as an ordinary filter and score plugin.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeVar

import aiohttp
import msgspec
import numpy as np
from typing_extensions import override

from kybern import reasons
from kybern.api import resources
from kybern.api.reporting import brief
from kybern.api.types import Object
from kybern.client.interface import Client
from kybern.config.models import SchedulerExtender
from kybern.findings import Finding, Next, Ref, Severity
from kybern.problems import problems
from kybern.struct import Frozen
from master.scheduler.plugins.base import BindPlugin, FilterPlugin, ScorePlugin, UnfitError
from master.scheduler.pods import PodInfo
from master.scheduler.snapshot import Floats, Ints, Mask, Snapshot

log = logging.getLogger(__name__)

T = TypeVar("T")

# Largest answer that is read: 5,000 names and reasons are a tenth of it.
_MAX_RESPONSE_BYTES = 16 << 20

# Posts a document to a URL with a timeout in seconds, and returns the answer.
Post = Callable[[str, Mapping[str, Any], float], Awaitable[Any]]


class ExtenderError(Exception):
    """An extender failed, or refused the pod as a whole."""


@dataclass(slots=True)
class ExtenderResult:
    """The extenders' answers for a pod: feasible nodes, their scores, and reasons for the others."""

    nodes: set[str]
    points: dict[str, float] = field(default_factory=dict)
    refused: dict[str, str] = field(default_factory=dict)


class _Response(Frozen):
    """What filtering and binding answer, with the keys in lower case."""

    error: str = ""
    nodenames: list[str] | None = None
    nodes: _NodeList | None = None
    failednodes: dict[str, str] = {}
    failedandunresolvablenodes: dict[str, str] = {}


class _NodeList(Frozen):
    items: list[Object] | None = None


class _Priority(Frozen):
    host: str
    score: float = 0.0


async def post(url: str, document: Mapping[str, Any], timeout: float) -> Any:
    """See `Post`.

    Raises:
        ExtenderError: there was no answer, or none that can be read.
    """
    try:
        async with (
            aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=timeout)) as session,
            session.post(url, json=document, allow_redirects=False) as answer,
        ):
            answer.raise_for_status()
            body = bytearray()
            async for chunk in answer.content.iter_any():
                body += chunk
                if len(body) > _MAX_RESPONSE_BYTES:
                    raise ExtenderError(f"{url}: the answer is larger than {_MAX_RESPONSE_BYTES} bytes")
            return msgspec.json.decode(body)
    except (aiohttp.ClientError, TimeoutError, msgspec.DecodeError) as error:
        raise ExtenderError(f"{url}: {str(error) or 'no answer in time'}") from error


class Extenders(BindPlugin, FilterPlugin, ScorePlugin):
    """Keeps the extenders' answers until their pods have been scheduled."""

    name = "Extenders"

    def __init__(self, extenders: Sequence[SchedulerExtender], client: Client, send: Post = post) -> None:
        self._client = client
        self._extenders = extenders
        self._send = send
        self._results: dict[str, ExtenderResult] = {}

    # Scores go up to 100, like a plugin's, and already include each extender's weight.
    weight = 1.0

    def concerns_pod(self, pod: PodInfo) -> bool:
        """Whether an extender has to be asked before the pod is decided on."""
        return pod.uid not in self._results and any(_meant(e, pod) for e in self._extenders)

    async def ask(self, pod: PodInfo, nodes: Sequence[str], document: Mapping[str, Any]) -> None:
        """Ask every extender that handles the pod about the nodes that are still feasible.

        Raises:
            ExtenderError: one that must be heard failed.
        """
        verdict = ExtenderResult(set(nodes))
        for extender in self._extenders:
            if not _meant(extender, pod) or not verdict.nodes:
                continue
            try:
                await self._ask(extender, verdict, document)
            except ExtenderError as error:
                if not extender.ignorable:
                    raise
                _report_ignored(extender, "filter", error)
        self._results[pod.uid] = verdict

    async def _ask(self, extender: SchedulerExtender, verdict: ExtenderResult, document: Mapping[str, Any]) -> None:
        if extender.filter:
            answer = await self._call(
                extender, extender.filter, await self._question(extender, verdict, document), _Response
            )
            refused = {**answer.failednodes, **answer.failedandunresolvablenodes}
            if answer.nodenames is not None:
                good = set(answer.nodenames)
            elif answer.nodes is not None:
                good = {node.name for node in answer.nodes.items or ()}
            else:
                # An empty list in Go may arrive as null.
                good = verdict.nodes - refused.keys() if refused else set()
            for name in verdict.nodes - good:
                verdict.refused[name] = refused.get(name) or f"node(s) were refused by {extender.url}"
            verdict.nodes &= good
        if extender.prioritize and verdict.nodes:
            question = await self._question(extender, verdict, document)
            try:
                for entry in await self._call(extender, extender.prioritize, question, list[_Priority]):
                    # Extenders give 0 to 10.
                    points = 10.0 * extender.weight * entry.score
                    verdict.points[entry.host] = verdict.points.get(entry.host, 0.0) + points
            except ExtenderError as error:
                _report_ignored(extender, "preferences", error)

    async def _question(
        self, extender: SchedulerExtender, verdict: ExtenderResult, pod: Mapping[str, Any]
    ) -> dict[str, Any]:
        if extender.node_cache_capable:
            return {"pod": pod, "nodenames": sorted(verdict.nodes)}
        nodes = map(msgspec.json.decode, (await self._client.list(resources.NODES)).items)
        return {"pod": pod, "nodes": {"items": [n for n in nodes if n["metadata"]["name"] in verdict.nodes]}}

    async def _call(self, extender: SchedulerExtender, verb: str, question: Mapping[str, Any], kind: type[T]) -> T:
        url = f"{extender.url.rstrip('/')}/{verb}"
        try:
            answer = msgspec.convert(_folded(await self._send(url, question, extender.timeout)), kind)
        except msgspec.ValidationError as error:
            raise ExtenderError(f"{url}: the answer cannot be read: {error}") from error
        if isinstance(answer, _Response) and answer.error:
            raise ExtenderError(f"{url}: {answer.error}")
        return answer

    @override
    async def bind(self, pod: PodInfo, node: str) -> bool:
        extender = next((e for e in self._extenders if e.bind and _meant(e, pod)), None)
        if extender is None:
            return False
        question = {"podName": pod.key.name, "podNamespace": pod.namespace, "podUID": pod.uid, "node": node}
        try:
            await self._call(extender, extender.bind, question, _Response)
        except ExtenderError as error:
            raise UnfitError(str(error)) from error
        return True

    def forget(self, uid: str) -> None:
        """Drop the answers for a pod, so that its next attempt asks again."""
        self._results.pop(uid, None)

    @override
    def filter(self, pod: PodInfo, snapshot: Snapshot) -> Mask | None:
        verdict = self._results.get(pod.uid)
        if verdict is None:
            return None
        mask: Mask = np.zeros(len(snapshot.valid), np.bool_)
        mask[[snapshot.rows[name] for name in verdict.nodes if name in snapshot.rows]] = True
        return mask

    @override
    def explain(self, pod: PodInfo, snapshot: Snapshot, rows: Ints) -> Counter[str]:
        verdict = self._results.get(pod.uid)
        refused = verdict.refused if verdict is not None else {}
        names = [node.name for row in rows if (node := snapshot.nodes[row]) is not None]
        return Counter(refused.get(name, "node(s) were not known when extenders were asked") for name in names)

    @override
    def score(self, pod: PodInfo, snapshot: Snapshot, rows: Ints) -> Floats | None:
        verdict = self._results.get(pod.uid)
        if verdict is None or not verdict.points:
            return None
        names = (snapshot.nodes[row] for row in rows)
        return np.array([verdict.points.get(n.name, 0.0) if n is not None else 0.0 for n in names], np.float64)


def _meant(extender: SchedulerExtender, pod: PodInfo) -> bool:
    return not extender.resources or any(name in pod.requests for name in extender.resources)


def _folded(answer: Any) -> Any:
    """Go reads JSON keys in any case, so extenders write `NodeNames`, `nodeNames` or `nodenames`; null means absent."""
    if isinstance(answer, list):
        return [_folded(entry) for entry in answer]
    if isinstance(answer, dict):
        return {key.lower(): value for key, value in answer.items() if value is not None}
    return answer


def _report_ignored(extender: SchedulerExtender, part: str, error: ExtenderError) -> None:
    log.warning("going on without an extender's %s: %s", part, error)
    cause = f"Pods are placed without the {part} of a scheduler extender: {brief(str(error))}."
    step = Next("Repair it, or remove it from `scheduler` on each master", "sudoedit /etc/kybern/master.yaml")
    finding = Finding(
        reasons.EXTENDER_IGNORED, cause, step, Ref("SchedulerExtender", extender.url), severity=Severity.WARNING
    )
    # Only another pod would show that it works again.
    problems().report(finding, ttl=120.0)
