"""Progress messages and prompts on a terminal."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Coroutine
from typing import Any, TypeVar

import typer
from rich.console import Console

from kybern.cli.status import shown

T = TypeVar("T")


def run(what: str, work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine and return its result, with a progress message if it is slow."""

    async def run() -> T:
        async with shown(what, Console(stderr=True)):
            return await work

    return asyncio.run(run())


def asked(question: str) -> str:
    """Prompt for a line; empty if there is no input."""
    typer.echo(question, nl=False, err=True)
    return sys.stdin.readline().strip()
