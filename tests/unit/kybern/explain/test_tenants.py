"""What a tenant writes neither stalls an explanation nor chooses what the administrator is told to do."""

from __future__ import annotations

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
