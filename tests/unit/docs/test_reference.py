"""docs/reference is what the code says."""

from __future__ import annotations

import inspect

import msgspec
import pytest

from docs import generate
from kybern.config import models


def test_generated_references_are_not_stale() -> None:
    stale = [path.name for path, text in generate.pages().items() if path.read_text(encoding="utf-8") != text]
    assert stale == [], "run `python -m docs.generate`"


def test_every_setting_is_in_the_configuration_reference_with_a_description() -> None:
    page = generate.configuration_page()
    for _, model in inspect.getmembers(models, inspect.isclass):
        if model.__module__ == models.__name__ and issubclass(model, msgspec.Struct):
            descriptions = generate.descriptions(model)
            for name in model.__struct_fields__:
                assert f"| `{name}` |" in page
                assert descriptions[name].replace("|", r"\|") in page


def test_the_configuration_reference_has_the_keys_that_users_type_as_headings() -> None:
    headings = [line for line in generate.configuration_page().splitlines() if line.startswith("### ")]
    assert {"### `cluster.acme.dns`", "### `cluster.registries.NAME`", "### `runtime` with `kind: cri`"} <= {*headings}
    assert len(set(headings)) == len(headings)


def test_a_setting_without_a_comment_is_an_error() -> None:
    class Settings(msgspec.Struct):
        # This comment belongs to the first field only.
        described: int = 1
        undescribed: int = 2

    with pytest.raises(generate.MissingDescriptionError, match=r"Settings\.undescribed"):
        generate.descriptions(Settings)
