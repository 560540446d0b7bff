"""The lock and the history need space and permissions that a project of 0.4.0 did not need."""

import asyncio
from dataclasses import replace

import pytest

from cli.compose.cluster.lock import read_journal
from cli.compose.cluster.objects import RESOURCES
from cli.compose.verbs.lifecycle import Lifecycle, Scope
from cli.compose.verbs.up import Applier, ApplyOptions
from cli.shared import retrying
from kybern.api import errors
from kybern.api.records.compose import deploys
from kybern.api.resources import CONFIG_MAPS, DEPLOYMENTS, NAMESPACES
from kybern.client.memory_store import MemoryStore
from kybern.client.store import Put, StoreFullError
from tests.integration.control.compose_shop import open_shop


@pytest.fixture
async def shop(tmp_path, monkeypatch):
    monkeypatch.setattr(retrying, "API_TIMEOUT", 1)
    async with open_shop(tmp_path, monkeypatch) as opened:
        opened.world.agents.start = opened.world.agents.stop = 0
        yield opened


async def limit(shop, **hard):
    quota = {"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "q"}, "spec": {"hard": hard}}
    await shop.client.apply(quota, force=False)
    while not shop.read(RESOURCES["ResourceQuota"], "q").get("status", {}).get("used"):  # noqa: ASYNC110
        await asyncio.sleep(0.05)


@pytest.mark.parametrize("service", ["", "volumes: [/data]"])
async def test_a_project_can_be_deleted_to_make_room_in_a_full_store(shop, monkeypatch, service):
    await shop.apply(service)
    txn = MemoryStore.txn

    async def full(store, compares, operations, *more):
        if any(isinstance(one, Put) and not one.reserve for one in operations):
            raise StoreFullError("no room")
        return await txn(store, compares, operations, *more)

    monkeypatch.setattr(MemoryStore, "txn", full)
    await shop.apply(service)
    await shop.delete()
    assert not shop.has(NAMESPACES, "shop")


async def test_a_quota_without_room_for_the_history_stops_no_deploy(shop):
    await shop.apply("")
    await shop.client.delete(("ConfigMap", deploys.name_for("shop")))
    await limit(shop, secrets="2", configmaps=str(len(await shop.client.all("ConfigMap"))))
    for command in "abc":
        await shop.apply(f"command: {command}")
    await shop.roll_back()
    assert shop.read(DEPLOYMENTS, "db")["spec"]["template"]["spec"]["containers"][0]["args"] == ["b"]


async def test_a_role_that_may_only_change_pods_restarts_them(shop, monkeypatch):
    await shop.apply("")
    ask = shop.client.api.ask

    async def restricted(method, path, *more):
        if "/configmaps/" in path or (method != "GET" and "/pods/" not in path):
            raise errors.from_document({"reason": "Forbidden", "message": "not yours"}, 403)
        return await ask(method, path, *more)

    monkeypatch.setattr(shop.client.api, "ask", restricted)
    await Lifecycle(shop.client, shop).restart(Scope())
    assert "has no lock" in shop.said


async def test_the_copy_in_another_namespace_goes_back_alone(shop):
    for command in "abc":
        await shop.apply(f"command: {command}, x-kybern: {{schedule: {{dump: {{at: '0 3 * * *', command: d}}}}}}")
    copy = replace(shop.client, namespace="copy")
    await shop.world.client.create(NAMESPACES, {"metadata": {"name": "copy"}})
    for document in await shop.client.labelled("Deployment", "CronJob", "ConfigMap", "Secret"):
        metadata = {key: value for key, value in document["metadata"].items() if key in ("name", "labels")}
        await copy.apply({**document, "metadata": metadata}, force=False)
    original_journal = shop.read(CONFIG_MAPS, deploys.name_for("shop"))
    original_spec = shop.read(DEPLOYMENTS, "db")["spec"]
    await Applier(copy, ApplyOptions(to=1), shop).roll_back()
    assert (await copy.find(("Deployment", "db")))["spec"]["template"]["spec"]["containers"][0]["args"] == ["a"]
    assert len((await read_journal(copy))[0].deploys) == 4
    assert shop.read(CONFIG_MAPS, deploys.name_for("shop")) == original_journal
    assert shop.read(DEPLOYMENTS, "db")["spec"] == original_spec
