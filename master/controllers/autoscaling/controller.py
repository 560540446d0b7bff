"""HorizontalPodAutoscalers. Writes their targets' `scale` subresource and their own status.

Past recommendations and changes are kept in memory. A new leader starts from the current replicas, so it waits a full
window before scaling down.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec

from kybern.api.errors import StatusError
from kybern.api.kinds.autoscaling import HORIZONTAL_POD_AUTOSCALERS
from kybern.api.resources import Resource
from kybern.api.types import Condition, Object
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.events import WARNING
from kybern.client.kinds import Kind
from kybern.clock import rfc3339
from kybern.key import Key
from master.controllers import conditions, indices, served
from master.controllers.autoscaling.deciding import Past, decide
from master.controllers.autoscaling.figures import Ask, Figures, nobody
from master.controllers.autoscaling.measuring import Measurer, Target, problems_for_people

# How often each autoscaler looks at its metrics, in seconds.
INTERVAL = 15.0

ABLE, ACTIVE, LIMITED = "AbleToScale", "ScalingActive", "ScalingLimited"
_UNABLE = "the HPA controller was unable to get the target's current scale: "

Document = dict[str, Any]


class Autoscaler(Object):
    """A HorizontalPodAutoscaler; its parts stay JSON."""

    spec: dict[str, Any] = {}
    status: dict[str, Any] = {}


@dataclass
class _Look:
    """One evaluation of an autoscaler, and the status it produces."""

    it: Autoscaler
    current: int
    desired: int
    conditions: dict[str, Condition] = field(default_factory=dict)
    metrics: list[Document] = field(default_factory=list)
    scaled: bool = False

    def say(self, kind: str, status: bool, reason: str, message: str) -> None:
        self.conditions[kind] = Condition(kind, "True" if status else "False", reason, message)


class HorizontalPodAutoscalerController(Controller):
    """Reconciles one HorizontalPodAutoscaler per key. `ask` reaches the API servers that serve other metrics."""

    name = "horizontal-pod-autoscaler"

    def __init__(self, context: ControllerContext, resources: Sequence[Resource], ask: Ask = nobody) -> None:
        super().__init__(context)
        # Ignore status updates, which every evaluation makes.
        kind = Kind(HORIZONTAL_POD_AUTOSCALERS, Autoscaler)
        self._autoscalers = self.watch(kind, facts=lambda it: (it.uid, it.spec, it.deleting))
        pods = self.read(kinds.PODS)
        indices.by_namespace(pods)
        self._definitions = self.read(kinds.CUSTOM_RESOURCE_DEFINITIONS)
        self._resources = [r for r in resources if r.conversion is None]
        self._measurer = Measurer(Figures(self.client, ask), pods, self._find, self.clock)
        self._past: dict[Key, Past] = {}

    async def reconcile(self, key: Key) -> float | None:
        """Look at the metrics, and scale."""
        it = self._autoscalers.get(key)
        if it is None or it.deleting:
            self._past.pop(key, None)
            self._measurer.forget(key)
            return None
        look = _Look(it, it.status.get("currentReplicas") or 0, it.status.get("desiredReplicas") or 0)
        try:
            await self._look(look)
        finally:
            await self._write(look)
        return INTERVAL

    async def _look(self, look: _Look) -> None:
        it, reference = look.it, look.it.spec["scaleTargetRef"]
        resource = self._find(reference)
        if resource is None:
            version = reference.get("apiVersion", "")
            self._fail(look, f'no matches for kind "{reference["kind"]}" in version "{version}"')
            return
        try:
            found = await self.client.get(resource, reference["name"], it.namespace, subresource="scale")
        except StatusError as error:
            self._fail(look, str(error))
            return
        scale = msgspec.json.decode(found)
        wanted, has = scale.get("spec") or {}, scale.get("status") or {}
        target = Target(wanted.get("replicas") or 0, has.get("replicas") or 0, has.get("selector") or "")
        look.current = target.replicas
        look.say(ABLE, True, "SucceededGetScale", "the HPA controller was able to get the target's current scale")
        past = self._past.setdefault(it.key, Past())
        if not past.wanted:
            past.note(past.wanted, target.replicas, self.clock.monotonic())
        replicas, reason = await self._wanted(look, target, past)
        if replicas != target.replicas:
            await self._scale(look, resource, replicas, reason, past)
        look.desired = replicas

    def _fail(self, look: _Look, why: str) -> None:
        """The target cannot be found."""
        self.events.record(look.it, "FailedGetScale", why, type=WARNING)
        text = f"the HPA controller was unable to get the target's current scale: {why}"
        look.say(ABLE, False, "FailedGetScale", text)

    async def _wanted(self, look: _Look, target: Target, past: Past) -> tuple[int, str]:
        """The desired replicas and the reason; the current count if that cannot be determined."""
        spec, current = look.it.spec, target.replicas
        least, most = spec.get("minReplicas", 1), spec["maxReplicas"]
        if not current and least:
            text = "scaling is disabled since the replica count of the target is zero"
            look.say(ACTIVE, False, "ScalingDisabled", text)
            return current, ""
        if current > most:
            return most, "Current number of replicas above Spec.MaxReplicas"
        if current < least:
            return least, "Current number of replicas below Spec.MinReplicas"
        found = await self._measurer.measure(look.it.key, spec, target)
        look.metrics = found.metrics
        for problem in found.problems:
            self.events.record(look.it, problem.reason, problem.message, type=WARNING)
        if found.replicas is None or (found.problems and found.replicas < current):
            # The missing metric might be the one that needs the replicas.
            look.say(ACTIVE, False, *problems_for_people(found.problems))
            return current, ""
        text = f"the HPA was able to successfully calculate a replica count from {found.metric}"
        look.say(ACTIVE, True, "ValidMetricFound", text)
        now = self.clock.monotonic()
        decision = decide(current, found.replicas, least, most, spec.get("behavior"), past, now)
        past.note(past.wanted, found.replicas, now)
        look.say(ABLE, True, *decision.able)
        look.say(LIMITED, decision.limited, *decision.limit)
        return (
            decision.replicas,
            f"{found.metric} above target" if decision.replicas > current else "All metrics below target",
        )

    async def _scale(self, look: _Look, resource: Resource, replicas: int, reason: str, past: Past) -> None:
        it = look.it
        name = it.spec["scaleTargetRef"]["name"]
        try:
            await self.client.patch(resource, name, {"spec": {"replicas": replicas}}, it.namespace, subresource="scale")
        except StatusError as error:
            text = f"New size: {replicas}; reason: {reason}; error: {error}"
            self.events.record(it, "FailedRescale", text, type=WARNING)
            text = f"the HPA controller was unable to update the target scale: {error}"
            look.say(ABLE, False, "FailedUpdateScale", text)
            raise
        past.note(past.changes, replicas - look.current, self.clock.monotonic())
        look.scaled = True
        text = f"the HPA controller was able to update the target scale to {replicas}"
        look.say(ABLE, True, "SucceededRescale", text)
        self.events.record(it, "SuccessfulRescale", f"New size: {replicas}; reason: {reason}")

    def _find(self, reference: Mapping[str, Any]) -> Resource | None:
        """Resolve a reference's kind, in any version; None if it is not served."""
        group, kind = reference.get("apiVersion", "").rpartition("/")[0], reference["kind"]
        known = next((r for r in self._resources if (r.group, r.kind) == (group, kind)), None)
        if known is not None:
            return known
        return served.find(self._definitions.all(), group, kind)

    # --- status

    async def _write(self, look: _Look) -> None:
        it, now = look.it, self.clock.now()
        before = msgspec.convert(it.status.get("conditions") or [], tuple[Condition, ...])
        told = before
        for condition in look.conditions.values():
            told = conditions.with_condition(told, condition, now)
        status: Document = {
            "currentReplicas": look.current,
            "desiredReplicas": look.desired,
            "currentMetrics": look.metrics or None,
            "conditions": [conditions.document(c) for c in told],
        }
        if look.scaled:
            status["lastScaleTime"] = rfc3339(now)
        if all(it.status.get(k) == v for k, v in status.items()):
            return
        patch = {"metadata": {"uid": it.uid}, "status": status}
        await self.client.patch(HORIZONTAL_POD_AUTOSCALERS, it.name, patch, it.namespace, subresource="status")
