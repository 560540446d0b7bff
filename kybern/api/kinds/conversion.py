"""Conversions of built-in kinds: pure functions on documents, in the form that the machinery asks for."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from kybern.api.kind import Resource
from kybern.document import Document

Convert = Callable[[Document], Document]


@dataclass(frozen=True, slots=True)
class FunctionConversion:
    """A conversion by two functions, which may change their argument and need not set apiVersion and kind."""

    stored: Resource
    shown: tuple[str, str]
    inward: Convert
    outward: Convert

    async def to_stored(self, documents: list[Document]) -> list[Document]:
        """Convert documents from the served version to the stored one."""
        return [self._typed(self.inward(d), self.stored.api_version, self.stored.kind) for d in documents]

    async def from_stored(self, documents: list[Document]) -> list[Document]:
        """Convert documents from the stored version to the served one."""
        return [self._typed(self.outward(d), *self.shown) for d in documents]

    def _typed(self, document: Document, api_version: str, kind: str) -> Document:
        return {**document, "apiVersion": api_version, "kind": kind}
