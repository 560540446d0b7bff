"""An apply of some services leaves the others alone, starts stopped ones, and recreates on request."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from cli.compose.verbs.up import ApplyOptions, Recreate
from kybern.api.resources import DEPLOYMENTS
from kybern.errors import UserError
from tests.integration.control.compose_shop import Shop, open_shop

WEB = "  web: {image: b, depends_on: [db], environment: {PASSWORD: %s}}"


@pytest.fixture
async def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Shop]:
    async with open_shop(tmp_path, monkeypatch) as opened:
        yield opened


async def test_an_apply_covers_the_named_services_and_their_dependencies(shop: Shop) -> None:
    await shop.apply("", WEB % "one", ApplyOptions(services=["db"]))
    assert not shop.has(DEPLOYMENTS, "web")
    await shop.apply("", WEB % "one", ApplyOptions(services=["web"], idle=["web"]))
    assert not shop.has(DEPLOYMENTS, "web")
    await shop.apply("command: new", WEB % "one", ApplyOptions(services=["web"], with_dependencies=False))
    assert "deployment/db" not in shop.said
    await shop.apply("command: new", WEB % "two", ApplyOptions(services=["db"]))
    assert [line for line in shop.said.splitlines() if not line.endswith("unchanged")] == ["deployment/db changed"]
    await shop.apply("", WEB % "two", ApplyOptions(recreate=Recreate.NEVER))
    assert " changed" not in shop.said
    await shop.apply("command: new", WEB % "one", ApplyOptions(services=["web"], recreate=Recreate.ALWAYS))
    assert "deployment/db unchanged\ndeployment/web recreated" in shop.said
    with pytest.raises(UserError, match="there is no service wb"):
        await shop.apply("", WEB % "one", ApplyOptions(services=["wb"]))


async def test_an_apply_starts_a_stopped_service_and_overwrites_no_other_scale(shop: Shop) -> None:
    await shop.apply("")
    await shop.client.api.patch(DEPLOYMENTS, "db", {"spec": {"replicas": 0}}, "shop")
    await shop.apply("")
    assert shop.read(DEPLOYMENTS, "db")["spec"]["replicas"] == 1
    await shop.client.api.patch(DEPLOYMENTS, "db", {"spec": {"replicas": 2}}, "shop")
    with pytest.raises(UserError, match="changed by others"):
        await shop.apply("")
