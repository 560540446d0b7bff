"""docs/reference is what the code says."""

from __future__ import annotations

import inspect
import re

import msgspec
import pytest
import typer

from cli.help import rendering
from cli.main import application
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


def test_an_option_that_many_commands_share_is_described_once() -> None:
    assert generate.commands_page().count("- `--context CONTEXT`: Context of the kubeconfig.") == 1


def test_each_command_names_all_of_its_options() -> None:
    sections = dict(section.split("\n", 1) for section in re.split(r"\n##+ ", generate.commands_page())[1:])
    missing = [
        f"{name} {parameter.opts[0]}"
        for name, command in rendering.walk(typer.main.get_command(application()))
        for parameter in command.params
        if name in sections and parameter.opts[0].startswith("--") and not parameter.hidden
        if not re.search(rf"[` ]{parameter.opts[0]}[`, ]", sections[name])
    ]
    assert "kybern cluster up" in sections
    assert missing == []


def test_a_setting_without_a_comment_is_an_error() -> None:
    class Settings(msgspec.Struct):
        # This comment belongs to the first field only.
        described: int = 1
        undescribed: int = 2

    with pytest.raises(generate.MissingDescriptionError, match=r"Settings\.undescribed"):
        generate.descriptions(Settings)
