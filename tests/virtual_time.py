"""A decorator for tests that run on virtual time."""

import functools
from collections.abc import Callable, Coroutine
from typing import Any

from kybern.clock import run_virtual


def virtual(test: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    @functools.wraps(test)
    def run(*arguments: Any, **named: Any) -> None:
        run_virtual(test(*arguments, **named))

    return run
