"""Which entry of the trash a claim's name means."""

from unittest.mock import AsyncMock, Mock

import pytest

from cli.data.volumes.volume_requests import Undelete
from cli.util.trash import choose, source_of
from kybern.api.records.routes.volume_trash import Item
from kybern.errors import UserError

PRIMARY = Item("a", "n1", "/a/pvc-1_replicated", claim="shop/db")
SECONDARY = Item("b", "n2", "/b/pvc-1_replicated", claim="shop/db", secondary=True)
NAMESAKE = Item("c", "n1", "/c/pvc-2_shop_db", claim="shop/db")


def test_a_secondary_copy_is_taken_only_by_its_own_name():
    assert choose([SECONDARY, PRIMARY], "shop/db") == PRIMARY
    assert choose([SECONDARY, PRIMARY], "b") == SECONDARY


@pytest.mark.parametrize(
    ("items", "problem"),
    [
        ([], "not in the trash"),
        ([SECONDARY], "may lack writes"),
        ([PRIMARY, NAMESAKE], "more than once"),
        ([SECONDARY, NAMESAKE], "more than once"),
    ],
)
def test_no_entry_is_guessed(items, problem):
    with pytest.raises(UserError, match=problem):
        choose(items, "shop/db")


@pytest.mark.parametrize(
    ("item", "claim", "node", "spare", "renames"),
    [
        (NAMESAKE, "shop/db", "", 9, True),
        (NAMESAKE, "shop/db", "n2", 9, False),
        (NAMESAKE, "shop/look", "", 9, False),
        (NAMESAKE, "shop/look", "", 1, True),
        (PRIMARY, "shop/db", "", 9, False),
    ],
)
async def test_an_entry_is_renamed_for_its_own_claim_or_for_lack_of_room(item, claim, node, spare, renames):
    api = Mock(get=AsyncMock(return_value={"used": 5, "spare": spare}), ask=AsyncMock(return_value=b'{"data": ""}'))
    assert isinstance((await source_of(api, item, claim, node, ""))[0], Undelete) == renames
