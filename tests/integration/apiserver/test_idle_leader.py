"""An election whose holder keeps a store lease alive, on virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, cast

import pytest

from kybern.api import resources, wellknown
from kybern.api.errors import StatusError
from kybern.api.resources import LEASES
from kybern.client.leader import LeaderElector, Leadership
from kybern.client.memory_store import MemoryStore
from kybern.client.store import StoreUnavailableError
from kybern.clock import LoopClock, run_virtual
from kybern.key import Key
from master.apiserver.local_client import LocalClient
from tests.integration.apiserver.api import ADMIN, Api, config_map, namespace
from tests.integration.apiserver.conftest import api_server

LEASE, DURATION = Key("kube-system", "lead"), 5.0


class Cuttable:
    """Passes calls on until it is cut."""

    def __init__(self, target: object) -> None:
        self._target, self.cut = target, False

    def __getattr__(self, name: str) -> Any:
        if self.cut:
            raise StoreUnavailableError("cut off")
        return getattr(self._target, name)


class Election:
    """Candidates, of which two never lead at once."""

    def __init__(self, api: Api, store: MemoryStore) -> None:
        self.api, self.store = api, store
        self.terms: list[tuple[str, Leadership]] = []
        self.leading: set[str] = set()
        self.tasks: list[asyncio.Task[None]] = []
        self.extension = 0.0

    async def join(self, name: str, *, store: bool = True) -> Cuttable:
        async def lead(leadership: Leadership) -> None:
            assert not self.leading
            self.terms.append((name, leadership))
            self.leading.add(name)
            try:
                await asyncio.Event().wait()
            finally:
                self.leading.remove(name)

        link = Cuttable(self.store)
        elector = LeaderElector(
            LocalClient(self.api.handlers, ADMIN), LEASE, name, LoopClock(), duration=DURATION,
            extension=lambda: self.extension, store=cast(Any, link) if store else None,
        )  # fmt: skip
        # As in a crash, the Lease is not released.
        elector._release = lambda: asyncio.sleep(0)  # type: ignore[method-assign]
        self.tasks.append(asyncio.create_task(elector.run(lead)))
        await asyncio.sleep(0.3)
        return link

    async def edit(self, patch: dict[str, Any]) -> None:
        await self.api.patch(LEASES, LEASE.name, patch, LEASE.namespace)


def run(scenario: Callable[[Election], Awaitable[None]]) -> None:
    async def main() -> None:
        store = MemoryStore()
        async with api_server(store) as api:
            await api.prepare()
            await api.create(resources.NAMESPACES, namespace(LEASE.namespace), "")
            election = Election(api, store)
            await scenario(election)
            for task in election.tasks:
                task.cancel()
            ends = await asyncio.gather(*election.tasks, return_exceptions=True)
            assert all(isinstance(end, asyncio.CancelledError) for end in ends)
        await store.close()

    run_virtual(main())


@pytest.mark.parametrize("successor_has_store", [True, False])
def test_idle_leader_hardly_writes_and_is_replaced_within_its_duration(successor_has_store: bool) -> None:
    async def scenario(election: Election) -> None:
        link = await election.join("m1")
        await election.join("m2", store=successor_has_store)
        before = await election.store.revision()
        for _ in range(300):
            await asyncio.sleep(1)
            assert election.terms[0][1].remaining >= 2.9
        assert await election.store.revision() - before == 2
        fence, link.cut = election.terms[0][1].fence(), True
        await asyncio.sleep(DURATION + 1)
        assert election.leading == {"m2"}
        assert (await election.api.get(LEASES, LEASE.name, LEASE.namespace))["spec"]["leaseTransitions"] == 1
        with pytest.raises(StatusError, match="no longer leads"):
            await election.api.create(resources.CONFIG_MAPS, config_map("late"), fence=fence)

    run(scenario)


def test_store_lease_follows_the_extension() -> None:
    async def scenario(election: Election) -> None:
        link = await election.join("m1")
        await election.join("m2")
        election.extension = 20.0
        await asyncio.sleep(2)
        link.cut = True
        await asyncio.sleep(15)
        assert election.leading == {"m1"}
        link.cut, election.extension = False, 0.0
        await asyncio.sleep(2)
        link.cut = True
        await asyncio.sleep(DURATION + 1)
        assert election.leading == {"m2"}

    run(scenario)


def test_a_label_keeps_the_leader_and_a_foreign_holder_lasts_one_duration() -> None:
    async def scenario(election: Election) -> None:
        await election.join("m1")
        await election.edit({"metadata": {"labels": {"a": "b"}}})
        await asyncio.sleep(20)
        assert (election.leading, len(election.terms)) == ({"m1"}, 1)
        await election.edit({"spec": {"holderIdentity": "nobody"}})
        await asyncio.sleep(1.1)
        assert not election.leading
        await asyncio.sleep(DURATION + 1)
        assert (election.leading, len(election.terms)) == ({"m1"}, 2)

    run(scenario)


@pytest.mark.parametrize("what", ["the Lease", "its store lease"])
def test_leader_starts_a_new_term_with_a_valid_fence_after_losing(what: str) -> None:
    async def scenario(election: Election) -> None:
        await election.join("m1")
        lease = await election.api.get(LEASES, LEASE.name, LEASE.namespace)
        if what == "the Lease":
            await election.api.delete(LEASES, LEASE.name, LEASE.namespace)
        else:
            await election.store.lease_revoke(int(lease["metadata"]["annotations"][wellknown.STORE_LEASE]))
            del lease["metadata"]["resourceVersion"]
            with pytest.raises(StatusError, match="store-lease has ended"):
                await election.api.create(LEASES, lease, LEASE.namespace)
        await asyncio.sleep(1.1)
        assert len(election.terms) == 2
        await election.api.create(resources.CONFIG_MAPS, config_map("one"), fence=election.terms[1][1].fence())

    run(scenario)


def test_neither_leader_nor_candidate_reads_the_lease_while_the_store_is_unchanged(monkeypatch) -> None:
    async def scenario(election: Election) -> None:
        await election.join("m1")
        await election.join("m2")
        await asyncio.sleep(2)
        with monkeypatch.context() as patched:
            patched.setattr(LocalClient, "get", None)
            await asyncio.sleep(60)
        assert (election.leading, len(election.terms)) == ({"m1"}, 1)

    run(scenario)
