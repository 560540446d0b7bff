"""Rules in CEL: what they see, what they say, what they may cost."""

import pytest

from kybern.api import cel
from kybern.api.custom import cel_rules
from kybern.api.custom.structural import slim


def schema(*rule, **more):
    properties = {"min": {"type": "integer"}, "max": {"type": "integer"}, "size": {"type": "string"}}
    spec = {"type": "object", "properties": properties, "x-kubernetes-validations": list(rule), **more}
    return slim({"type": "object", "properties": {"spec": spec}})


def complaints(structural, new, old=None):
    ruled = cel_rules.compile_rules(structural)
    before = None if old is None else {"spec": old}
    return [str(c) for c in cel_rules.evaluate(ruled, {"spec": new}, before, cel.Budget())]


@pytest.mark.parametrize(
    ("rule", "message"),
    [
        ({"rule": "self.min <= self.max"}, 'spec: Invalid value: "object": failed rule: self.min <= self.max'),
        ({"rule": "self.min <= self.max", "message": "too small"}, 'spec: Invalid value: "object": too small'),
        ({"rule": "self.min <= self.max", "messageExpression": "'%d > %d'.format([self.min, self.max])"},
         'spec: Invalid value: "object": 5 > 3'),
        ({"rule": "self.min <= self.max", "message": "plain", "messageExpression": "self.size"},
         'spec: Invalid value: "object": plain'),
        ({"rule": "self.min <= self.max", "reason": "FieldValueForbidden", "fieldPath": ".max", "message": "no"},
         "spec.max: Forbidden: no"),
        ({"rule": "self.size == ''"}, 'spec: Invalid value: "object": no such key: size evaluating rule: self.size == \'\''),
    ],
)  # fmt: skip
def test_messages(rule, message):
    assert complaints(schema(rule), {"min": 5, "max": 3}) == [message]
    assert complaints(schema(rule), {"min": 1, "max": 3, "size": ""}) == []


def test_transition_rules():
    structural = schema({"rule": "self.min >= oldSelf.min", "message": "only up"})
    assert complaints(structural, {"min": 1}) == []
    assert complaints(structural, {"min": 2}, {"min": 1}) == []
    assert complaints(structural, {"min": 1}, {"min": 2}) == ['spec: Invalid value: "object": only up']


def test_a_whole_object_can_be_made_immutable():
    structural = schema({"rule": "self == oldSelf", "message": "fixed"})
    assert complaints(structural, {"min": 1}, {"min": 2}) == ['spec: Invalid value: "object": fixed']


def test_optional_old_self():
    structural = schema({"rule": "oldSelf.hasValue() || self.min == 0", "optionalOldSelf": True, "message": "from 0"})
    assert complaints(structural, {"min": 1}) == ['spec: Invalid value: "object": from 0']
    assert complaints(structural, {"min": 1}, {"min": 0}) == []


def test_ratcheting():
    structural = schema({"rule": "self.min <= self.max"})
    assert complaints(structural, {"min": 5, "max": 3}, {"min": 5, "max": 3}) == []
    assert len(complaints(structural, {"min": 6, "max": 3}, {"min": 5, "max": 3})) == 1


def test_map_list_items_have_old_self():
    item = {"type": "object", "properties": {"name": {"type": "string"}, "size": {"type": "integer"}},
            "x-kubernetes-validations": [{"rule": "self.size == oldSelf.size", "message": "fixed"}]}  # fmt: skip
    disks = {"type": "array", "items": item, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"]}
    ruled = cel_rules.compile_rules(slim({"type": "object", "properties": {"disks": disks}}))
    old = {"disks": [{"name": "a", "size": 1}, {"name": "b", "size": 2}]}
    new = {"disks": [{"name": "c", "size": 9}, {"name": "b", "size": 3}]}
    assert [str(c) for c in cel_rules.evaluate(ruled, new, old, cel.Budget())] == [
        'disks[1]: Invalid value: "object": fixed'
    ]


def test_estimated_cost_is_limited():
    items = {"type": "array", "items": {"type": "string"}}
    rule = {"rule": "self.all(x, self.exists_one(y, x == y))"}
    free = slim({"type": "object", "properties": {"a": {**items, "x-kubernetes-validations": [rule]}}})
    messages = [str(c) for c in cel_rules.check_cost(cel_rules.compile_rules(free), "schema")]
    assert (
        "schema.properties[a].x-kubernetes-validations[0].rule: Forbidden: estimated rule cost exceeds" in messages[0]
    )
    assert "for entire OpenAPIv3 schema" in messages[1]
    bounded = {
        **items,
        "maxItems": 10,
        "items": {"type": "string", "maxLength": 20},
        "x-kubernetes-validations": [rule],
    }
    assert (
        cel_rules.check_cost(cel_rules.compile_rules(slim({"type": "object", "properties": {"a": bounded}})), "") == []
    )


def test_compile_errors_name_their_rule():
    messages = [str(c) for c in cel_rules.check_cost(cel_rules.compile_rules(schema({"rule": "self.nope"})), "s")]
    assert len(messages) == 1
    assert messages[0].startswith("s.properties[spec].x-kubernetes-validations[0].rule: Invalid value")
    assert "undefined field 'nope'" in messages[0]
