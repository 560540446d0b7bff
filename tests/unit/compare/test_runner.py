"""The differential tester itself: it must see differences, excuse only the known ones, and shrink."""

from __future__ import annotations

import re
from collections.abc import Callable

import pytest

from kybern.clock import run_virtual
from tests.compare import diff, document, runner
from tests.compare.control.generators import AREAS, generate
from tests.compare.control.normalise import Normaliser
from tests.compare.scenario import Scenario, Side, Step


def side(observe: Callable[[list[Step]], dict]) -> Side:
    async def play(scenarios, guides, patient):
        return [[observe(s.steps[: n + 1]) for n in range(len(s.steps))] for s in scenarios]

    return play


def total(steps: list[Step]) -> dict:
    return {"total": sum(n for step in steps for n in step["add"])}


def test_a_difference_is_shrunk_to_the_steps_and_arguments_that_cause_it():
    def faulty(steps: list[Step]) -> dict:
        numbers = {n for step in steps for n in step["add"]}
        return {"total": -1} if {3, 7} <= numbers else total(steps)

    scenario = Scenario("s", [{"add": [1]}, {"add": [2, 3]}, {"add": [4]}, {"add": [7, 8]}, {"add": [9]}])
    outcomes = run_virtual(runner.compare([scenario], side(faulty), side(total)))
    (shrunk,) = run_virtual(runner.shrink(outcomes, side(faulty), side(total)))
    assert shrunk.scenario.steps == [{"add": [3]}, {"add": [7]}]
    said: list[str] = []
    assert not runner.report(outcomes, [shrunk], said.append)
    assert "s step 3: total: -1 != 25" in said[0]


def test_a_result_that_the_reference_gives_on_a_retry_agrees():
    answers = iter([5, 1])
    scenario = Scenario("s", [{"add": [1]}])
    (outcome,) = run_virtual(runner.compare([scenario], side(total), side(lambda _: {"total": next(answers)})))
    assert (outcome.fault, outcome.tries) == ("", 2)


def test_a_known_difference_does_not_hide_another_one_of_its_step():
    ours = [{"objects": {"Node/a": {"spec": {"podCIDR": "10.0.0.0/24", "unschedulable": True}}}}]
    verdict = diff.judge(ours, [{"objects": {"Node/a": {"spec": {}}}}])
    assert verdict.explained == {"New nodes"}
    assert verdict.unexplained == [(0, "objects.Node/a.spec.unschedulable: true != null")]


@pytest.mark.parametrize(
    ("ready", "revision", "excused"), [("False", "1", True), ("True", "1", False), ("False", "2", False)]
)
def test_an_entry_with_a_situation_excuses_nothing_outside_it(ready, revision, excused):
    spec = {"replicas": 1, "updateStrategy": {"type": "RollingUpdate"}}
    pod = {
        "metadata": {"labels": {"controller-revision-hash": revision}},
        "status": {"conditions": {"Ready": {"status": ready}}},
    }
    objects = {"StatefulSet/web": {"spec": spec, "status": {"updateRevision": "2"}}, "Pod/web-0": pod}
    assert bool(diff.explanation("changes.Pod/web-0 deleted: 1 != null", {"objects": objects})) == excused


@pytest.mark.parametrize(
    ("ours", "theirs", "excused"),
    [
        ("spec.selector.matchLabels", "spec.selector", True),
        ("spec.resources.requests.storage", "spec", True),
        ("spec.selector", "spec.template.spec", False),
        ("metadata.name", "spec", False),
    ],
)
def test_two_refusals_must_be_about_the_same_part(ours, theirs, excused):
    assert bool(diff.explanation(f'POST Pod.invalid: "{ours}" != "{theirs}"')) == excused


def test_normalising_keeps_past_times_and_tells_template_hashes_apart():
    normaliser = Normaliser("s00001x", 1_800_000_000)
    for digest in ("bcdfg24567", "xzwvt98765"):
        normaliser.learn({"kind": "ReplicaSet", "metadata": {"labels": {"pod-template-hash": digest}}})
    text = "s00001x web-xzwvt98765 web-bcdfg24567 2027-01-15T07:59:59Z 2027-01-15T08:00:00Z"
    assert normaliser.text(text) == "$NS web-<hash2> web-<hash1> 2027-01-15T07:59:59Z <now>"


def test_a_seed_gives_one_scenario_and_consecutive_seeds_cover_every_area():
    scenarios = [generate(seed) for seed in range(1000, 1000 + len(AREAS))]
    assert scenarios == [generate(seed) for seed in range(1000, 1000 + len(AREAS))]
    assert {re.sub(r"-\d+", "", scenario.name) for scenario in scenarios} == set(AREAS)


def test_the_page_of_differences_is_current():
    assert document.PAGE.read_text() == document.page(), "run: python -m tests.compare.document"


@pytest.mark.parametrize(("phase", "excused"), [("Failed", True), ("Running", False)])
def test_only_a_finished_pod_may_be_missing_from_endpoints(phase, excused):
    objects = {
        "EndpointSlice/web-*": {"endpoints": [{"targetRef": {"name": "a"}}]},
        "Pod/a": {"status": {"phase": phase}},
    }
    assert bool(diff.explanation("objects.EndpointSlice/web-*.endpoints: [] != [{}]", {"objects": objects})) == excused


@pytest.mark.parametrize(
    ("pod", "spec", "excused"), [("q", {}, True), ("p", {}, False), ("q", {"volumeName": "v"}, False)]
)
def test_only_a_pod_that_went_before_its_volume_came_may_lack_its_event(pod, spec, excused):
    claim = {"metadata": {"annotations": {"volume.kubernetes.io/selected-node": "n"}}, "spec": spec}
    objects = {"PersistentVolumeClaim/a": claim, f"Pod/{pod}": {"metadata": {}}}
    line = "events.Pod/p Warning FailedScheduling: null != true"
    assert bool(diff.explanation(line, {"objects": objects})) == excused


@pytest.mark.parametrize(
    ("strategy", "updated", "excused"), [("OnDelete", 2, True), ("OnDelete", 1, False), ("RollingUpdate", 2, False)]
)
def test_only_a_replaced_on_delete_set_may_have_another_current_revision(strategy, updated, excused):
    def result(current):
        status = {"replicas": 2, "readyReplicas": 2, "updatedReplicas": updated, "updateRevision": "new"}
        spec = {"replicas": 2, "updateStrategy": {"type": strategy}}
        return [{"objects": {"StatefulSet/web": {"spec": spec, "status": {**status, "currentRevision": current}}}}]

    assert (not diff.judge(result("new"), result("old")).unexplained) is excused
