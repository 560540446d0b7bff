"""Reading objects that are stored in another version than the one that is asked for."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from kybern.api.custom.resources import resources_of
from kybern.clock import run_virtual
from kybern.document import Document
from tests.unit.kybern.api.custom.crontabs import no_webhook


def version(name: str, *, storage: bool = False, **size: Any) -> Document:
    spec = {"type": "object", "properties": {"size": {"type": "integer", **size}}}
    schema = {"type": "object", "properties": {"spec": spec}}
    return {"name": name, "served": True, "storage": storage, "schema": {"openAPIV3Schema": schema}}


@pytest.mark.parametrize("asked", ["v1", "v2", "v3"])
def test_an_object_in_an_earlier_storage_version_gets_the_defaults_of_that_version(asked: str) -> None:
    versions = [version("v1", default=1), version("v2", storage=True), version("v3", default=3)]
    names = {"plural": "widgets", "kind": "Widget"}
    definition = {
        "metadata": {"uid": "u", "generation": 2},
        "spec": {"group": "example.com", "scope": "Namespaced", "names": names, "versions": versions},
        "status": {"storedVersions": ["v1", "v2"]},
    }
    served = resources_of(msgspec.json.encode(definition), no_webhook).served
    conversion = next(resource.conversion for resource in served if resource.version == asked)
    assert conversion is not None
    stored = {"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "a"}, "spec": {}}
    [read] = run_virtual(conversion.from_stored([stored]))
    assert (read["apiVersion"], read["spec"]) == (f"example.com/{asked}", {"size": 1})


def test_a_definition_without_rules_is_not_searched_for_them_at_each_write() -> None:
    searches: list[object] = []

    class Text(bytes):
        def __contains__(self, part: Any) -> bool:
            searches.append(part)
            return super().__contains__(part)

    spec = {"group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"}}
    definition = {"metadata": {"uid": "u", "generation": 1}, "spec": spec | {"versions": [version("v1", storage=True)]}}
    [resource] = resources_of(Text(msgspec.json.encode(definition)), no_webhook).served
    rules = resource.definition.costly_rules
    assert rules is not None
    assert [rules({}, None, 1) for _ in range(3)] == [[], [], []]
    assert searches.count(b"x-kubernetes-validations") == 1
