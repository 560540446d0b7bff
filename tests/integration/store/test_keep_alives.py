"""Keep-alives share the pipe's messages, and reach a member whose pipe does not know them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from kybern.client.etcd import EtcdClient
from kybern.client.leader import _keep_alive_with_revision
from store.mvcc.errors import EMPTY_KEY
from store.server.v3rpc import pipe
from tests.integration.store.serving import Certificates, our_store, store_config


@pytest.fixture
async def client(certificates: Certificates) -> AsyncIterator[EtcdClient]:
    config = store_config(certificates)
    async with our_store(config):
        client = EtcdClient([config.client_address], certificates.master())
        yield client
        await client.close()


async def test_all_that_an_idle_master_asks_at_a_tick_is_one_message_with_one_answer(
    client: EtcdClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    registration, election = await client.lease_grant(60), await client.lease_grant(60)
    revision = await client.revision()
    messages, work = [], pipe.PipeService.work

    def recorded(service, raw, request):
        jobs = work(service, raw, request)
        messages.append((sorted(call.WhichOneof("call") for call in request.calls), len(jobs)))
        return jobs

    monkeypatch.setattr(pipe.PipeService, "work", recorded)
    answers = await asyncio.gather(
        client.lease_keep_alive(registration), client.revision(), _keep_alive_with_revision(client, election)
    )
    assert list(answers) == [True, revision, (True, revision)]
    assert messages == [(["keep_alive", "keep_alive", "range"], 1)]


async def test_a_member_that_refuses_them_on_the_pipe_gets_etcds_call(
    client: EtcdClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    # What a member answers to a call that it does not know.
    monkeypatch.setattr(pipe, "_check", lambda *_: EMPTY_KEY)
    lease = await client.lease_grant(60)
    assert await client.lease_keep_alive(lease)
    await client.lease_revoke(lease)
    assert not await client.lease_keep_alive(lease)
