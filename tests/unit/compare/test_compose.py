"""The parts of the comparison with Compose that need no engine."""

from __future__ import annotations

from pathlib import Path

import pytest

from cli.compose.convert.conversion import convert
from cli.compose.load.project import LoadOptions, load
from tests.compare.compose import known, releases, schema
from tests.compare.compose.generator import Generated, generate
from tests.compare.compose.verdict import Verdict


def test_the_manual_lists_the_known_differences() -> None:
    assert known.PAGE.read_text() == known.page(), "run python -m tests.compare.compose.known"


def test_generated_projects_convert_and_their_edit_changes_one_service(tmp_path: Path) -> None:
    for seed in range(5):
        before, after = generate(seed), generate(seed, edited=True)
        assert sum(service != after.services[name] for name, service in before.services.items()) == 1
        before.write(tmp_path)
        assert convert(load(LoadOptions([tmp_path], {"WORD": "word"}))).workloads


def test_a_rollback_is_compared_with_the_release_before_the_last_and_the_present_numbers(tmp_path: Path) -> None:
    first, scale, release, rollback, again, *_ = releases.steps(1)
    assert scale.lines == ("scale --no-deps worker=3",)
    assert release.file.release != first.file.release == rollback.file.release == again.file.release
    # The release has set the number back to the file's.
    assert rollback.for_compose == ("up -d --no-deps --scale web=1 --scale worker=2 web worker",)
    release.file.generated().write(tmp_path)
    assert len(convert(load(LoadOptions([tmp_path], {}))).workloads) == 4


def test_a_new_key_of_the_schema_is_reported() -> None:
    service = {"properties": {key: {"type": "string"} for key in ("image", "isolation", "novelty")}}
    specification = {"properties": {"services": {"patternProperties": {".+": service}}}}
    assert schema.uncovered(specification, [{"services": {"web": {"image": "a"}}}]) == [
        "services.*.image is never absent",
        "services.*.novelty is never present",
    ]


@pytest.mark.parametrize(
    ("line", "is_explained"),
    [
        ("edit.alpha.starts: 0 != 1", True),
        ('return.alpha.sees.data.runs: "1 1" != "1"', True),
        ("return.alpha.starts: 0 != 1", False),
        ('edit.alpha.sees.user: "0 0" != "7 7"', False),
        ('edit.alpha.reaches.beta: "" != "yes"', False),
        ("edit.beta.starts: 0 != 1", False),
    ],
)
def test_a_known_difference_explains_only_what_follows_from_it(line: str, is_explained: bool) -> None:
    services: dict[str, dict[str, str]] = {"alpha": {}, "beta": {}}
    project = Generated({"services": services}, {}, crashing="alpha", changing="beta")
    verdict = Verdict().after(["crash.alpha.starts: 1 != 0"], project).after([line], project)
    assert list(verdict.unexplained.values()) == ([] if is_explained else [line])
