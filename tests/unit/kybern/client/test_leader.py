"""Leader election on virtual time, against the API in memory."""

from __future__ import annotations

import asyncio

import pytest

from kybern.api import resources
from kybern.api.errors import unavailable
from kybern.client.fake import FakeClient
from kybern.client.fenced import LeadershipLostError
from kybern.client.leader import LeaderElector, Leadership
from kybern.clock import LoopClock, run_virtual
from kybern.key import Key

LEASE = Key("kube-system", "kybern-master")


class Candidate:
    """Takes part, and records its reigns."""

    def __init__(self, client: FakeClient, name: str) -> None:
        self.name = name
        self.reigns: list[Leadership] = []
        self.leading = False
        self.elector = LeaderElector(client, LEASE, name, LoopClock(), duration=5.0)

    async def lead(self, leadership: Leadership) -> None:
        self.reigns.append(leadership)
        self.leading = True
        try:
            await asyncio.Event().wait()
        finally:
            self.leading = False


def test_leader_releases_its_lease_on_exit() -> None:
    async def main() -> None:
        client = FakeClient()
        one, two = Candidate(client, "m1"), Candidate(client, "m2")
        first = asyncio.create_task(one.elector.run(one.lead))
        await asyncio.sleep(0.1)
        second = asyncio.create_task(two.elector.run(two.lead))
        await asyncio.sleep(60)
        assert (one.leading, two.leading) == (True, False)
        first.cancel()
        await asyncio.sleep(2)
        assert (one.leading, two.leading) == (False, True)
        assert two.reigns[0].fence().revision > one.reigns[0]._fence.revision
        second.cancel()

    run_virtual(main())


def test_a_leader_that_cannot_renew_stops_before_another_starts() -> None:
    async def main() -> None:
        client, broken = FakeClient(), FakeClient()
        one, two = Candidate(client, "m1"), Candidate(client, "m2")
        first = asyncio.create_task(one.elector.run(one.lead))
        await asyncio.sleep(1)
        one.elector._client = broken
        broken.fail_next("*", unavailable("cut off"), times=1000)
        second = asyncio.create_task(two.elector.run(two.lead))
        overlap = False
        for _ in range(1000):
            await asyncio.sleep(0.01)
            overlap = overlap or (one.leading and two.leading)
        assert not overlap
        assert (one.leading, two.leading) == (False, True)
        with pytest.raises(LeadershipLostError):
            one.reigns[0].fence()
        first.cancel()
        second.cancel()

    run_virtual(main())


def test_a_leader_obeys_a_shorter_lease_before_it_knows_that_it_is_stored(monkeypatch) -> None:
    async def main() -> None:
        client, extension = FakeClient(), 20.0
        one, two = Candidate(client, "m1"), Candidate(client, "m2")
        one.elector = LeaderElector(client, LEASE, "m1", LoopClock(), duration=5.0, extension=lambda: extension)
        tasks = [asyncio.create_task(c.elector.run(c.lead)) for c in (one, two)]
        await asyncio.sleep(1.5)
        assert one.reigns[0].remaining > 20
        write = one.elector._write

        async def unanswered(*arguments):
            await write(*arguments)
            await asyncio.Event().wait()

        monkeypatch.setattr(one.elector, "_write", unanswered)
        extension = 0.0
        while not two.leading:  # noqa: ASYNC110 - virtual time
            await asyncio.sleep(0.01)
        assert not one.leading
        for task in tasks:
            task.cancel()

    run_virtual(main())


def test_the_fence_is_the_revision_at_which_the_holder_changed() -> None:
    async def main() -> None:
        client = FakeClient()
        one = Candidate(client, "m1")
        task = asyncio.create_task(one.elector.run(one.lead))
        await asyncio.sleep(0.1)
        begun = int(client.all(resources.LEASES)[0]["metadata"]["resourceVersion"])
        await asyncio.sleep(30)
        assert one.reigns[0].fence().revision == begun
        assert int(client.all(resources.LEASES)[0]["metadata"]["resourceVersion"]) > begun
        task.cancel()

    run_virtual(main())


def test_a_slow_read_does_not_age_the_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        client = FakeClient()
        one, two = Candidate(client, "m1"), Candidate(client, "m2")
        first = asyncio.create_task(one.elector.run(one.lead))
        await asyncio.sleep(0.1)
        read = two.elector._read

        async def slow_read() -> object:
            await asyncio.sleep(6.1)
            monkeypatch.undo()
            return await read()

        monkeypatch.setattr(two.elector, "_read", slow_read)
        assert await two.elector._try_acquire() is None
        assert await two.elector._try_acquire() is None
        first.cancel()

    run_virtual(main())
