"""`kybern why`: explains why an object is unhealthy, and suggests what to do."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator
from pathlib import Path

import msgspec
import typer

from kybern.cli.api import (
    ContextOption,
    KubeconfigOption,
    NamespaceOption,
    WordsArgument,
    access_of,
    ask,
    kind_and_name,
    printable,
)
from kybern.cli.options import ETC, LookedAtOption
from kybern.cli.tables import OutputOption
from kybern.explain.answer import Explanation, Finding, State

_WIDTH = 100
_MARKS = {State.FINE: "+", State.WAITING: "…", State.BROKEN: "x"}


def why(
    words: WordsArgument,
    namespace: NamespaceOption = "",
    output: OutputOption = "table",
    context: ContextOption = "",
    kubeconfig: KubeconfigOption = None,
    folder: LookedAtOption = ETC,
) -> None:
    """Say why an object does not work, and what to type next.

    Follows the chain from the object to the cause: refused creations, quotas, the scheduler, volumes, images, missing
    keys, crashes with their last lines, probes, nodes, budgets, Services. It reads only what you may read, and says
    what it could not see.

    kybern why deploy/web · kybern why pod web-1 -n shop · kybern why node/n1
    """
    kind, name = kind_and_name(words)
    access = access_of(kubeconfig, context, Path(folder))
    query = {"kind": kind, "name": name, "namespace": namespace or access.namespace}
    found = ask(access, "looking for the cause", "/kybern/v1/why", query, Explanation)
    typer.echo(msgspec.json.encode(found).decode() if output == "json" else told(found))


def told(found: Explanation) -> str:
    """Format an explanation as text."""
    return "\n".join(_told(found))


def _told(found: Explanation) -> Iterator[str]:
    yield printable(found.summary)
    if len(found.chain) > 1:
        yield ""
        width = max(len(str(link.object)) for link in found.chain)
        for link in found.chain:
            yield printable(f"  {_MARKS[link.state]} {link.object!s:{width}}  {link.says}")
    if found.finding is not None:
        yield ""
        yield from _finding(found.finding, "Cause: ")
    for other in found.others:
        yield ""
        yield from _finding(other, "Also:  ")
    if found.unseen:
        yield ""
        yield "Not seen, so the cause may lie there:"
        yield from (printable(f"  {what}") for what in found.unseen)


def _finding(found: Finding, head: str) -> Iterator[str]:
    yield from textwrap.wrap(printable(found.cause), _WIDTH, initial_indent=head, subsequent_indent=" " * len(head))
    yield from (printable(f"         | {line}") for line in found.lines)
    text = f"{found.next.text}:" if found.next.command else f"{found.next.text}."
    yield from textwrap.wrap(printable(text), _WIDTH, initial_indent="Next:  ", subsequent_indent=" " * len(head))
    if found.next.command:
        yield printable(f"         {found.next.command}")
