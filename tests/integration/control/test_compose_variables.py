"""Each revision of a service keeps its own variables."""

from __future__ import annotations

import base64
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from cli.compose.cluster.rollout import pending
from cli.compose.verbs.up import ApplyOptions
from kybern.api.kinds.apps import DEPLOYMENTS
from kybern.api.resources import SECRETS
from kybern.document import Document
from kybern.errors import UserError
from tests.integration.control.compose_shop import Shop, open_shop
from tests.waiting import eventually_async


@pytest.fixture
async def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Shop]:
    async with open_shop(tmp_path, monkeypatch) as opened:
        yield opened


async def roll_out(shop: Shop, mode: str) -> None:
    await shop.apply(f"restart: always, environment: {{MODE: {mode}}}")
    await eventually_async(lambda: not pending(shop.read(DEPLOYMENTS, "db")))


def container(shop: Shop) -> Document:
    return dict(shop.read(DEPLOYMENTS, "db")["spec"]["template"]["spec"]["containers"][0])


def values(shop: Shop, of: Document) -> dict[str, str | None]:
    """What a container gets that starts now. None keeps it from starting."""
    sources = {each["name"]: each["valueFrom"]["secretKeyRef"] for each in of["env"]}
    stored = {name: shop.read(SECRETS, at["name"]).get("data", {}).get(at["key"]) for name, at in sources.items()}
    return {name: text and base64.b64decode(text).decode() for name, text in stored.items()}


async def test_an_old_pod_that_restarts_during_an_update_gets_its_own_variables(shop: Shop) -> None:
    await shop.apply("restart: always, environment: {MODE: good, GONE: here}")
    old = container(shop)
    await shop.apply("restart: always, environment: {MODE: broken}", options=ApplyOptions(prune=True))
    assert values(shop, old) == {"MODE": "good", "GONE": "here"}
    assert values(shop, container(shop)) == {"MODE": "broken"}
    assert "No longer in the file" not in shop.said


async def test_failed_updates_keep_the_variables_of_the_pods_that_run(shop: Shop) -> None:
    await roll_out(shop, "good")
    old = container(shop)
    nowhere = "restart: always, deploy: {placement: {constraints: [node.labels.a==b]}}"
    for mode in ("broken", "worse", "worst"):
        with pytest.raises(UserError, match="db has not started"):
            await shop.apply(f"{nowhere}, environment: {{MODE: {mode}}}", options=ApplyOptions(force=True, timeout=1))
    assert values(shop, old) == {"MODE": "good"}


async def test_earlier_values_do_not_pile_up_and_a_second_up_changes_nothing(shop: Shop) -> None:
    for mode in "abcd":
        await roll_out(shop, mode)
    secret = shop.read(SECRETS, "db-environment")
    assert sorted(map(base64.b64decode, secret["data"].values())) == [b"c", b"d"]
    await shop.apply("restart: always, environment: {MODE: d}")
    assert shop.read(SECRETS, "db-environment") == secret
    await shop.roll_back()
    assert values(shop, container(shop)) == {"MODE": "c"}


async def test_a_rollback_keeps_a_password_that_had_only_lacked_a_value(shop: Shop) -> None:
    for password in ("''", "made-up"):
        await shop.apply(f"restart: always, environment: {{MODE: a, PASSWORD: {password}}}")
    await shop.roll_back()
    assert values(shop, container(shop)) == {"MODE": "a", "PASSWORD": "made-up"}


async def test_up_names_each_variable_and_port_that_changes_and_no_value(shop: Shop) -> None:
    await shop.apply("ports: ['8001:80', '8002:80'], environment: {SMTP: mail.example, SAME: a, GONE: b}")
    await shop.apply("ports: ['8002:80'], environment: {SMTP: localhost, SAME: a, NEW: ''}")
    assert "db: variables: SMTP changes, NEW is added, GONE is removed" in shop.said
    assert "db: port 8001/tcp is no longer published" in shop.said
    assert "mail.example" not in shop.said
    await shop.apply("ports: ['8002:80'], environment: {SMTP: localhost, SAME: a, NEW: ''}, command: other")
    assert "db: " not in shop.said
