"""`scale` sets the number of containers, and nothing else."""

import pytest

from cli.compose.cluster.lock import read_journal
from cli.compose.verbs.containers import containers
from cli.compose.verbs.lifecycle import Lifecycle
from cli.compose.verbs.up import ApplyOptions
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.resources import DEPLOYMENTS
from kybern.errors import UserError
from tests.integration.control.compose_shop import open_shop


@pytest.fixture
async def shop(tmp_path, monkeypatch):
    async with open_shop(tmp_path, monkeypatch) as opened:
        yield opened


async def test_scale_replaces_no_container_is_no_deploy_and_lasts_until_the_next_up(shop):
    await shop.apply("restart: always")
    before, (journal, _) = shop.read(DEPLOYMENTS, "db"), await read_journal(shop.client)
    (first,) = await containers(shop.client)

    await Lifecycle(shop.client, shop).scale({"db": 3})
    assert shop.read(DEPLOYMENTS, "db")["spec"] == {**before["spec"], "replicas": 3}
    assert first.name in [each.name for each in await containers(shop.client)]
    assert (await read_journal(shop.client))[0].deploys == journal.deploys

    await shop.apply("restart: always")
    after = shop.read(DEPLOYMENTS, "db")
    assert (after["metadata"]["uid"], after["spec"]) == (before["metadata"]["uid"], before["spec"])


async def test_a_number_that_needs_the_file_changes_no_service(shop):
    cache = "  cache: {image: a, restart: always, volumes: [/data], scale: %d}"
    await shop.apply("restart: always", cache % 1, ApplyOptions(wait=True))
    for other in ("cache", "absent"):
        with pytest.raises(UserError, match=f"nothing was changed, because {other}") as refusal:
            await Lifecycle(shop.client, shop).scale({"db": 2, other: 2})
        assert f"up -d --scale {other}=2" in refusal.value.hint
    assert shop.read(DEPLOYMENTS, "db")["spec"]["replicas"] == 1
    await shop.apply("restart: always", cache % 2)
    assert shop.read(STATEFUL_SETS, "cache")["spec"]["replicas"] == 2
