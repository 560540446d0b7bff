"""Makes extreme objects from ordinary ones. Pure: a seed and a number always give the same case."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from kybern.api.schema import Schema, SchemaType, load_kind
from kybern.document import Document
from tests.fault.isolation.objects import KINDS, METADATA_GROWTH, UNSCHEDULED, Item, Kind

# Just below what the store takes. A refused case is tried again with fewer items, which finds each field's own limit.
MAX_BYTES = 1_350_000

_TEXTS = (
    "\"; } # {{ $(A) ${A} %[src] \\ '", "a\nb\r\n\tc", "\u202e\u0000\u2028\ufeff", "\U0001f600" * 63, "/ a#b",
    "/%zz/../*", "a" * 63, "a." * 126 + "a", "/" + "a" * 70_000, "-", "0", "*", " ",
)  # fmt: skip
_QUANTITIES = ("0", "1n", "8Ei", "9223372036854775807", "1e308", "1e999999999", "1e-999999999", "0." + "0" * 5000 + "1")
_TIMES = ("0001-01-01T00:00:01", "1969-12-31T23:59:59", "2038-01-19T03:14:08", "9999-12-31T23:59:59")
_BY_FIELD: dict[str, tuple[Any, ...]] = {
    "schedule": ("0 0 29 2 *", "0 0 31 2 *", "30 2 * * *", "*/59 0-23/23 31 * 7", "@every 1s", "@every 2562047h"),
    "timeZone": ("Australia/Lord_Howe", "Pacific/Kiritimati", "Europe/Berlin", "Pacific/Apia"),
    "cidr": ("0.0.0.0/0", "::/0", "::ffff:10.128.0.0/105"),
}
# Left as they are: a node would contact what they name, the test finds objects by them, or they keep pods small.
_FIXED = frozenset({"image", "imagePullPolicy", "ip", "app", "namespace", "command"})


@dataclass(frozen=True)
class Case:
    """One object of the noisy tenant. `grown` is the path that gets `count` more items."""

    kind: Kind
    name: str
    grown: str
    count: int
    values: tuple[tuple[str, Any], ...]
    # `json`, `yaml` or `apply`.
    encoding: str

    def __str__(self) -> str:
        changes = [f"{self.grown} x {self.count}"] if self.grown else []
        changes += [f"{path}={value!r:.40}" for path, value in self.values]
        return f"{self.kind.kind} {self.name} ({self.encoding}): {', '.join(changes)}"

    @property
    def item(self) -> Item:
        """What `grown` is filled with."""
        return _growth(self.kind)[self.grown]

    def document(self, namespace: str) -> Document:
        """The object."""
        body = json.dumps(self.kind.body).replace("NAMESPACE", namespace).replace("NAME", self.name)
        metadata = {"name": self.name, "labels": {"app": self.name}}
        document = {
            "apiVersion": self.kind.api_version,
            "kind": self.kind.kind,
            "metadata": metadata,
            **json.loads(body),
        }
        for path, value in self.values:
            parent, key = _parent(document, path)
            parent[key] = value
        if self.grown:
            _grow(document, self.grown, self.item, self.count)
        if self.kind.pod and self.grown.endswith(UNSCHEDULED):
            limits, key = _parent(document, f"{self.kind.pod}/containers/0/resources/limits/none")
            limits[f"example.com/{key}"] = "1"
        return document


def case(seed: int, number: int, max_bytes: int = MAX_BYTES) -> Case:
    """The case with this number. Kinds take turns, so that a short run has all of them."""
    rng = random.Random(f"{seed}/{number}")
    kind = KINDS[number % len(KINDS)]
    grown, count = "", 0
    if rng.random() < 0.75:
        grown = rng.choice(sorted(kind.growth if kind.growth and rng.random() < 0.8 else METADATA_GROWTH))
        count = max_bytes // len(json.dumps(_growth(kind)[grown](9999), separators=(",", ":")))
    schema = load_kind(kind.group, kind.api_version.rpartition("/")[2], kind.kind)
    leaves = list(_leaves(schema, kind.body, ""))
    chosen = rng.sample(leaves, min(len(leaves), rng.randint(0, 1) if grown else rng.randint(2, 6)))
    values = tuple((path, rng.choice(choices)) for path, choices in chosen)
    return Case(kind, f"x{number}", grown, count, values, rng.choice(("json", "json", "yaml", "apply")))


def _growth(kind: Kind) -> dict[str, Item]:
    return {**METADATA_GROWTH, **kind.growth}


def _leaves(schema: Schema | None, value: Any, path: str) -> Iterator[tuple[str, tuple[Any, ...]]]:
    """The paths of a document's scalars, each with the extreme values of its type."""
    name = path.rpartition("/")[2]
    if schema is None or name in _FIXED or schema.enum:
        return
    if isinstance(value, dict):
        for key, child in value.items():
            yield from _leaves(schema.child(key), child, f"{path}/{key}".lstrip("/"))
    elif isinstance(value, list):
        for index, child in enumerate(value):
            yield from _leaves(schema.items, child, f"{path}/{index}")
    elif name in _BY_FIELD:
        yield path, _BY_FIELD[name]
    elif schema.quantity:
        yield path, _QUANTITIES
    elif schema.int_or_string:
        yield path, (0, 65535, 2**31 - 1, "100%", "2147483647%")
    elif schema.type is SchemaType.INTEGER:
        yield path, (0, 65535, 2**31 - 1, 2**63 - 1 if schema.format == "int64" else 100_000)
    elif schema.format == "date-time":
        yield path, tuple(time + (".999999Z" if schema.micro else "Z") for time in _TIMES)
    elif schema.type is SchemaType.STRING:
        yield path, _TEXTS


def _parent(document: Document, path: str) -> tuple[Any, Any]:
    """The container of the value at a path, created if necessary, and the value's key in it."""
    *steps, last = (int(step) if step.isdigit() else step for step in path.split("/"))
    parent: Any = document
    for step in steps:
        parent = parent[step] if isinstance(step, int) else parent.setdefault(step, {})
    return parent, last


def _grow(document: Document, path: str, item: Item, count: int) -> None:
    parent, key = _parent(document, path)
    items = [item(n) for n in range(count)]
    if isinstance(item(0), tuple):
        parent.setdefault(key, {}).update(items)
    elif isinstance(parent.get(key), str):
        parent[key] += "".join(items)
    else:
        parent.setdefault(key, []).extend(items)
