"""The advice for a workload of a Helm release leaves the release fit for the next `helm upgrade`."""

import json

import pytest

from kybern import reasons
from kybern.api.wellknown import ANNOTATION_HELM_RELEASE
from tests.unit.master.explain.clusters import RECORDED, recorded

_OBJECTS = [json.loads(line) for line in RECORDED.read_text().splitlines()]


async def advice(release):
    """The next commands for every recorded Deployment and pod, if all Deployments belong to this release."""
    cluster = recorded()
    for deployment in (each for each in _OBJECTS if each["kind"] == "Deployment" and release):
        notes = deployment["metadata"].get("annotations", {}) | {ANNOTATION_HELM_RELEASE: release}
        cluster.add(deployment | {"metadata": deployment["metadata"] | {"annotations": notes}})
    commands = {}
    for subject in (each for each in _OBJECTS if each["kind"] in ("Deployment", "Pod")):
        name, namespace = subject["metadata"]["name"], subject["metadata"]["namespace"]
        explanation = await cluster.why(subject["kind"], name, namespace)
        for finding in filter(None, (explanation.finding, *explanation.others)):
            commands[subject["kind"], name, finding.reason] = finding.next.command.replace(f" -n {namespace} ", " ")
    return commands


@pytest.mark.parametrize(("release", "shown"), [("wiki", "wiki"), ("--post-renderer=x", "NAME")])
async def test_a_change_of_a_helm_release_goes_through_helm(release, shown):
    plain, managed = await advice(""), await advice(release)
    changes = {
        key
        for key, command in plain.items()
        if command.startswith(("kubectl set ", "kubectl edit ", "kubectl rollout undo ")) and "deployment/" in command
    }
    assert {kind for kind, _, _ in changes} == {"Deployment", "Pod"}
    for key, command in managed.items():
        if key not in changes:
            assert command == plain[key]
        elif key[2] == reasons.ROLLOUT_STUCK:
            assert command == f"helm rollback {shown}"
        else:
            assert command == f"helm upgrade {shown} CHART --values FILE"
