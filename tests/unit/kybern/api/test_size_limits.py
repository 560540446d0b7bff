"""Limits on what a user can size. The inputs of the `linear` tests would take hours at quadratic cost."""

from __future__ import annotations

import itertools
import json
from typing import Any

import pytest

from kybern.api import cel, decoding, quantity, selectors
from kybern.api.codec import pruning
from kybern.api.errors import StatusError
from kybern.api.managed_fields import fieldset
from kybern.api.patch import apply_patch
from kybern.api.protobuf import decode_protobuf
from kybern.api.resources import CONFIG_MAPS, PODS
from kybern.api.schema import load
from kybern.api.selectors import Operator, Requirement, Selector
from kybern.api.syntax import formats
from kybern.api.validation import validate
from kybern.client.interface import PatchType


@pytest.mark.parametrize(
    ("value", "count"),
    [({}, 1), ([[], {}, 1], 4), ({"a,": 'x\\",{[', "b": ["\\", ""]}, 5), ({"": {"": ""}}, 3)],
)
def test_values_are_counted_outside_strings(value: Any, count: int) -> None:
    assert decoding.count_values(json.dumps(value).encode()) == count


def test_json_body_is_limited_in_values_not_in_commas() -> None:
    assert decoding.decode_json(json.dumps({"a": "," * 1_000_000}).encode())
    assert decoding.decode_json_value(json.dumps([0] * (decoding.MAX_VALUES - 1)).encode())
    with pytest.raises(StatusError, match="more than 250,000 values") as refused:
        decoding.decode_json_value(json.dumps([0] * decoding.MAX_VALUES).encode())
    assert refused.value.code == 413


def test_yaml_body_is_limited_in_values() -> None:
    with pytest.raises(StatusError, match="more than 250,000 values"):
        decoding.decode_yaml(b"a: [" + b"0," * 700_000 + b"]")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_yaml_directives_are_limited(encoding: str) -> None:
    text = "".join(f"%TAG !t{n}! x\n" for n in range(1001)) + "---\na: b\n"
    with pytest.raises(StatusError, match="directives"):
        decoding.decode_yaml(text.encode(encoding))


def test_yaml_sexagesimal_number_is_limited() -> None:
    with pytest.raises(StatusError, match="a number has more than"):
        decoding.decode_yaml(b"a: !!int " + b"1:" * 1000 + b"1")


def test_protobuf_body_is_limited_in_values() -> None:
    def field(number: int, data: bytes) -> bytes:
        size = len(data)
        return bytes([number << 3 | 2, size & 127 | 128, size >> 7 & 127 | 128, size >> 14]) + data

    pod = field(2, b"\x12\x00" * 600_000)
    with pytest.raises(StatusError, match="more than 250,000 values"):
        decode_protobuf(b"k8s\0" + field(1, field(1, b"v1") + field(2, b"Pod")) + field(2, pod))


def test_duplicate_fields_below_a_long_key_are_reported_briefly() -> None:
    _, duplicates = decoding.decode_json(b'{"%b":[%b]}' % (b"k" * 10_000, b",".join([b'{"a":1,"a":1}'] * 1000)))
    assert 0 < sum(map(len, duplicates)) < 50_000


def test_schema_walk_stops_after_many_faults() -> None:
    assert len(pruning.conform(load(PODS), {"spec": {"containers": [{} for _ in range(50_000)]}}).causes) <= 1000


def test_quantity_and_duration_parse_in_linear_time() -> None:
    with pytest.raises(ValueError, match="quantities must match"):
        quantity.parse("1" * 1_000_000 + "x")
    with pytest.raises(ValueError, match="invalid duration"):
        formats.duration("1" * 1_000_000 + "x")


def test_field_selector_parses_in_linear_time_and_is_limited() -> None:
    with pytest.raises(ValueError, match="can't understand"):
        selectors.parse_fields(" " * 30_000 + "a")
    with pytest.raises(ValueError, match="more than 32,768 characters"):
        selectors.parse_labels("a," * 20_000 + "a")


def test_long_selector_matches_like_its_requirements() -> None:
    padding = tuple(Requirement(f"p{n}", Operator.DOES_NOT_EXIST) for n in range(10))
    choices = [Requirement("a", operator, frozenset({value})) for operator in Operator for value in "12"]
    for pair in itertools.product(choices, repeat=2):
        selector = Selector((*padding, *pair))
        for labels in ({}, {"a": "1"}, {"a": "2"}, {"a": "3", "b": "1"}, {"a": "1", "p3": ""}):
            assert selector.matches(labels) == all(r.matches(labels) for r in selector.requirements)


def test_cel_with_exponential_types_compiles_in_linear_time() -> None:
    cel.compile_expression("[1]" + ".map(x, {x: x})" * 22 + ".size() > 0", {}, "bool")
    with pytest.raises(cel.CompileError):
        cel.compile_expression("[1].map(x, {x: x}).size() > 'a'", {}, "bool")


def test_many_controller_references_give_one_short_error() -> None:
    owners = [{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u", "controller": True}] * 1000
    (cause,) = validate(CONFIG_MAPS, {"metadata": {"name": "c", "namespace": "n", "ownerReferences": owners}}, None)
    assert len(cause.message) < 5000


def test_strategic_patch_may_not_merge_into_one_item_without_end() -> None:
    patch = {"spec": {"containers": [{"name": "a", "env": [{"name": f"E{n}"}]} for n in range(200)]}}
    with pytest.raises(StatusError, match="the same name more than 100 times"):
        apply_patch(load(PODS), {}, patch, PatchType.STRATEGIC)


def test_union_of_many_sets_equals_pairwise_union() -> None:
    operands: list[fieldset.Fields] = [
        {"f:a": {}},
        {"f:a": {"f:b": {}}},
        {"f:a": {".": {}, "f:b": {"f:c": {}}}},
        {"f:d": {}},
    ]
    for first, second, third in itertools.product(operands, repeat=3):
        assert fieldset.union_all([first, second, third]) == fieldset.union(fieldset.union(first, second), third)
