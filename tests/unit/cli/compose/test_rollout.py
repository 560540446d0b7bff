"""When `up` considers a service healthy, and when it gives up waiting."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from cli.compose.cluster.objects import ProjectClient
from cli.compose.cluster.rollout import Rollout, RolloutError, pending
from kybern import reasons
from kybern.api import errors
from kybern.client.interface import ListResult
from kybern.clock import run_virtual
from kybern.explain.model import Explanation, State
from kybern.findings import Finding, Next, Ref


def deployment(total: int, updated: int, ready: int, observed: int = 2) -> dict[str, Any]:
    status = {"replicas": total, "updatedReplicas": updated, "readyReplicas": ready, "observedGeneration": observed}
    return {"kind": "Deployment", "metadata": {"name": "api", "generation": 2}, "spec": {}, "status": status}


def test_an_old_pod_does_not_make_a_service_healthy() -> None:
    assert not pending(deployment(1, 1, 1))
    assert all(pending(deployment(*counts)) for counts in ((2, 1, 1), (1, 0, 1), (1, 1, 0), (1, 1, 1, 1)))


@pytest.mark.parametrize(
    ("reason", "message"),
    [(reasons.IMAGE_MISSING, "api is not healthy"), (reasons.READINESS_PROBE_FAILS, "api is not healthy after 30 s")],
)
def test_a_wait_fails_with_the_cause_and_early_if_that_is_final(reason: reasons.FindingReason, message: str) -> None:
    finding = Finding(reason, "", Next(""))
    # The container runs for a moment.
    states = iter([deployment(1, 1, 1)] * 3)

    async def listed(*_: object, **__: object) -> ListResult:
        return ListResult([msgspec.json.encode(next(states, deployment(1, 1, 0)))], 1)

    async def why(*_: object) -> object:
        return msgspec.to_builtins(Explanation(Ref("Deployment", "api"), State.BROKEN, "", finding))

    def watch(*_: object) -> None:
        raise errors.unavailable("no watch")

    api: Any = SimpleNamespace(list=listed, get=why, stream=watch)
    client = ProjectClient(api, "shop", "shop")
    lines: list[str] = []
    with pytest.raises(RolloutError) as raised:
        run_virtual(Rollout(client, 30, len, lines.append).wait([("Deployment", "api")], steady_for=5))
    # A database that is starting gets no warning.
    is_long = reason == reasons.READINESS_PROBE_FAILS
    assert lines == ["waiting up to 30 s for api, which is not healthy yet"] * is_long
    assert str(raised.value) == message
    assert raised.value.finding == finding
