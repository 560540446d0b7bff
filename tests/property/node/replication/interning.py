"""Makes equal named tuples one object. The search then compares and hashes them by identity, several times as fast."""

from __future__ import annotations

import functools
from typing import Any, TypeVar, cast

T = TypeVar("T")


def interned(kind: type[T]) -> type[T]:
    plain: Any = kind
    instances: dict[tuple, Any] = {}

    def make(cls, values):
        values = tuple(values)
        return instances.get(values) or instances.setdefault(values, tuple.__new__(cls, values))

    members = {
        "__slots__": (),
        "__new__": lambda cls, *values, **named: make(cls, plain(*values, **named)),
        "_make": classmethod(make),
        "_replace": functools.cache(plain._replace),
        **{name: getattr(object, name) for name in ("__hash__", "__eq__", "__ne__")},
    }
    return cast("type[T]", type(kind.__name__, (kind,), members))
