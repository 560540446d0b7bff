"""Makes msgspec safe for threads.

At a type's first use, msgspec caches a description of it, and only then fills that in. A thread that decodes with the
half-filled description ends the process with SIGSEGV. Types contain each other, so all first uses share one lock.
"""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable
from typing import Any

import msgspec

_Decoder = msgspec.msgpack.Decoder
_describing = threading.RLock()
# The types of custom resources come and go. A type that has dropped out only takes the lock once more.
_MAX_REMEMBERED = 256


@functools.lru_cache(_MAX_REMEMBERED)
def prepare(kind: Any) -> None:
    """Return once any thread may decode this type. Raises TypeError if msgspec does not support it."""
    with _describing:
        _Decoder(kind)


@functools.cache
def guard_msgspec() -> None:
    """Make msgspec's functions `prepare` their types. A program calls this before it starts threads.

    No import does, because the process of somebody who uses `kybern.client` is not ours to change.
    """
    vars(msgspec)["convert"] = _guarded_convert(msgspec.convert)
    for module in (msgspec.json, msgspec.msgpack, msgspec.toml, msgspec.yaml):
        vars(module)["decode"] = _guarded_decode(module.decode)
    for module in (msgspec.json, msgspec.msgpack):
        vars(module)["Decoder"] = _guarded_decoder(module.Decoder)


def _guarded_convert(original: Callable[..., Any]) -> Callable[..., Any]:
    def convert(obj: object, type: Any, **options: Any) -> Any:  # noqa: A002 - msgspec's name
        prepare(type)
        return original(obj, type, **options)

    return convert


def _guarded_decode(original: Callable[..., Any]) -> Callable[..., Any]:
    def decode(buf: object, **options: Any) -> Any:
        if "type" in options:
            prepare(options["type"])
        return original(buf, **options)

    return decode


def _guarded_decoder(original: Any) -> type:
    # msgspec allows no subclass, and with a function a scheduler plugin could not write `Decoder[T]`.
    class Decoder:
        def __new__(cls, *arguments: Any, **options: Any) -> Any:
            with _describing:
                return original(*arguments, **options)

        def __class_getitem__(cls, kind: Any) -> Any:
            return cls

    return Decoder
