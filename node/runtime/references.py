"""Image references, with the errors of a runtime."""

from __future__ import annotations

from kybern.images import references
from kybern.images.references import DEFAULT_DOMAIN, Reference, is_id
from node.runtime.interface import ContainerRuntimeError

__all__ = ["DEFAULT_DOMAIN", "Reference", "is_id", "normalize", "parse"]


def parse(text: str) -> Reference:
    """The reference that a text means: `busybox` is `docker.io/library/busybox:latest`.

    Raises:
        ContainerRuntimeError: with reason `InvalidImageName` when the text breaks the rules for names.
    """
    try:
        return references.parse(text)
    except ValueError as error:
        raise ContainerRuntimeError(str(error), reason="InvalidImageName") from error


def normalize(text: str) -> str:
    """The full form of a reference; an image's id stays as it is.

    Raises:
        ContainerRuntimeError: with reason `InvalidImageName`.
    """
    return text if is_id(text) else str(parse(text))
