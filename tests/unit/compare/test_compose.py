"""The parts of the comparison with Compose that need no engine."""

from __future__ import annotations

from pathlib import Path

from kybern.admin.compose.converting import convert
from kybern.admin.compose.project import LoadOptions, load
from tests.compare.compose import known, schema
from tests.compare.compose.generator import generate


def test_the_manual_lists_the_known_differences() -> None:
    assert known.PAGE.read_text() == known.page(), "run python -m tests.compare.compose.known"


def test_generated_projects_convert_and_their_edit_changes_one_service(tmp_path: Path) -> None:
    for seed in range(5):
        before, after = generate(seed), generate(seed, edited=True)
        assert sum(service != after.services[name] for name, service in before.services.items()) == 1
        before.write(tmp_path)
        assert convert(load(LoadOptions([tmp_path], {"WORD": "word"}))).workloads


def test_a_new_key_of_the_schema_is_reported() -> None:
    service = {"properties": {key: {"type": "string"} for key in ("image", "isolation", "novelty")}}
    specification = {"properties": {"services": {"patternProperties": {".+": service}}}}
    assert schema.uncovered(specification, [generate(0).document]) == ["services.*.novelty"]
