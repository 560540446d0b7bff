"""The controller runtime: yielding, rate limits, fairness between namespaces, and objects that cannot be decoded."""

from __future__ import annotations

import asyncio
import contextlib
import math
import threading
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from typing import Any

import pytest

from kybern.api import errors, resources
from kybern.api.resources import Resource
from kybern.api.types import Object, Pod
from kybern.api.types.base import ObjectMeta
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.events import EventRecorder
from kybern.client.fake import FakeClient
from kybern.client.fenced import FencedClient
from kybern.client.informer import Informer, Informers
from kybern.clock import LoopClock, run_virtual
from kybern.key import Key
from tests.background import background

Reconcile = Callable[[Key], Awaitable[float | None]]


class Probe(Controller):
    name = "probe"

    def __init__(self, context: ControllerContext, reconcile: Reconcile) -> None:
        super().__init__(context)
        self.calls: Counter[Key] = Counter()
        self._reconcile = reconcile
        self.watch(kinds.CONFIG_MAPS)
        self.read(kinds.PODS)

    async def reconcile(self, key: Key) -> float | None:
        self.calls[key] += 1
        if self.calls[key] > 5000:
            # Lets a test fail instead of hang.
            return None
        return await self._reconcile(key)


@contextlib.asynccontextmanager
async def probing(client: FakeClient, reconcile: Reconcile) -> AsyncIterator[Probe]:
    context = ControllerContext(client, Informers(client), clock=LoopClock())
    probe = Probe(context, reconcile)
    async with background(probe.run(), context.informers.run()):
        yield probe


def named(name: str, namespace: str = "a", **more: Any) -> dict[str, Any]:
    return {"metadata": {"name": name, "namespace": namespace}, **more}


@pytest.mark.parametrize(
    ("delay", "least", "most"),
    [(0, 10, 30), (-3600, 10, 30), (math.nan, 10, 30), (-math.inf, 10, 30), (1e-9, 100, 401), (math.inf, 1, 1)],
)
def test_requeue_delay_is_rate_limited(delay: float, least: int, most: int) -> None:
    async def reconcile(key: Key) -> float:
        return delay

    async def main() -> None:
        client = FakeClient()
        client.put(resources.CONFIG_MAPS, named("x"))
        async with probing(client, reconcile) as probe:
            await asyncio.sleep(60)
        assert least <= probe.calls.total() <= most

    run_virtual(main())


def test_self_triggering_write_is_rate_limited() -> None:
    async def main() -> None:
        client = FakeClient()

        async def reconcile(key: Key) -> None:
            client.put(resources.CONFIG_MAPS, named("x", data={"n": str(client.revision)}))

        client.put(resources.CONFIG_MAPS, named("x"))
        async with probing(client, reconcile) as probe:
            await asyncio.sleep(60)
        assert 300 <= probe.calls.total() <= 401

    run_virtual(main())


def test_long_backlog_yields_the_event_loop() -> None:
    async def main() -> None:
        client, turns, seen = FakeClient(), [0], Counter[int]()

        async def reconcile(key: Key) -> None:
            seen[turns[0]] += 1

        for number in range(2000):
            client.put(resources.CONFIG_MAPS, named(f"x{number}"))
        async with probing(client, reconcile):
            while seen.total() < 2000:
                turns[0] += 1
                await asyncio.sleep(0)
        assert max(seen.values()) < 200

    run_virtual(main())


def test_slow_namespaces_do_not_starve_another() -> None:
    async def reconcile(key: Key) -> None:
        await asyncio.sleep(30 if key.namespace.startswith("slow") else 0)

    async def main() -> None:
        client = FakeClient()
        for number in range(200):
            client.put(resources.CONFIG_MAPS, named(f"x{number}", f"slow{number % 20}"))
        async with probing(client, reconcile) as probe:
            await asyncio.sleep(1)
            client.put(resources.CONFIG_MAPS, named("x", "fast"))
            await asyncio.sleep(1)
            assert probe.calls[Key("fast", "x")] == 1
            assert max(Counter(key.namespace for key in probe.calls).values()) <= Probe.workers

    run_virtual(main())


class SlowNamespace(FakeClient):
    """Creating anything in the namespace `slow` takes 30 s."""

    in_flight = 0

    async def create(self, resource: Resource, document: Mapping[str, Any], namespace: str = "", **more: Any) -> bytes:
        self.in_flight += 1
        await asyncio.sleep(30 if namespace == "slow" else 0)
        self.in_flight -= 1
        return await super().create(resource, document, namespace, **more)


def test_writes_in_flight_are_bounded_without_starving_a_namespace() -> None:
    async def main() -> None:
        fake = SlowNamespace()
        client = FencedClient(fake, "probe")

        async def flood() -> None:
            await asyncio.gather(
                *(client.create(resources.SECRETS, named(f"s{n}", "slow"), "slow") for n in range(999))
            )

        async with background(flood()), asyncio.timeout(5):
            await asyncio.sleep(1)
            assert fake.in_flight < 300
            await client.create(resources.SECRETS, named("s"), "a")

    run_virtual(main())


def test_events_of_a_slow_namespace_do_not_delay_others() -> None:
    async def main() -> None:
        client = SlowNamespace()
        recorder = EventRecorder(client, "probe", LoopClock())
        for number, namespace in enumerate(["slow"] * 10 + ["fast"]):
            recorder.record(Object(metadata=ObjectMeta(name="x", namespace=namespace)), "Seen", f"seen {number}")
        async with background(recorder.run()):
            await asyncio.sleep(5)
            assert [e["metadata"]["namespace"] for e in client.all(resources.EVENTS)] == ["fast"]
            await asyncio.sleep(300)
            assert len(client.all(resources.EVENTS)) == 11

    run_virtual(main())


def test_undecodable_object_stops_no_informer_and_is_not_taken_for_deleted() -> None:
    async def main() -> None:
        client = FakeClient()
        client.put(resources.PODS, named("listed", spec={"nodeName": 1}))
        client.put(resources.PODS, named("changed"))
        informer = Informer(client, kinds.PODS)
        async with background(informer.run()), asyncio.timeout(60):
            await informer.synced()
            client.put(resources.PODS, named("changed", spec={"containers": 1}))
            client.put(resources.PODS, named("good"))
            await informer.reached(client.revision)
            assert {p.name for p in informer.all()} == {"changed", "good"}
            assert {key.name for key in informer.undecodable} == {"listed", "changed"}
            client.put(resources.PODS, named("listed"))
            await client.delete(resources.PODS, "changed", "a", grace_seconds=0)
            await informer.reached(client.revision)
            assert ({p.name for p in informer.all()}, informer.undecodable) == ({"listed", "good"}, {})

    run_virtual(main())


def test_owner_of_an_undecodable_object_is_not_reconciled() -> None:
    async def reconcile(key: Key) -> None:
        return None

    async def main() -> None:
        client = FakeClient()
        owner = client.put(resources.CONFIG_MAPS, named("owner"))["metadata"]
        client.put(resources.CONFIG_MAPS, named("other"))
        pod = named("pod", spec={"containers": 1})
        pod["metadata"]["ownerReferences"] = [{"name": "owner", "uid": owner["uid"], "controller": True}]
        client.put(resources.PODS, pod)
        async with probing(client, reconcile) as probe:
            await asyncio.sleep(10)
            assert list(probe.calls) == [Key("a", "other")]
            assert [e["reason"] for e in client.all(resources.EVENTS)] == ["FailedDecode"]
            await client.delete(resources.PODS, "pod", "a", grace_seconds=0)
            await asyncio.sleep(60)
            assert probe.calls[Key("a", "owner")] == 1

    run_virtual(main())


def test_raising_handler_index_or_client_stops_no_informer() -> None:
    def index(pod: Pod) -> list[str]:
        return [str(int(pod.name))]

    async def main() -> None:
        client, seen = FakeClient(), list[str]()
        client.fail_next("list", KeyError("a bug"))
        informer = Informer(client, kinds.PODS)
        informer.index("number", index)
        informer.on_change(lambda old, new: seen.extend(index(new)) if new else None)
        informer.on_change(lambda old, new: seen.append(f"second {new.name}") if new else None)
        async with background(informer.run()), asyncio.timeout(60):
            await informer.synced()
            client.put(resources.PODS, named("bad"))
            client.put(resources.PODS, named("1"))
            await informer.reached(client.revision)
        assert seen == ["second bad", "1", "second 1"]
        assert [p.name for p in informer.indexed("number", "1")] == ["1"]

    run_virtual(main())


def test_watch_that_keeps_expiring_backs_off() -> None:
    async def main() -> None:
        client = FakeClient()
        client.fail_next("watch", errors.expired("too old"), times=100)
        informer = Informer(client, kinds.PODS)
        async with background(informer.run()):
            await asyncio.sleep(10)
            assert informer.error is not None

    run_virtual(main())


class Selecting(Controller):
    """One key, which selects so many pods that it changes all the time."""

    name = "selecting"

    def __init__(self, context, count):
        super().__init__(context)
        self.count, self.threads = count, []
        self.watch(kinds.CONFIG_MAPS, lambda _: [Key("a", "all")])

    async def reconcile(self, key):
        self.threads.append(await self.decide(key, self.count, threading.get_ident))


@pytest.mark.parametrize(("count", "reconciles"), [(100, range(95, 102)), (10_000, range(9, 13))])
def test_changes_of_a_key_with_many_objects_are_batched(count, reconciles):
    async def main():
        client = FakeClient(LoopClock())
        context = ControllerContext(client, Informers(client), clock=LoopClock())
        controller = Selecting(context, count)
        async with background(controller.run(), context.informers.run()):
            for number in range(100):
                await client.create(resources.CONFIG_MAPS, named(f"c{number}"), "a")
                await asyncio.sleep(0.1)
        return len(controller.threads)

    assert run_virtual(main()) in reconciles


@pytest.mark.parametrize(("count", "on_the_loop"), [(100, True), (10_000, False)])
def test_a_decision_about_many_objects_leaves_the_loop_free(count, on_the_loop):
    async def main():
        client = FakeClient(LoopClock())
        controller = Selecting(ControllerContext(client, Informers(client)), count)
        await controller.reconcile(Key("a", "all"))
        return controller.threads

    assert (asyncio.run(main()) == [threading.get_ident()]) is on_the_loop
