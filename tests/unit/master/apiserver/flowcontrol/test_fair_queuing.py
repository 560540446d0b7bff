"""Who is served when more is asked than can be."""

from __future__ import annotations

import asyncio

import pytest

from kybern.api.errors import StatusError
from kybern.api.kinds.coordination import LEASES
from kybern.api.kinds.flowcontrol import FLOW_SCHEMAS, PRIORITY_LEVELS
from kybern.api.resources import NODES
from kybern.client.memory_store import MemoryStore
from kybern.clock import run_virtual
from master.apiserver.flowcontrol.classifier import Flow, FlowClassifier
from master.apiserver.flowcontrol.fair_queuing import SEATS, FairQueues, PriorityLevel, levels_of
from master.apiserver.local_client import LocalClient
from master.apiserver.request_info import RequestInfo
from master.apiserver.server import ApiServer
from master.auth.users import APISERVER
from master.interface import User
from tests.unit.master.apiserver.flowcontrol.callers import JANE, NODE, OWN, ROBOT, asked


@pytest.mark.parametrize(
    ("seen", "level", "client"),
    [
        (asked(User("root", ("system:masters",))), "exempt", ""),
        (asked(NODE), "system", "system-nodes/system:node:n1"),
        (asked(NODE, "patch", NODES, "", subresource="status"), "node-high", "system-node-high/system:node:n1"),
        (asked(NODE, "update", LEASES, "kube-node-lease"), "node-high", "system-node-high/system:node:n1"),
        (asked(OWN), "workload-high", "kube-system-service-accounts/team"),
        (asked(OWN, "update", LEASES), "leader-election", f"system-leader-election/{OWN.name}"),
        (asked(ROBOT), "workload-low", f"service-accounts/{ROBOT.name}"),
        (asked(ROBOT, "update", LEASES), "leader-election", f"workload-leader-election/{ROBOT.name}"),
        (asked(JANE), "global-default", "global-default/jane"),
        (RequestInfo("GET", JANE), "global-default", "global-default/jane"),
        (asked(User("nobody")), "catch-all", "nobody"),
    ],
)
def test_flows(seen: RequestInfo, level: str, client: str) -> None:
    assert FlowClassifier().of(seen) == Flow(level, client)


def queues(**levels: PriorityLevel) -> FairQueues:
    fair_queues = FairQueues()
    fair_queues.levels = dict(levels)
    return fair_queues


async def fill(all_: FairQueues, level: str, client: str, count: int, order: list[str]) -> list[asyncio.Task[None]]:
    async def ask() -> None:
        await all_.take(all_.levels[level], client)
        order.append(client)

    tasks = [asyncio.create_task(ask()) for _ in range(count)]
    await asyncio.sleep(0)
    return tasks


async def test_flows_are_served_round_robin() -> None:
    all_, order = queues(a=PriorityLevel(1)), list[str]()
    level = all_.levels["a"]
    tasks = await fill(all_, "a", "busy", 100, order)
    tasks += await fill(all_, "a", "quiet", 2, order)
    for _ in range(5):
        all_.release_seat(level)
        await asyncio.sleep(0)
    # The quiet one does not wait for what the busy one has asked before it.
    assert order == ["busy", "busy", "quiet", "busy", "quiet", "busy"]
    for _ in range(97):
        all_.release_seat(level)
    await asyncio.gather(*tasks)
    assert level.idle


async def test_a_cancelled_request_keeps_no_seat() -> None:
    all_, order = queues(a=PriorityLevel(1)), list[str]()
    level = all_.levels["a"]
    (first,) = await fill(all_, "a", "a", 1, order)
    (gone,) = await fill(all_, "a", "b", 1, order)
    (late,) = await fill(all_, "a", "c", 1, order)
    gone.cancel()
    await asyncio.sleep(0)
    all_.release_seat(level)
    await asyncio.gather(first, late)
    # Cancelled in the moment in which its turn came.
    (caught,) = await fill(all_, "a", "d", 1, order)
    all_.release_seat(level)
    caught.cancel()
    await asyncio.gather(caught, return_exceptions=True)
    assert (order, level.idle) == (["a", "c"], True)


async def test_free_seats_are_borrowed_and_returned() -> None:
    all_, order = (
        queues(rich=PriorityLevel(4, lendable=2), poor=PriorityLevel(1, max_seats=2), eager=PriorityLevel(1)),
        list[str](),
    )
    tasks = await fill(all_, "poor", "p", 3, order) + await fill(all_, "eager", "e", 4, order)
    assert order == ["p", "p", "e", "e"]
    # The lender's own requests do not wait for those of others, and nobody borrows any more.
    tasks += await fill(all_, "rich", "r", 4, order)
    assert order[4:] == ["r"] * 4
    all_.release_seat(all_.levels["eager"])
    await asyncio.sleep(0)
    assert len(order) == 8
    all_.release_seat(all_.levels["eager"])
    await asyncio.sleep(0)
    assert order[8:] == ["e"]
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def test_a_full_queue_answers_429() -> None:
    all_, order = queues(a=PriorityLevel(0, max_queue_length=5), b=PriorityLevel(0, max_queue_length=0)), list[str]()
    tasks = await fill(all_, "a", "busy", 5, order)
    for level, client in (("a", "busy"), ("b", "anybody")):
        with pytest.raises(StatusError) as caught:
            await all_.take(all_.levels[level], client)
        assert (caught.value.code, caught.value.retry_after) == (429, 1)
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


def test_queued_requests_time_out() -> None:
    async def wait() -> None:
        all_ = queues(a=PriorityLevel(0))
        with pytest.raises(StatusError) as caught:
            await all_.take(all_.levels["a"], "a")
        assert caught.value.code == 429
        assert all_.levels["a"].idle

    run_virtual(wait())


async def test_long_running_and_exempt_requests_do_not_wait() -> None:
    all_ = FairQueues()
    for level in all_.levels.values():
        level.seats = level.lendable = 0
    async with all_.turn(RequestInfo("GET", JANE, long_running=True)):
        pass
    async with all_.turn(RequestInfo("GET", User("root", ("system:masters",)))):
        pass
    all_.levels["global-default"].seats = 1
    async with all_.turn(asked(JANE)):
        assert all_.levels["global-default"].used == 1
    assert all_.levels["global-default"].idle


def test_priority_levels_share_the_seats() -> None:
    priority_levels = levels_of(FlowClassifier().levels())
    assert priority_levels["exempt"].exempt
    assert SEATS <= sum(level.seats for level in priority_levels.values()) <= SEATS + len(priority_levels)
    low = priority_levels["workload-low"]
    assert (low.lendable, low.max_queue_length) == (low.seats * 90 // 100, 300)
    assert priority_levels["catch-all"].max_queue_length == 0


async def test_flow_schemas_configure_the_queues() -> None:
    async with ApiServer(MemoryStore()) as server:
        flows = FlowClassifier(server.lookup)
        all_ = FairQueues(flows)
        client = LocalClient(server.handlers, APISERVER)
        subject = {"kind": "User", "user": {"name": "jane"}}
        rule = {"verbs": ["list"], "apiGroups": [""], "resources": ["pods"], "namespaces": ["*"]}
        spec = {
            "priorityLevelConfiguration": {"name": "slow"}, "matchingPrecedence": 50,
            "rules": [{"subjects": [subject], "resourceRules": [rule]}],
        }  # fmt: skip
        await client.create(FLOW_SCHEMAS, {"metadata": {"name": "jane-lists"}, "spec": spec})
        await server.cacher.fresh()
        # Its level is not there yet.
        assert flows.of(asked(JANE, "list")).level == "global-default"
        limited = {"nominalConcurrencyShares": 0, "limitResponse": {"type": "Reject"}}
        level = {"metadata": {"name": "slow"}, "spec": {"type": "Limited", "limited": limited}}
        await client.create(PRIORITY_LEVELS, level)
        await server.cacher.fresh()
        async with all_.turn(asked(JANE, "get")):
            # Nobody lends it a place.
            for priority_level in all_.levels.values():
                priority_level.lendable = 0
        with pytest.raises(StatusError):
            async with all_.turn(asked(JANE, "list")):
                pass
        async with all_.turn(asked(JANE, "get")):
            assert all_.levels["global-default"].used == 1
