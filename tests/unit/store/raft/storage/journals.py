"""Journals on a real directory, and the entries that fill them."""

from __future__ import annotations

from pathlib import Path

from store.raft.storage.journal import Journal


def opened(directory: Path, **options: int) -> Journal:
    journal = Journal(directory, **options)
    journal.open()
    return journal


def flush(journal: Journal) -> None:
    while (batch := journal.take()) is not None:
        journal.write(batch)
        journal.done(batch)


def fill(journal: Journal, first: int, last: int, term: int = 1, *, size: int = 20) -> None:
    """Append entries, one batch each."""
    for index in range(first, last + 1):
        journal.append(index, term, payload(index, term, size))
        flush(journal)


def payload(index: int, term: int, size: int = 20) -> bytes:
    return f"{index}/{term}:".encode().ljust(size, b"x")


def contents(journal: Journal) -> list[tuple[int, int, bytes]]:
    return journal.entries(journal.base_index + 1, 1 << 30)


def expected(first: int, last: int, term: int = 1, *, size: int = 20) -> list[tuple[int, int, bytes]]:
    return [(index, term, payload(index, term, size)) for index in range(first, last + 1)]
