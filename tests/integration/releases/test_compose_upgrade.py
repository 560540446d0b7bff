"""A project that 0.6.0's own code has applied is closed by the migration, and stays so through `up` and a rollback."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from cli.compose.cluster.state import read_state
from cli.compose.convert.service.config_objects import content_of
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.load.project import LoadOptions, load
from cli.compose.verbs.up import Applier, ApplyOptions
from master.migrations import compose_isolation
from tests.integration.control.compose_shop import Shop, open_shop
from tests.integration.releases.clients import UP, client_of, type_as

pytestmark = pytest.mark.slow

FILE = """
name: shop
services:
  db:
    image: a
    env_file: db.env
    command: serve --password $PASSWORD
    ports: ["{port}"]
    stop_grace_period: 1s
  web:
    image: a:{tag}
    ports: ["8001:81"]
    stop_grace_period: 1s
    x-kybern: {{https: {{host: a.test, port: 80, password: users}}}}
secrets: {{users: {{file: users}}}}
"""


async def templates(shop: Shop) -> dict[str, object]:
    return {each["metadata"]["name"]: each["spec"]["template"] for each in await shop.client.labelled("Deployment")}


async def users(shop: Shop) -> str:
    """The site's user, with the kind of its hash."""
    text = content_of(await shop.client.find(("Secret", "https-users-users.shop")) or {}, "auth") or b""
    return "".join(re.findall(r"^\w+:(?:\{SHA\}|\$6\$)", text.decode()))


async def policies(shop: Shop) -> set[str]:
    return {each["metadata"]["name"] for each in await shop.client.all("NetworkPolicy")}


@pytest.mark.parametrize(("port", "own"), [("5432", "published-db"), ("127.0.0.1:5432:5432", "network-default")])
async def test_a_project_of_0_6_is_closed_and_keeps_its_pods(
    port: str, own: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def up(tag: int) -> None:
        file.write_text(FILE.format(port=port, tag=tag))
        await Applier(shop.client, ApplyOptions(), shop).apply(load(LoadOptions([file])), ConvertOptions())

    release, file = client_of("1821643e", tmp_path), tmp_path / "compose.yaml"
    (tmp_path / ".env").write_text("PASSWORD=hunter2\n")
    (tmp_path / "users").write_text("ada:hunter5\n")
    (tmp_path / "db.env").write_text("DB_PW=hunter3\nSECRET=hunter4\n")
    async with open_shop(tmp_path, monkeypatch) as shop:
        applied = []
        for tag in (1, 2):
            file.write_text(FILE.format(port=port, tag=tag))
            code, said = await type_as(release, shop, UP)
            assert code == 0, said
            applied.append(await templates(shop))
        closed = {"project-shop", "published-web", own}
        assert "project-shop" not in await policies(shop)
        await compose_isolation.migrate(shop.world.client)
        assert await policies(shop) == closed

        number = (await read_state(shop.client)).history.current.number
        assert await users(shop) == "ada:{SHA}"
        await up(2)
        assert (await users(shop), "is now open" in shop.said) == ("ada:$6$", False), shop.said
        assert await templates(shop) == applied[1], shop.said
        assert (await read_state(shop.client)).history.current.number == number, shop.said
        await shop.roll_back()
        assert (await templates(shop), await policies(shop)) == (applied[0], closed), shop.said
        assert await users(shop) == "ada:$6$"
        # Another service's update converts the project anew, and must not restart the database either.
        await up(3)
        assert ((await templates(shop))["db"], await policies(shop)) == (applied[0]["db"], closed), shop.said

        (tmp_path / "db.env").write_text("DB_PW=hunter6\nSECRET=hunter4\n")
        await up(3)
        assert "hunter" in str(applied[0]["db"])
        assert "hunter" not in str(await templates(shop))
        code, said = await type_as(release, shop, UP)
        assert (code, "a newer kybern has applied shop" in said) == (1, True), said
