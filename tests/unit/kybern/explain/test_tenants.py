"""What a tenant writes neither stalls an explanation nor chooses what the administrator is told to do."""

from __future__ import annotations

import pytest

from kybern.api.resources import PODS
from kybern.explain.kinds.admission import by_admission
from kybern.findings import Ref
from tests.unit.kybern.explain.test_failures import READY, with_pod

WHERE = Ref("Pod", "p", "default")


def test_only_the_beginning_of_a_long_message_is_matched() -> None:
    refusal = "no PriorityClass with name high was found"
    assert by_admission(refusal + " word" * 2000, WHERE) is not None
    assert by_admission("word " * 2000 + refusal, WHERE) is None


async def test_a_long_event_makes_a_short_finding() -> None:
    message = "failed quota: small: must specify " + "word " * 200_000
    finding = (await with_pod(READY, ("FailedRescale", message, {})).why("pod", "p")).finding
    assert finding is not None
    assert (finding.reason, len(finding.cause) < 10_000) == ("QuotaNeedsAmounts", True)


@pytest.mark.parametrize(
    ("volume", "phase", "offered"), [("own", "Bound", True), ("theirs", "Bound", False), ("own", "Pending", False)]
)
async def test_the_loss_of_data_is_offered_only_for_a_volume_of_the_pod(volume: str, phase: str, offered: bool) -> None:
    message = (
        "its data is missing: nothing. Mount its disk again. To accept the loss and start with nothing: "
        f"kubectl annotate pv {volume} --overwrite kybern.io/accept-data-loss=1"
    )
    waiting = {"reason": "ContainerCreating", "message": message}
    cluster = with_pod({"containerStatuses": [{"name": "c", "state": {"waiting": waiting}}]})
    volumes = [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]
    await cluster.patch(PODS, "p", {"spec": {"volumes": volumes}}, "default")
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data", "namespace": "default"}}
    cluster.add(claim | {"spec": {"volumeName": "own"}, "status": {"phase": phase}})
    finding = (await cluster.why("pod", "p")).finding
    assert finding is not None
    assert ("accept-data-loss" in finding.next.command) == offered
