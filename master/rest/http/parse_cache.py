"""Caches the parsers of paths and headers, whose text anybody can choose."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache, wraps
from typing import TypeVar

T = TypeVar("T")

_MAX_CACHED_LENGTH = 512


def cached(size: int) -> Callable[[Callable[[str], T]], Callable[[str], T]]:
    """Like `lru_cache`, but texts of unusual length are not kept: each may have 32 KiB."""

    def decorate(parse: Callable[[str], T]) -> Callable[[str], T]:
        remembered = lru_cache(size)(parse)
        return wraps(parse)(lambda text: remembered(text) if len(text) <= _MAX_CACHED_LENGTH else parse(text))

    return decorate
