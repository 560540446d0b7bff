"""Steps of a change: they follow each other and add up, whatever ran side by side."""

from __future__ import annotations

from collections.abc import Mapping

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kybern.api.types import Event
from kybern.api.types.base import decode
from kybern.explain.breakdown import Change, PodTimes, Step, Timeline, timeline
from kybern.findings import Ref
from master.explain.timeline.milestones import happened

ABOUT = Ref("Deployment", "web", "default")
OF_PODS = (
    Step.CONTROLLERS,
    Step.SCHEDULER,
    Step.SANDBOX,
    Step.IMAGE,
    Step.CONTAINER,
    Step.READINESS,
    Step.ENDPOINTS,
)


def pod(name: str, *moments: float) -> PodTimes:
    return PodTimes(name, "n1", dict(zip(OF_PODS, moments, strict=False)))


def change(*pods: PodTimes, wanted: int | None = None, **more: object) -> Change:
    return Change(ABOUT, "was created", 100.0, 100.1, pods, len(pods) if wanted is None else wanted, **more)  # type: ignore[arg-type]


def spent(found: Timeline) -> Mapping[str, float]:
    return {part.step: part.seconds for part in found.steps}


def test_the_steps_are_those_of_the_pod_that_served_last() -> None:
    slow = pod("slow", 100.3, 100.4, 101.0, 104.0, 104.5, 105.0, 105.1)
    quick = pod("quick", 100.2, 100.3, 100.5, 100.6, 101.0, 101.5, 101.6)
    rollout_timeline = timeline(change(quick, slow), 200.0, "")
    assert rollout_timeline.done
    assert rollout_timeline.seconds == 5.1
    assert rollout_timeline.longest == "image"
    assert rollout_timeline.chain == ("slow",)
    expected = {
        "store": 0.1, "controllers": 0.2, "scheduler": 0.1, "sandbox": 0.6, "image": 3.0, "container": 0.5,
        "readiness": 0.5, "endpoints": 0.1,
    }  # fmt: skip
    assert spent(rollout_timeline) == pytest.approx(expected)


def test_a_pod_that_had_to_wait_for_another_takes_its_steps_along() -> None:
    first = pod("first", 100.2, 100.3, 100.4, 100.4, 100.6, 103.0, 103.1)
    second = pod("second", 103.5, 103.6, 103.7, 103.7, 103.9, 105.0, 105.1)
    rollout_timeline = timeline(change(first, second, grown=[100.15, 103.2]), 200.0, "")
    assert rollout_timeline.chain == ("second", "first")
    # 2.4 s of the first pod and 1.1 s of the second.
    assert spent(rollout_timeline)["readiness"] == pytest.approx(3.5)
    assert spent(rollout_timeline)["controllers"] == pytest.approx(0.1 + 0.5)


def test_old_pods_that_must_end_first_are_a_step() -> None:
    new = pod("new", 110.5, 110.6, 110.7, 110.7, 110.8, 111.0, 111.1)
    rollout_timeline = timeline(change(new, grown=[110.4], gone=[110.3]), 200.0, "")
    assert spent(rollout_timeline)["old pods"] == pytest.approx(10.2)
    assert rollout_timeline.longest == "old pods"


def test_unfinished_step_lasts_until_now() -> None:
    stuck = PodTimes("stuck", "n1", {Step.CONTROLLERS: 100.2, Step.SCHEDULER: 100.3, Step.SANDBOX: 100.5})
    rollout_timeline = timeline(change(stuck), 160.5, "")
    assert not rollout_timeline.done
    assert rollout_timeline.longest == "image"
    assert spent(rollout_timeline)["image"] == pytest.approx(60.0)
    nothing = timeline(change(wanted=3), 130.0, "")
    assert spent(nothing) == pytest.approx({"store": 0.1, "controllers": 29.9})


pods = st.lists(st.lists(st.floats(100.1, 200.0), max_size=7), max_size=6)
moments = st.lists(st.floats(90.0, 200.0), max_size=4)


@given(pods, moments, moments)
def test_the_steps_always_add_up(many: list[list[float]], grown: list[float], gone: list[float]) -> None:
    new_pods = [pod(f"p{n}", *sorted(ends)) for n, ends in enumerate(many)]
    rollout_timeline = timeline(change(*new_pods, grown=grown, gone=gone), 300.0, "")
    assert sum(p.seconds for p in rollout_timeline.steps) == pytest.approx(rollout_timeline.seconds, abs=0.01)
    assert all(p.seconds >= 0 for p in rollout_timeline.steps)


@pytest.mark.parametrize(
    ("name", "moment"),
    [
        # Not near the event's own second: another component's name.
        ("web-1.6467e7a1b2c00abcdef", 1766303370.0),
        ("web-1.{}abcdef", 1766303370.25),
    ],
)
def test_event_timestamp_is_parsed_from_its_name(name: str, moment: float) -> None:
    exact = f"{int(1766303370.25 * 1e6):x}"
    document = b'{"metadata":{"name":"%b"},"firstTimestamp":"2025-12-21T07:49:30Z"}' % name.format(exact).encode()
    assert happened(decode(document, Event)) == moment
