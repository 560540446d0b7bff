"""A claim's name may come with its namespace."""

import pytest

from cli.util.claims import claim_name
from kybern.errors import UserError


def test_a_claim_of_the_commands_namespace_may_name_it():
    assert claim_name("shop/rows", "shop") == "rows"


def test_a_claim_of_another_namespace_is_not_taken_for_its_namesake():
    with pytest.raises(UserError, match="not in the namespace shop"):
        claim_name("staging/rows", "shop")
