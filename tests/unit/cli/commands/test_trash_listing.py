"""A list of the trash that lacks a node, or leaves entries out, is not taken for the whole trash."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import msgspec
import pytest

from cli.commands import volume
from cli.util import trash
from kybern.api.records.routes.volume_trash import Item, Listing
from kybern.errors import UserError

SILENT = ("the trash of node n2 is not listed: its agent does not answer",)


def serve(monkeypatch, listing):
    api = SimpleNamespace(get=AsyncMock(return_value=msgspec.to_builtins(listing)))
    monkeypatch.setattr(
        volume, "run_requests", lambda run, *_, **__: asyncio.run(run(SimpleNamespace(api=api, namespace="shop")))
    )
    monkeypatch.setattr(trash, "source_of", AsyncMock(side_effect=UserError("the entry was chosen")))


@pytest.mark.parametrize(("word", "outcome"), [("shop/db", "may have a newer entry"), ("a", "was chosen")])
def test_an_import_needs_the_name_of_the_entry_while_a_node_is_not_listed(monkeypatch, word, outcome):
    serve(monkeypatch, Listing((Item("a", "n1", "/a/pvc-1_shop_db", claim="shop/db"),), SILENT))
    with pytest.raises(UserError, match=outcome):
        volume.import_("db", from_trash=word)


def test_the_trash_is_not_called_empty_while_a_node_is_not_listed(monkeypatch, capsys):
    serve(monkeypatch, Listing((), SILENT))
    volume.list_trash()
    assert capsys.readouterr().out == "nothing was found, but the list is incomplete\n"


def test_the_list_of_a_namespace_mentions_the_entries_without_a_claim(monkeypatch, capsys):
    serve(monkeypatch, Listing((Item("a", "n1", "/a/pvc-1_shop_db", reason="Unverified"),)))
    volume.list_trash(namespace="shop")
    assert "without --namespace" in capsys.readouterr().err
