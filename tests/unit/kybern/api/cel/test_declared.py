"""What a schema tells the compiler and the values."""

from datetime import timedelta

import pytest

from kybern.api import cel

SCHEMA = {
    "type": "object",
    "required": ["mode"],
    "properties": {
        "mode": {"type": "string", "enum": ["On", "Off"]},
        "every": {"type": "string", "format": "duration"},
        "since": {"type": "string", "format": "date-time"},
        "share": {"type": "number"},
        "port": {"x-kubernetes-int-or-string": True},
        "labels": {"type": "object", "additionalProperties": {"type": "string"}},
        "rules": {"type": "array", "items": {"type": "object", "properties": {"to-port": {"type": "integer"}}}},
        "any": {"x-kubernetes-preserve-unknown-fields": True},
    },
}


def compiled(text, **options):
    return cel.compile_expression(text, {"self": cel.Declared(SCHEMA, **options)}, "bool")


@pytest.mark.parametrize(
    "text",
    [
        "self.mode == 'On' && self.rules.all(r, r.to__dash__port > 0)",
        "self.every > duration('1m')",
        "self.since.getFullYear() == 2026",
        "self.share * 2.0 == 4.0",
        "self.labels['a'] == 'b' && self.labels.all(k, k != '')",
        "type(self.port) == int ? self.port > 0 : self.port == '25%'",
        "!has(self.labels.c)",
    ],
)
def test_fields_have_their_types(text):
    document = {
        "mode": "On", "every": "5m", "since": "2026-01-01T00:00:00Z", "share": 2, "port": 80,
        "labels": {"a": "b"}, "rules": [{"to-port": 1}],
    }  # fmt: skip
    declared = cel.Declared(SCHEMA)
    assert compiled(text).evaluate({"self": declared.value(document)}) is True


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("self.mod == 'On'", "undefined field 'mod'"),
        ("self.rules.all(r, r.port > 0)", "undefined field 'port'"),
        ("self.any == 1", "undefined field 'any'"),
        ("self.mode > 1", "found no matching overload for '_>_' applied to '(string, int)'"),
        ("self.mode", "must evaluate to bool, not string"),
        ("self.metadata.name == 'a'", "undefined field 'metadata'"),
    ],
)
def test_type_errors_are_found_at_compile_time(text, message):
    with pytest.raises(cel.CompileError) as raised:
        compiled(text)
    assert message in str(raised.value)


def test_whole_objects_have_names():
    assert compiled("self.metadata.name.startsWith('a') && self.kind != ''", root=True).cost < 1000


def test_values_of_the_wrong_form_stay_as_they_are():
    declared = cel.Declared(SCHEMA)
    assert declared.value({"every": "soon", "share": 1}) == {"every": "soon", "share": 1.0}
    assert declared.value({"every": "1m"}) == {"every": timedelta(minutes=1)}
