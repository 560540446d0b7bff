"""What a project keeps through `down`, a rename and a move out."""

import pytest

from cli.compose.cluster.state import read_state
from cli.compose.draft.support import extras_of
from cli.compose.execute.session import Session
from cli.compose.plan.guards import moved_out
from cli.compose.verbs import move_out_command
from cli.compose.verbs.lifecycle import Lifecycle, Scope
from cli.compose.verbs.up import ApplyOptions
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.errors import UserError
from tests.integration.control.compose_shop import open_shop
from tests.waiting import eventually_async

WITH_KEY = "user: '1000', volumes: [/data, './key:/key:ro']"


@pytest.fixture
async def shop(tmp_path, monkeypatch):
    (tmp_path / "key").write_text("key")
    (tmp_path / "key").chmod(0o644)
    async with open_shop(tmp_path, monkeypatch) as opened:
        yield opened


def owner(shop, name="db"):
    return extras_of(shop.read(STATEFUL_SETS, name)).checkout_owners[name]


async def test_a_file_that_the_services_user_could_read_is_readable_after_down(shop):
    await shop.apply(WITH_KEY)
    (shop.folder / "key").chmod(0o600)
    for _ in range(2):
        await shop.delete(volumes=False)
        await shop.apply(WITH_KEY)
        assert owner(shop).yields


async def test_a_rename_keeps_the_owner_of_private_files(shop):
    (shop.folder / "key").chmod(0o600)
    await shop.apply(WITH_KEY)
    before = owner(shop)
    await shop.apply(WITH_KEY, "", ApplyOptions(renames={"db": "store"}), name="store")
    assert owner(shop, "store") == before
    assert "add `hostname: db-0`" in shop.said


async def test_a_claim_is_not_stale_once_its_service_runs_again(shop):
    """These agents ignore the mark."""

    async def is_ready():
        return (await shop.client.find(("StatefulSet", "db")))["status"].get("readyReplicas")

    await shop.apply("volumes: [/data]")
    await Lifecycle(shop.client, shop).stop(Scope())
    async with Session(shop.client, shop, Scope().command("move-out")) as session:
        await move_out_command.mark_moved_out(session, shop.claims().values())
    with pytest.raises(UserError, match="move-out"):
        await shop.apply("volumes: [/data]")
    await shop.client.api.patch(STATEFUL_SETS, "db", {"spec": {"replicas": 1}}, "shop")
    await eventually_async(is_ready)
    await shop.apply("volumes: [/data]")
    state = await read_state(shop.client)
    assert moved_out.stale_claims(state, state.workloads) == []
