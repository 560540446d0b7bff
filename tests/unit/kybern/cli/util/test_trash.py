"""Which entry of the trash a claim's name means."""

import pytest

from kybern.api.helpers.backups.volume_trash import Item
from kybern.cli.util.trash import choose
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
