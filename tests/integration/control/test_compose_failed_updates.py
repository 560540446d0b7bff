"""What an update leaves, and tells the user, if it fails or is interrupted."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from cli.compose.cluster.rollout import Rollout, RolloutError
from cli.compose.execute.objects import Apply
from cli.compose.execute.pods import AwaitHealthy
from cli.compose.verbs.up import ApplyOptions
from kybern import reasons
from kybern.api.kinds.apps import DEPLOYMENTS
from kybern.errors import UserError
from kybern.findings import Finding, Next, Ref
from tests.integration.control.compose_shop import open_shop

LIMITS = "mem_limit: 1024m, cpus: 1.0"


@pytest.fixture
async def shop(tmp_path, monkeypatch):
    async with open_shop(tmp_path, monkeypatch) as opened:
        await opened.apply(f"command: [good], {LIMITS}")
        yield opened


def fail_waits(monkeypatch, count):
    step = Next("Read its log", "kubectl -n shop logs db-1 -c db --previous")
    finding = Finding(reasons.CRASHES, "It crashes.", step, Ref(kind="Deployment", name="db", namespace="shop"))
    errors = [RolloutError("db is not healthy", finding, "`kybern why` says more", "db") for _ in range(count)]

    async def run(self, context):
        if errors:
            raise errors.pop()

    monkeypatch.setattr(AwaitHealthy, "run", run)


@pytest.mark.parametrize("edit", [f"command: [bad], {LIMITS}", LIMITS], ids=["changed", "removed"])
async def test_an_undone_edit_is_not_returned_to_when_the_old_service_comes_back_late(shop, monkeypatch, edit):
    fail_waits(monkeypatch, 2)
    with pytest.raises(UserError, match="not healthy"):
        await shop.apply(edit, options=ApplyOptions(atomic=True))
    await Rollout(shop.client, 60, shop.progress).wait([("Deployment", "db")])
    await shop.apply("command: [next]")
    await shop.roll_back()
    assert shop.read(DEPLOYMENTS, "db")["spec"]["template"]["spec"]["containers"][0].get("args") == ["good"]


async def test_the_advice_after_going_back_names_no_pod_that_is_gone(shop, monkeypatch):
    fail_waits(monkeypatch, 1)
    with pytest.raises(UserError, match="kybern logs deployment/db -n shop --since 1h") as raised:
        await shop.apply("command: [bad]", options=ApplyOptions(atomic=True))
    assert raised.value.hint == "the services are back at deploy 1"


@pytest.mark.parametrize("operation", [Apply, AwaitHealthy])
async def test_ctrl_c_warns_unless_all_is_applied(shop, monkeypatch, operation):
    async def interrupt(self, context):
        raise asyncio.CancelledError

    monkeypatch.setattr(operation, "run", interrupt)
    with pytest.raises(asyncio.CancelledError):
        await shop.apply("command: [next]", options=ApplyOptions(wait=True))
    assert ("may be half changed" in shop.said) == (operation is Apply)


async def test_a_service_that_a_deploy_never_reached_is_updated_after_an_up_of_another(shop, monkeypatch):
    rest = "  worker: {image: b, restart: always, command: %s}"
    await shop.apply("command: [good]", rest % "old")
    with monkeypatch.context() as patched, pytest.raises(UserError, match="cut off"):
        patched.setattr(Apply, "run", AsyncMock(side_effect=UserError("cut off")))
        await shop.apply("command: [good]", rest % "new")
    await shop.apply("command: [good]", rest % "new", ApplyOptions(services=["db"]))
    await shop.apply("command: [good]", rest % "new")
    assert shop.read(DEPLOYMENTS, "worker")["spec"]["template"]["spec"]["containers"][0]["args"] == ["new"]
