"""Renames and fresh starts of a Compose project, on a real API server."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from cli.compose.cluster.objects import ProjectClient
from cli.compose.convert.https_choices import HttpsChoices, Site
from cli.compose.convert.storage import local_docker
from cli.compose.execute import claim_import
from cli.compose.observe import claim_sources
from cli.compose.verbs.up import ApplyOptions
from kybern.api import resources
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.document import Document
from kybern.errors import UserError
from tests.integration.control.compose_shop import Shop, fill_with_nothing, open_shop
from tests.waiting import eventually_async

PROJECT = ("volumes: ['data:/data'], expose: [80]", "volumes: {data: }")


@pytest.fixture
async def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Shop]:
    async with open_shop(tmp_path, monkeypatch) as opened:
        yield opened


async def test_a_renamed_service_starts_when_the_old_one_is_gone(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    apply, beside = ProjectClient.apply, []

    async def watched(client: ProjectClient, document: Document, **options: Any) -> Any:
        if document["kind"] == "StatefulSet" and not options.get("dry_run"):
            beside.extend([*shop.world.client.all(STATEFUL_SETS), *shop.world.client.all(resources.PODS)])
        return await apply(client, document, **options)

    await shop.apply(*PROJECT, https=HttpsChoices((Site("db", "a.example.org"),)))
    monkeypatch.setattr(ProjectClient, "apply", watched)
    with pytest.raises(UserError, match=r"(?s)nothing was changed.*--rename db=database"):
        await shop.apply(*PROJECT, name="database")
    await shop.apply(*PROJECT, ApplyOptions(renames={"db": "database"}), name="database")
    assert "No longer in the file" not in shop.said
    (ingress,) = shop.world.client.all(resources.INGRESSES)
    assert ingress["spec"]["rules"][0]["http"]["paths"][0]["backend"]["service"]["name"].startswith("database")
    await shop.apply(*PROJECT, ApplyOptions(renames={"database": "db"}))
    assert shop.claims() == {"/data": "data"}
    assert beside == []


async def test_what_was_copied_is_remembered_without_the_namespace(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(claim_import, "fill", fill_with_nothing)
    monkeypatch.setattr(claim_sources, "has_docker", lambda: True)
    for name, answer in {"volume_names": {"shop_data"}, "volume_sizes": {}, "containers": []}.items():
        monkeypatch.setattr(local_docker, name, lambda answer=answer: answer)
    service = (f"{PROJECT[0]}, scale: 0", PROJECT[1])
    await shop.apply(*service)
    await shop.delete()
    await eventually_async(lambda: not shop.read(resources.NAMESPACES, "shop"), "the namespace is gone")
    with pytest.raises(UserError, match="shop_data still has older files"):
        await shop.apply(*service)
    await shop.apply(*service, ApplyOptions(with_data=False))
    records = [each for each in shop.world.client.all(resources.CONFIG_MAPS) if "mounts.json" in each.get("data", ())]
    assert [each["metadata"]["namespace"] for each in records] == ["shop"]


async def test_a_volume_that_gets_a_name_can_keep_its_claim(shop: Shop) -> None:
    service, named = "volumes: ['rows:/rows']", "volumes: {rows: {name: older}}"
    await shop.apply(service, "volumes: {rows: }", ApplyOptions(wait=True))
    with pytest.raises(UserError, match="--rename rows=rows keeps the data"):
        await shop.apply(service, named)
    await shop.apply(service, named, ApplyOptions(renames={"rows": "rows"}))
    await shop.apply(service, named)
    assert shop.claims() == {"/rows": "rows"}
