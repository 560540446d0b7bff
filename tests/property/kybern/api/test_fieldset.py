"""Sets of fields against Python's sets."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from kybern.api.managed_fields import fieldset
from tests.seeds import examples

Path = tuple[str, ...]

paths = st.lists(st.sampled_from(["f:a", "f:b", 'k:{"name":"x"}', "v:1"]), min_size=1, max_size=4).map(tuple)
models = st.sets(paths, max_size=8)


def made(model: set[Path]) -> fieldset.Fields:
    return fieldset.from_paths(sorted(model))


def read(fields: fieldset.Fields) -> set[Path]:
    paths_read = list(fieldset.members(fields))
    assert len(paths_read) == len(set(paths_read))
    assert fieldset.valid(fields)
    return set(paths_read)


def below(path: Path, roots: set[Path]) -> bool:
    return any(path[: len(root)] == root for root in roots)


@given(models)
def test_a_set_holds_its_paths(model: set[Path]) -> None:
    assert read(made(model)) == model


@examples(100)
@given(models, models)
def test_union(left: set[Path], right: set[Path]) -> None:
    assert read(fieldset.union(made(left), made(right))) == left | right


@examples(100)
@given(models, models)
def test_difference(left: set[Path], right: set[Path]) -> None:
    assert read(fieldset.difference(made(left), made(right))) == left - right


@examples(100)
@given(models, models)
def test_intersection(left: set[Path], right: set[Path]) -> None:
    assert read(fieldset.intersection(made(left), made(right))) == left & right


@examples(100)
@given(models, models)
def test_without_subtrees(left: set[Path], right: set[Path]) -> None:
    expected = {p for p in left if not below(p, right)}
    assert read(fieldset.without_subtrees(made(left), made(right))) == expected


@examples(100)
@given(models, models)
def test_arguments_are_not_changed_and_equal_results_are_the_argument(left: set[Path], right: set[Path]) -> None:
    first, second = made(left), made(right)
    for operation in (fieldset.union, fieldset.difference, fieldset.without_subtrees):
        result = operation(first, second)
        assert (read(first), read(second)) == (left, right)
        if read(result) == left:
            assert result is first or result == first
