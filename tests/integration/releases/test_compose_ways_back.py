"""What the previous release's own code has recorded for a rollback is read by this one."""

from __future__ import annotations

from pathlib import Path

import pytest

from cli.compose.cluster.objects import images_of
from cli.compose.cluster.state import read_state
from kybern.api.resources import NAMESPACES
from kybern.version import PREVIOUS_COMMIT
from tests.integration.control.compose_shop import open_shop
from tests.integration.releases.clients import PRESENT, UP, client_of, type_as

pytestmark = pytest.mark.slow


async def test_two_clients_share_one_way_back(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    release = client_of(PREVIOUS_COMMIT, tmp_path)
    async with open_shop(tmp_path, monkeypatch) as shop:
        shop.world.agents.start = shop.world.agents.stop = 0

        async def image_after(client: Path, line: str, version: int = 0) -> str | None:
            if version:
                db = f"{{image: 'db:{version}', restart: always, volumes: ['d:/d']}}"
                (tmp_path / "compose.yaml").write_text(f"name: shop\nservices: {{db: {db}}}\nvolumes: {{d: }}")
            # Nothing in this cluster answers the request for a backup.
            if line.startswith(UP):
                line += " --no-backup"
            code, said = await type_as(client, shop, line)
            assert code == 0, said
            return images_of((await read_state(shop.client)).workloads).get("db")

        for client, version in ((release, 1), (release, 2), (PRESENT, 2)):
            assert await image_after(client, UP, version) == f"db:{version}"
        assert await image_after(PRESENT, f"{UP} --rollback") == "db:1"
        assert await image_after(PRESENT, f"{UP} --rollback --to 2") == "db:2"
        # The earlier client cannot read the list, so it begins a new one.
        assert await image_after(release, UP, 3) == "db:3"
        assert await image_after(release, f"{UP} --rollback") == "db:2"
        assert await image_after(PRESENT, f"{UP} --rollback") == "db:2"
        assert await image_after(release, "compose down --volumes") is None
        assert not shop.has(NAMESPACES, "shop")
