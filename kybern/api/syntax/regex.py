"""User-supplied regular expressions, in RE2 syntax as in Kubernetes.

Python's own take exponential time for some expressions; these take linear time for all of them.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any

import re2

# The memory limit for one compiled expression, in bytes.
_MEMORY = 8 << 20


@lru_cache(maxsize=1024)
def compiled(expression: str) -> Any:
    """The expression, with the methods of Python's `re.Pattern`.

    Raises:
        ValueError: when it is malformed; the message says why.
    """
    options = re2.Options()
    options.log_errors = False
    options.max_mem = _MEMORY
    try:
        return re2.compile(expression, options)
    except re2.error as error:
        reason = error.args[0] if error.args else ""
        text = reason.decode(errors="replace") if isinstance(reason, bytes) else str(reason)
        raise ValueError(f"error parsing regexp: {text}") from None


def matches(expression: str, text: str) -> bool:
    """Whether the expression is found anywhere in a text.

    Raises:
        ValueError: when it is no expression.
    """
    return compiled(expression).search(text) is not None
