"""Annotations that authorization and admission add to the audit event of the request being served.

They travel in a context variable because any layer may add one, and a refused request has no result to carry them.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

# Annotations with this prefix contain parts of the object, so they are only logged together with request bodies.
WEBHOOK_PATCH = "patch.webhook.admission.k8s.io/"

_current: ContextVar[dict[str, str] | None] = ContextVar("audit_annotations", default=None)


@contextmanager
def collected(annotations: dict[str, str]) -> Iterator[None]:
    """Collect the annotations that this task and its subtasks add."""
    _current.set(annotations)
    try:
        yield
    finally:
        # Not `reset`, which fails when another task closes the generator of an abandoned stream.
        _current.set(None)


def add(key: str, value: str, *, replace: bool = True) -> None:
    """Annotate the current request, if it is audited. Keys that users choose must not `replace` an existing one."""
    annotations = _current.get()
    if annotations is not None and (replace or key not in annotations):
        annotations[key] = value
