"""Combines an autoscaler's metrics into a recommendation and status entries. Read-only."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from kybern.api import selectors
from kybern.api.quantity import milli
from kybern.api.resources import Resource
from kybern.api.selectors import Selector
from kybern.api.types import Pod
from kybern.client.informer import Informer
from kybern.clock import Clock
from kybern.key import Key
from master.controllers import indices
from master.controllers.autoscaling import proposing
from master.controllers.autoscaling.figures import Figures
from master.controllers.autoscaling.proposing import Goal, Proposal, Tolerance, UnmeasuredError

Document = dict[str, Any]
# The resource of a reference to an object; None when there is none of its kind.
Find = Callable[[Mapping[str, Any]], Resource | None]


class Target(NamedTuple):
    """The target's Scale: desired and current replicas, and pod selector."""

    replicas: int
    present: int
    selector: str


class Problem(NamedTuple):
    """Why a metric is unavailable: reason and message."""

    reason: str
    message: str


@dataclass
class Measured:
    """The highest recommendation and the metric behind it. `metrics` are the status entries."""

    replicas: int | None = None
    metric: str = ""
    metrics: list[Document] = field(default_factory=list)
    problems: list[Problem] = field(default_factory=list)


class Measurer:
    """Asks for the metrics of autoscalers, and remembers which pods each one concerns."""

    def __init__(self, figures: Figures, pods: Informer[Pod], find: Find, clock: Clock) -> None:
        self._figures = figures
        self._pods = pods
        self._find = find
        self._clock = clock
        self._selectors: dict[Key, Selector] = {}

    def forget(self, autoscaler: Key) -> None:
        """An autoscaler is gone."""
        self._selectors.pop(autoscaler, None)

    async def measure(self, autoscaler: Key, spec: Mapping[str, Any], target: Target) -> Measured:
        """Evaluate all of an autoscaler's metrics; unavailable ones become problems."""
        found = Measured()
        try:
            pods = self._targeted(autoscaler, target)
        except UnmeasuredError as error:
            found.problems.append(Problem(error.reason, str(error)))
            return found
        tolerance = proposing.tolerance_of(spec.get("behavior"))
        if not spec.get("metrics"):
            found.problems.append(Problem("InvalidMetricSourceType", "no metrics are given"))
        for metric in spec.get("metrics") or ():
            kind = metric["type"]
            name = kind[0].lower() + kind[1:]
            source = metric[name]
            try:
                if kind in ("Resource", "ContainerResource"):
                    proposal, text = await self._resource(autoscaler.namespace, source, target, pods, tolerance)
                else:
                    proposal, text = await self._other(autoscaler.namespace, kind, source, target, pods, tolerance)
            except UnmeasuredError as error:
                found.problems.append(Problem(f"FailedGet{kind}Metric", str(error)))
                # Metrics keep their places: tables pair them with those of the spec.
                found.metrics.append({"type": ""})
                continue
            about = {k: v for k, v in source.items() if k != "target"}
            found.metrics.append({"type": kind, name: {**about, "current": proposal.current}})
            if found.replicas is None or proposal.replicas > found.replicas:
                found.replicas, found.metric = proposal.replicas, text
        return found

    def _targeted(self, autoscaler: Key, target: Target) -> Collection[Pod]:
        """The target's pods.

        Raises:
            UnmeasuredError: when they cannot be determined, or another autoscaler has the same ones.
        """
        if not target.selector:
            raise UnmeasuredError("the HPA target's scale is missing a selector", "InvalidSelector")
        mine = self._selectors[autoscaler] = selectors.parse_labels(target.selector)
        namespace = autoscaler.namespace
        pods = [p for p in indices.in_namespace(self._pods, namespace) if mine.matches(p.metadata.labels)]
        others = [(k, s) for k, s in self._selectors.items() if k.namespace == namespace and k != autoscaler]
        also = [k.name for k, s in others if any(s.matches(p.metadata.labels) for p in pods)]
        if also:
            names = ", ".join(sorted([autoscaler.name, *also]))
            text = f"pods by selector {target.selector} are controlled by multiple HPAs: {names}"
            raise UnmeasuredError(text, "AmbiguousSelector")
        return pods

    async def _resource(
        self, namespace: str, source: Mapping[str, Any], target: Target, pods: Collection[Pod], tolerance: Tolerance
    ) -> tuple[Proposal, str]:
        """The recommendation from a resource metric."""
        resource, container, wanted = source["name"], source.get("container", ""), source["target"]
        samples = await self._figures.resource(namespace, target.selector, resource, container)
        goal: Goal
        if wanted.get("averageValue") is not None:
            goal, name = proposing.Average(milli(wanted["averageValue"])), f"{resource} resource"
        elif wanted.get("averageUtilization"):
            requests = proposing.requests_of(pods, resource, container)
            goal = proposing.Utilization(wanted["averageUtilization"], requests)
            name = f"{resource} {'container ' if container else ''}resource utilization (percentage of request)"
        else:
            raise UnmeasuredError("neither an average utilization nor an average value is set as the target")
        now = self._clock.now()
        proposal = proposing.by_pods(target.replicas, pods, samples, goal, tolerance, now, cpu=resource == "cpu")
        return proposal, name

    async def _other(
        self,
        namespace: str,
        kind: str,
        source: Mapping[str, Any],
        target: Target,
        pods: Collection[Pod],
        tolerance: Tolerance,
    ) -> tuple[Proposal, str]:
        """The recommendation from a custom or external metric."""
        metric, wanted = source["metric"], source["target"]
        average = milli(wanted["averageValue"]) if wanted.get("averageValue") is not None else 0
        if kind == "Object" and wanted.get("type") == "Value" and "value" in wanted:
            # Such a target may have both amounts, and its type decides.
            average = 0
        if kind == "Pods":
            samples = await self._figures.pods(namespace, target.selector, metric)
            goal, now = proposing.Average(_some(average)), self._clock.now()
            proposal = proposing.by_pods(target.replicas, pods, samples, goal, tolerance, now)
            return proposal, f"pods metric {metric['name']}"
        if kind == "Object":
            about = source["describedObject"]
            resource = self._find(about)
            if resource is None:
                raise UnmeasuredError(
                    f'no matches for kind "{about["kind"]}" in version "{about.get("apiVersion", "")}"'
                )
            value = await self._figures.object(namespace, resource, about["name"], metric)
            name = f"{about['kind']} metric {metric['name']}"
        else:
            value, name = await self._figures.external(namespace, metric), f"external metric {metric['name']}"
        if average:
            return proposing.by_share(target.present, value, average, tolerance), name
        ready = sum(p.ready and p.status.phase == "Running" for p in pods)
        return proposing.by_value(target.replicas, value, _some(milli(wanted.get("value"))), ready, tolerance), name


def _some(target: int) -> int:
    if target <= 0:
        raise UnmeasuredError("the target must be a value above zero")
    return target


def problems_for_people(problems: Sequence[Problem]) -> Problem:
    """The first problem, worded for the ScalingActive condition."""
    return Problem(problems[0].reason, f"the HPA was unable to compute the replica count: {problems[0].message}")
