"""HorizontalPodAutoscalers: what metrics ask for, what is made of it, and whole scenarios on virtual time."""

from __future__ import annotations

import asyncio
import json
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kybern.api import errors, resources
from kybern.api.kinds.autoscaling import HORIZONTAL_POD_AUTOSCALERS
from kybern.api.resources import Resource
from kybern.api.types import Pod
from kybern.api.types.base import decode
from kybern.client.controller import ControllerContext
from kybern.client.fake import FakeClient
from kybern.client.informer import Informers
from kybern.clock import rfc3339, run_virtual
from master.controllers.autoscaling.behavior import ScaleHistory, decide
from master.controllers.autoscaling.controller import HorizontalPodAutoscalerController
from master.controllers.autoscaling.metrics_client import MetricsClient
from master.controllers.autoscaling.replica_calculator import (
    Average,
    MetricUnavailableError,
    Proposal,
    Sample,
    Tolerance,
    Utilization,
    replicas_for_average_value,
    replicas_for_pod_metric,
    replicas_for_value,
    requests_of,
)
from tests.unit.master.cluster import NAMESPACE, World
from tests.unit.master.controllers.autoscaling.autoscalers import autoscaler, load, status, web

NOW = datetime(2026, 1, 1, 12, tzinfo=UTC)
HOUR_AGO = rfc3339(NOW - timedelta(hours=1))


def pod(name: str, *, ready: bool = True, phase: str = "Running", since: str = HOUR_AGO) -> Pod:
    condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": since}
    container = {"name": "c", "resources": {"requests": {"cpu": "1", "memory": "1Gi"}}}
    document = {
        "metadata": {"name": name},
        "spec": {"containers": [container]},
        "status": {"phase": phase, "startTime": since, "conditions": [condition]},
    }
    return decode(json.dumps(document).encode(), Pod)


def asked(current: int, values: list[int | None], percent: int = 50, **more: Any) -> int:
    """Replicas for a share of processors, with pods that use so many thousandths; None: not known."""
    pods = [pod(f"p{n}") for n in range(len(values))] + more.pop("others", [])
    samples = {f"p{n}": Sample(v, NOW) for n, v in enumerate(values) if v is not None}
    goal = Utilization(percent, requests_of(pods, "cpu"))
    return replicas_for_pod_metric(current, pods, samples, goal, Tolerance(), NOW, cpu=True, **more).replicas


@pytest.mark.parametrize(
    ("current", "values", "expected"),
    [
        (3, [500, 500, 500], 3),
        (3, [540, 540, 540], 3),
        (3, [1000, 1000, 1000], 6),
        (3, [560, 560, 560], 4),
        (4, [100, 100, 100, 100], 1),
        # Not known: idle when more is wanted, busy when less is.
        (2, [1500, None], 3),
        (4, [100, 100, 100, None], 3),
        (2, [600, None], 2),
    ],
)
def test_resource_utilization(current: int, values: list[int | None], expected: int) -> None:
    assert asked(current, values) == expected


def test_unready_pods_do_not_cause_a_scale_up() -> None:
    fresh = rfc3339(NOW - timedelta(seconds=5))
    assert asked(2, [1000], others=[pod("new", phase="Pending")]) == 2
    assert asked(3, [1000, 1000], others=[pod("new", ready=False, since=fresh)]) == 4
    with pytest.raises(MetricUnavailableError, match="did not receive metrics for targeted pods"):
        asked(1, [], others=[pod("new", phase="Pending")])


def test_average_value_and_value_targets() -> None:
    pods = [pod("a"), pod("b")]
    samples = {"a": Sample(30_000, NOW), "b": Sample(10_000, NOW)}
    proposal = replicas_for_pod_metric(2, pods, samples, Average(10_000), Tolerance(), NOW)
    assert proposal == Proposal(4, {"averageValue": "20"})
    assert replicas_for_value(2, 30_000, 10_000, 2, Tolerance()) == Proposal(6, {"value": "30"})
    assert replicas_for_value(0, 30_000, 10_000, 0, Tolerance()).replicas == 3
    assert replicas_for_average_value(2, 30_000, 10_000, Tolerance()) == Proposal(3, {"averageValue": "15"})
    assert replicas_for_average_value(0, 30_000, 10_000, Tolerance()).replicas == 3


def test_each_direction_has_its_tolerance() -> None:
    eager = Tolerance(down=0.5, up=0.0)
    assert replicas_for_value(4, 10_500, 10_000, 4, eager).replicas == 5
    assert replicas_for_value(4, 6_000, 10_000, 4, eager).replicas == 4


def test_utilization_needs_requests() -> None:
    with pytest.raises(MetricUnavailableError, match=r"missing request for gpu in container c of Pod a"):
        requests_of([pod("a")], "gpu")
    with pytest.raises(MetricUnavailableError, match="container d not found in Pod a"):
        requests_of([pod("a")], "cpu", "d")


# --- behavior

POLICY = st.fixed_dictionaries(
    {"type": st.sampled_from(["Pods", "Percent"]), "value": st.integers(1, 200), "periodSeconds": st.integers(1, 1800)}
)
RULES = st.fixed_dictionaries(
    {},
    optional={
        "stabilizationWindowSeconds": st.integers(0, 3600),
        "selectPolicy": st.sampled_from(["Max", "Min", "Disabled"]),
        "policies": st.lists(POLICY, min_size=1, max_size=3),
    },
)
BEHAVIOR = st.none() | st.fixed_dictionaries({}, optional={"scaleUp": RULES, "scaleDown": RULES})


def play(behavior: Any, least: int, most: int, start: int, wishes: list[int]) -> list[int]:
    """The replicas after each look, 15 s apart."""
    past, current, replica_counts = ScaleHistory(), start, []
    past.note(past.wanted, current, 0)
    for number, desired in enumerate(wishes):
        now = 15.0 * (number + 1)
        decision = decide(current, desired, least, most, behavior, past, now)
        past.note(past.wanted, desired, now)
        if decision.replicas != current:
            past.note(past.changes, decision.replicas - current, now)
        current = decision.replicas
        replica_counts.append(current)
    return replica_counts


@settings(max_examples=30)
@given(BEHAVIOR, st.integers(0, 10), st.integers(0, 90), st.data())
def test_hpa_stays_within_min_and_max_replicas_and_converges(
    behavior: Any, least: int, more: int, data: st.DataObject
) -> None:
    most = max(1, least + more)
    start = data.draw(st.integers(max(least, 1), most))
    wishes = data.draw(st.lists(st.integers(0, 200), max_size=20))
    last = data.draw(st.integers(0, 200))
    played = play(behavior, least, most, start, [*wishes, *[last] * 480])
    assert all(least <= replicas <= most for replicas in played)
    before = played[len(wishes) - 1] if wishes else start
    goal = min(max(last, least), most)
    rules = (behavior or {}).get("scaleUp" if goal > before else "scaleDown") or {}
    steady = played[len(wishes) :]
    # One way only, and then nothing changes any more. (After the hour in which earlier wishes may count.)
    tail = steady[240:]
    assert tail == sorted(tail, reverse=tail[0] > goal)
    if behavior is None:
        assert tail[-1] == goal
        assert steady[30:] == [goal] * len(steady[30:])
    elif rules.get("selectPolicy") == "Disabled":
        assert tail[-1] == tail[0]


def test_scale_down_stabilization_window() -> None:
    assert play(None, 1, 20, 1, [20] * 4) == [5, 10, 20, 20]
    down = play(None, 1, 20, 10, [2] * 25)
    assert (down.index(2) + 1) * 15 == 300
    assert set(down) == {10, 2}


def test_policies_bound_the_changes_of_their_period() -> None:
    slow = {"scaleUp": {"policies": [{"type": "Pods", "value": 2, "periodSeconds": 60}]}}
    assert play(slow, 1, 20, 1, [20] * 9) == [3, 3, 3, 3, 5, 5, 5, 5, 7]
    never = {"scaleDown": {"selectPolicy": "Disabled"}}
    assert set(play(never, 1, 20, 9, [1] * 60)) == {9}


@pytest.mark.parametrize(
    ("current", "wanted", "able", "limit"),
    [
        (2, 2, "ReadyForNewScale", "DesiredWithinRange"),
        (2, 40, "ReadyForNewScale", "ScaleUpLimit"),
        (9, 40, "ReadyForNewScale", "TooManyReplicas"),
        (2, 0, "ReadyForNewScale", "TooFewReplicas"),
    ],
)
def test_autoscaler_conditions(current: int, wanted: int, able: str, limit: str) -> None:
    decision = decide(current, wanted, 1, 10, None, ScaleHistory(), 0)
    assert (decision.able.reason, decision.limit.reason, decision.limited) == (
        able,
        limit,
        limit != "DesiredWithinRange",
    )


# --- scenarios


def reasons(world: World) -> dict[str, tuple[str, str]]:
    return {c["type"]: (c["status"], c["reason"]) for c in status(world).get("conditions", ())}


def test_hpa_scales_a_deployment_up_and_down_then_stops_writing() -> None:
    async def scenario() -> None:
        world, cores = World(), 0.1
        async with world.running():
            await world.client.create(resources.DEPLOYMENTS, web(), NAMESPACE)
            await world.until(lambda: len(world.ready()) == 1)
            loading = asyncio.create_task(load(world, lambda: cores))
            minute = {"scaleDown": {"stabilizationWindowSeconds": 60}}
            await world.client.create(HORIZONTAL_POD_AUTOSCALERS, autoscaler(behavior=minute), NAMESPACE)
            await world.until(lambda: reasons(world).get("ScalingActive") == ("True", "ValidMetricFound"), 60)
            cores = 0.6
            await world.until(lambda: len(world.ready()) == 6, 120)
            assert status(world)["lastScaleTime"]
            cores = 0.1
            took = await world.until(lambda: len(world.pods()) == 1)
            assert took >= 45
            await asyncio.sleep(30)
            assert status(world)["currentMetrics"][0]["resource"]["current"]["averageUtilization"] == 50
            writes = len([c for c in world.client.calls if c.resource == HORIZONTAL_POD_AUTOSCALERS])
            await asyncio.sleep(60)
            assert len([c for c in world.client.calls if c.resource == HORIZONTAL_POD_AUTOSCALERS]) == writes
            assert any("New size: 6; reason: cpu resource" in e for e in world.events("SuccessfulRescale"))
            loading.cancel()

    run_virtual(scenario())


def test_autoscaler_failure_conditions() -> None:
    async def scenario() -> None:
        world = World()
        async with world.running():
            await world.client.create(HORIZONTAL_POD_AUTOSCALERS, autoscaler(), NAMESPACE)
            await world.until(lambda: reasons(world) == {"AbleToScale": ("False", "FailedGetScale")})
            await world.client.create(resources.DEPLOYMENTS, web(), NAMESPACE)
            await world.until(lambda: reasons(world).get("ScalingActive") == ("False", "FailedGetResourceMetric"))
            assert len(world.pods()) == 1
            # Bounds hold without any metric.
            await world.client.patch(resources.DEPLOYMENTS, "web", {"spec": {"replicas": 12}}, NAMESPACE)
            await world.until(lambda: len(world.pods()) == 8, 60)
            await world.client.patch(resources.DEPLOYMENTS, "web", {"spec": {"replicas": 0}}, NAMESPACE)
            await world.until(lambda: reasons(world).get("ScalingActive") == ("False", "ScalingDisabled"), 60)
            assert world.pods() == []

    run_virtual(scenario())


class Adapter:
    """Another API server's metrics, by path."""

    def __init__(self, answers: dict[str, list[dict[str, Any]]]) -> None:
        self.answers = answers
        self.asked: list[str] = []

    async def __call__(self, path: str) -> bytes:
        self.asked.append(path)
        if path not in self.answers:
            raise errors.no_such_path()
        return json.dumps({"items": self.answers[path]}).encode()


MOMENT = {"timestamp": rfc3339(NOW)}


def test_custom_and_external_metrics() -> None:
    hits = {"name": "hits/s", "selector": {"matchLabels": {"verb": "GET"}}}
    labels = "metricLabelSelector=verb%3DGET"
    adapter = Adapter(
        {
            f"/apis/custom.metrics.k8s.io/v1beta1/namespaces/team/pods/*/hits%2Fs?labelSelector=app%3Dweb&{labels}": [
                {"describedObject": {"name": "a"}, "metricName": "x", "value": "1500m", "windowSeconds": 3, **MOMENT},
                {"describedObject": {"name": "b"}, "metricName": "hits", "value": "2k", **MOMENT},
            ],
            f"/apis/custom.metrics.k8s.io/v1beta2/namespaces/team/ingresses.networking.k8s.io/web/hits%2Fs?{labels}": [
                {"describedObject": {"name": "web"}, "value": "7", **MOMENT}
            ],
            f"/apis/external.metrics.k8s.io/v1beta1/namespaces/team/hits%2Fs?{'labelSelector=verb%3DGET'}": [
                {"metricName": "queue", "metricLabels": {}, "value": 3, **MOMENT}, {"value": "4", **MOMENT},
            ],
            "/apis/external.metrics.k8s.io/v1beta1/namespaces/team/none": [],
            "/apis/external.metrics.k8s.io/v1beta1/namespaces/team/odd": [{"value": "many", **MOMENT}],
        }
    )  # fmt: skip
    figures = MetricsClient(FakeClient(), adapter)

    async def scenario() -> None:
        samples = await figures.pods("team", "app=web", hits)
        assert samples == {
            "a": Sample(1500, NOW, timedelta(seconds=3)),
            "b": Sample(2_000_000, NOW, timedelta(minutes=1)),
        }
        assert await figures.object("team", resources.INGRESSES, "web", hits) == 7000
        assert await figures.external("team", hits) == 7000
        for name, why in (("none", "no values"), ("odd", "cannot be read"), ("gone", "no API server serves external")):
            with pytest.raises(MetricUnavailableError, match=why):
                await figures.external("team", {"name": name})

    run_virtual(scenario())


def test_custom_resource_scales_by_an_object_metric() -> None:
    names = {"kind": "Farm", "plural": "farms"}
    versions = [{"name": "v1", "served": True, "storage": True}]
    definition = {
        "metadata": {"name": "farms.example.com", "uid": "d-1"},
        "spec": {"group": "example.com", "names": names, "scope": "Namespaced", "versions": versions},
        "status": {"conditions": [{"type": "Established", "status": "True"}]},
    }
    farms = Resource("example.com", "v1", "Farm", "farms", defined_by="d-1")
    queue = "/apis/external.metrics.k8s.io/v1beta1/namespaces/default/queue"
    adapter = Adapter({queue: [{"value": "50", **MOMENT}]})

    async def scenario() -> None:
        world = World()
        world.client.put(resources.CUSTOM_RESOURCE_DEFINITIONS, definition)
        farm = {"metadata": {"name": "web", "namespace": NAMESPACE}, "spec": {"replicas": 1}}
        world.client.put(farms, farm | {"spec": {"replicas": 1, "selector": {"matchLabels": {"app": "web"}}}})
        external = {"metric": {"name": "queue"}, "target": {"type": "AverageValue", "averageValue": "10"}}
        hpa = autoscaler(
            scaleTargetRef={"apiVersion": "example.com/v1", "kind": "Farm", "name": "web"},
            metrics=[{"type": "External", "external": external}],
        )
        world.client.put(HORIZONTAL_POD_AUTOSCALERS, hpa)
        context = ControllerContext(world.client, Informers(world.client), world.cluster, world.clock)
        controller = HorizontalPodAutoscalerController(context, resources.BUILT_IN, adapter)
        tasks = [asyncio.create_task(controller.run()), asyncio.create_task(context.informers.run())]
        await world.until(lambda: (world.client.read(farms, "web", NAMESPACE) or {})["spec"]["replicas"] == 5)
        await world.until(lambda: reasons(world).get("AbleToScale") == ("True", "SucceededRescale"))
        current = status(world)["currentMetrics"][0]["external"]["current"]
        assert current == {"averageValue": "50"}
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        controller.close()

    run_virtual(scenario())
