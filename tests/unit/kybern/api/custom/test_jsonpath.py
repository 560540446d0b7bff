"""The JSONPath of columns, scale and selectable fields."""

import pytest

from kybern.api.custom.jsonpath import Path, PathError

DOCUMENT = {
    "spec": {"hosts": ["a", "b", "c"], "dotted.name": 1, "labels": {"x/y": 2}},
    "status": {"conditions": [{"type": "Ready", "status": "True", "n": 1}, {"type": "Old", "status": "False", "n": 2}]},
}


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        (".spec.hosts", [["a", "b", "c"]]),
        (".spec.hosts[1]", ["b"]),
        (".spec.hosts[-1]", ["c"]),
        (".spec.hosts[0:2]", ["a", "b"]),
        (".spec.hosts[*]", ["a", "b", "c"]),
        (".spec.hosts[7]", []),
        (r".spec.dotted\.name", [1]),
        (".spec.labels['x/y']", [2]),
        ('.status.conditions[?(@.type=="Ready")].status', ["True"]),
        (".status.conditions[?(@.n > 1)].type", ["Old"]),
        (".status.conditions[?(@.nope)].type", []),
        ("..type", ["Ready", "Old"]),
        ("{.status.conditions[0].n}", [1]),
        (".nope.further", []),
    ],
)
def test_find(path, expected):
    assert Path(path).find(DOCUMENT) == expected


@pytest.mark.parametrize("path", ["", "spec[", ".spec[?(]", ".a[0", ".a[::0]", ".a[?(@.b==c)]"])
def test_invalid_jsonpath(path):
    with pytest.raises(PathError):
        Path(path)
