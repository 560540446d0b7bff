"""HorizontalPodAutoscalers. Writes their targets' `scale` subresource and their own status.

Past recommendations and changes are kept in memory. A new leader starts from the current replicas, so it waits a full
window before scaling down.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec

from kybern import reasons
from kybern.api.errors import StatusError
from kybern.api.helpers import conditions
from kybern.api.kinds.autoscaling import HORIZONTAL_POD_AUTOSCALERS
from kybern.api.resources import Resource
from kybern.api.types import Condition, Object
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.events import WARNING
from kybern.client.kinds import Kind
from kybern.clock import rfc3339
from kybern.document import Document
from kybern.key import Key
from master.controllers.autoscaling.behavior import ScaleHistory, decide
from master.controllers.autoscaling.metrics_client import ApiGetter, MetricsClient, no_metrics_api
from master.controllers.autoscaling.recommender import Recommender, Target, describe_problems
from master.controllers.util import indices, served_resources

# How often each autoscaler looks at its metrics, in seconds.
INTERVAL = 15.0

ABLE = "AbleToScale"
ACTIVE = "ScalingActive"
LIMITED = "ScalingLimited"
_UNABLE = "the HPA controller was unable to get the target's current scale: "


class Autoscaler(Object):
    """A HorizontalPodAutoscaler; its parts stay JSON."""

    spec: dict[str, Any] = {}
    status: dict[str, Any] = {}


@dataclass
class _Evaluation:
    """One evaluation of an autoscaler, and the status it produces."""

    autoscaler: Autoscaler
    current: int
    desired: int
    conditions: dict[str, Condition] = field(default_factory=dict)
    metrics: list[Document] = field(default_factory=list)
    scaled: bool = False

    def set_condition(self, kind: str, status: bool, reason: str, message: str) -> None:
        self.conditions[kind] = Condition(kind, "True" if status else "False", reason, message)


class HorizontalPodAutoscalerController(Controller):
    """Reconciles one HorizontalPodAutoscaler per key. `ask` reaches the API servers that serve other metrics."""

    name = "horizontal-pod-autoscaler"

    def __init__(
        self, context: ControllerContext, resources: Sequence[Resource], ask: ApiGetter = no_metrics_api
    ) -> None:
        super().__init__(context)
        # Ignore status updates, which every evaluation makes.
        kind = Kind(HORIZONTAL_POD_AUTOSCALERS, Autoscaler)
        self._autoscalers = self.watch(
            kind, facts=lambda autoscaler: (autoscaler.uid, autoscaler.spec, autoscaler.deleting)
        )
        pods = self.read(kinds.PODS)
        indices.by_label(pods)
        self._definitions = self.read(kinds.CUSTOM_RESOURCE_DEFINITIONS)
        self._resources = [r for r in resources if r.conversion is None]
        self._recommender = Recommender(MetricsClient(self.client, ask), pods, self._find, self.clock)
        self._history: dict[Key, ScaleHistory] = {}

    async def reconcile(self, key: Key) -> float | None:
        """Look at the metrics, and scale."""
        autoscaler = self._autoscalers.get(key)
        if autoscaler is None or autoscaler.deleting:
            self._history.pop(key, None)
            self._recommender.forget(key)
            return None
        evaluation = _Evaluation(
            autoscaler, autoscaler.status.get("currentReplicas") or 0, autoscaler.status.get("desiredReplicas") or 0
        )
        try:
            await self._evaluate(evaluation)
        finally:
            await self._write(evaluation)
        return INTERVAL

    async def _evaluate(self, evaluation: _Evaluation) -> None:
        autoscaler, reference = evaluation.autoscaler, evaluation.autoscaler.spec["scaleTargetRef"]
        resource = self._find(reference)
        if resource is None:
            version = reference.get("apiVersion", "")
            self._fail(evaluation, f'no matches for kind "{reference["kind"]}" in version "{version}"')
            return
        try:
            raw_scale = await self.client.get(resource, reference["name"], autoscaler.namespace, subresource="scale")
        except StatusError as error:
            self._fail(evaluation, str(error))
            return
        scale = msgspec.json.decode(raw_scale)
        scale_spec, has = scale.get("spec") or {}, scale.get("status") or {}
        target = Target(scale_spec.get("replicas") or 0, has.get("replicas") or 0, has.get("selector") or "")
        evaluation.current = target.replicas
        evaluation.set_condition(
            ABLE, True, "SucceededGetScale", "the HPA controller was able to get the target's current scale"
        )
        past = self._history.setdefault(autoscaler.key, ScaleHistory())
        if not past.wanted:
            past.note(past.wanted, target.replicas, self.clock.monotonic())
        replicas, reason = await self._desired_replicas(evaluation, target, past)
        if replicas != target.replicas:
            await self._scale(evaluation, resource, replicas, reason, past)
        evaluation.desired = replicas

    def _fail(self, evaluation: _Evaluation, why: str) -> None:
        """The target cannot be found."""
        self.events.record(evaluation.autoscaler, "FailedGetScale", why, type=WARNING)
        text = f"the HPA controller was unable to get the target's current scale: {why}"
        evaluation.set_condition(ABLE, False, "FailedGetScale", text)

    async def _desired_replicas(self, evaluation: _Evaluation, target: Target, past: ScaleHistory) -> tuple[int, str]:
        """The desired replicas and the reason; the current count if that cannot be determined."""
        spec, current = evaluation.autoscaler.spec, target.replicas
        min_replicas, max_replicas = spec.get("minReplicas", 1), spec["maxReplicas"]
        if not current and min_replicas:
            text = "scaling is disabled since the replica count of the target is zero"
            evaluation.set_condition(ACTIVE, False, "ScalingDisabled", text)
            return current, ""
        if current > max_replicas:
            return max_replicas, "Current number of replicas above Spec.MaxReplicas"
        if current < min_replicas:
            return min_replicas, "Current number of replicas below Spec.MinReplicas"
        recommendation = await self._recommender.measure(evaluation.autoscaler.key, spec, target)
        evaluation.metrics = recommendation.metrics
        for problem in recommendation.problems:
            self.events.record(evaluation.autoscaler, problem.reason, problem.message, type=WARNING)
        if recommendation.replicas is None or (recommendation.problems and recommendation.replicas < current):
            # The missing metric might be the one that needs the replicas.
            evaluation.set_condition(ACTIVE, False, *describe_problems(recommendation.problems))
            return current, ""
        text = f"the HPA was able to successfully calculate a replica count from {recommendation.metric}"
        evaluation.set_condition(ACTIVE, True, "ValidMetricFound", text)
        now = self.clock.monotonic()
        decision = decide(current, recommendation.replicas, min_replicas, max_replicas, spec.get("behavior"), past, now)
        past.note(past.wanted, recommendation.replicas, now)
        evaluation.set_condition(ABLE, True, *decision.able)
        evaluation.set_condition(LIMITED, decision.limited, *decision.limit)
        return (
            decision.replicas,
            f"{recommendation.metric} above target" if decision.replicas > current else "All metrics below target",
        )

    async def _scale(
        self, evaluation: _Evaluation, resource: Resource, replicas: int, reason: str, past: ScaleHistory
    ) -> None:
        autoscaler = evaluation.autoscaler
        name = autoscaler.spec["scaleTargetRef"]["name"]
        try:
            await self.client.patch(
                resource, name, {"spec": {"replicas": replicas}}, autoscaler.namespace, subresource="scale"
            )
        except StatusError as error:
            text = f"New size: {replicas}; reason: {reason}; error: {error}"
            self.events.record(autoscaler, reasons.FAILED_RESCALE, text, type=WARNING)
            text = f"the HPA controller was unable to update the target scale: {error}"
            evaluation.set_condition(ABLE, False, "FailedUpdateScale", text)
            raise
        past.note(past.changes, replicas - evaluation.current, self.clock.monotonic())
        evaluation.scaled = True
        text = f"the HPA controller was able to update the target scale to {replicas}"
        evaluation.set_condition(ABLE, True, "SucceededRescale", text)
        self.events.record(autoscaler, "SuccessfulRescale", f"New size: {replicas}; reason: {reason}")

    def _find(self, reference: Mapping[str, Any]) -> Resource | None:
        """Resolve a reference's kind, in any version; None if it is not served."""
        group, kind = reference.get("apiVersion", "").rpartition("/")[0], reference["kind"]
        resource = next((r for r in self._resources if (r.group, r.kind) == (group, kind)), None)
        if resource is not None:
            return resource
        return served_resources.find(self._definitions.all(), group, kind)

    # --- status

    async def _write(self, evaluation: _Evaluation) -> None:
        autoscaler, now = evaluation.autoscaler, self.clock.now()
        before = msgspec.convert(autoscaler.status.get("conditions") or [], tuple[Condition, ...])
        new_conditions = before
        for condition in evaluation.conditions.values():
            new_conditions = conditions.with_condition(new_conditions, condition, now)
        status: Document = {
            "currentReplicas": evaluation.current,
            "desiredReplicas": evaluation.desired,
            "currentMetrics": evaluation.metrics or None,
            "conditions": [conditions.to_document(c) for c in new_conditions],
        }
        if evaluation.scaled:
            status["lastScaleTime"] = rfc3339(now)
        if all(autoscaler.status.get(k) == v for k, v in status.items()):
            return
        patch = {"metadata": {"uid": autoscaler.uid}, "status": status}
        await self.client.patch(
            HORIZONTAL_POD_AUTOSCALERS, autoscaler.name, patch, autoscaler.namespace, subresource="status"
        )
