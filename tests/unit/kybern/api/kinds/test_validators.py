"""Which processes load the validation rules and CEL."""

from __future__ import annotations

from kybern.api.kinds import validators
from tests.unit.kybern.imports import modules_after

SERVER_ONLY = ("kybern.api.validation", "kybern.api.cel", "kybern.api.custom")


def test_the_node_loads_neither_validation_nor_cel() -> None:
    modules = modules_after("import node.main")
    assert "kybern.api.kinds.core.objects" in modules
    assert sorted(name for name in modules if name.startswith(SERVER_ONLY)) == []


def test_the_master_loads_every_validator_before_its_first_request() -> None:
    lazy_modules = {vars(getattr(validators, name))["_module"] for name in validators.__all__}
    assert lazy_modules - modules_after("import master.main") == set()


def test_a_validator_is_loaded_by_its_first_call() -> None:
    code = (
        "from kybern.api.resources import CONFIG_MAPS\n"
        "causes = []\n"
        "CONFIG_MAPS.definition.validate({'data': {'not a key': ''}}, causes)\n"
        "assert causes"
    )
    assert "kybern.api.validation.config" in modules_after(code)
