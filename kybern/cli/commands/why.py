"""`kybern why`: explains why an object is unhealthy, and suggests what to do."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator
from pathlib import Path

import msgspec
import typer

from kybern.cli.util.kubeconfig import (
    ContextOption,
    KubeconfigOption,
    NamespaceOption,
    ObjectArgument,
    api_get,
    kind_and_name,
    load_access,
    printable,
)
from kybern.cli.util.options import ReadOnlyFolderOption
from kybern.cli.util.tables import OutputOption
from kybern.explain.model import Explanation, Finding, State
from kybern.host.paths import CONFIG_DIR

_WIDTH = 100
_MARKS = {State.FINE: "+", State.WAITING: "…", State.BROKEN: "x"}


def why(
    words: ObjectArgument,
    namespace: NamespaceOption = "",
    output: OutputOption = "table",
    context: ContextOption = "",
    kubeconfig: KubeconfigOption = None,
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Say why an object does not work, and what to type next.

    Follows the chain from the object to the cause: refused creations, quotas, the scheduler, volumes, images, missing
    keys, crashes with their last lines, probes, nodes, budgets, Services. It reads only what you may read, and says
    what it could not see.

    kybern why deploy/web · kybern why pod web-1 -n shop · kybern why node/n1
    """
    kind, name = kind_and_name(words)
    access = load_access(kubeconfig, context, Path(folder))
    query = {"kind": kind, "name": name, "namespace": namespace or access.namespace}
    explanation = api_get(access, "looking for the cause", "/kybern/v1/why", query, Explanation)
    typer.echo(msgspec.json.encode(explanation).decode() if output == "json" else format_explanation(explanation))


def format_explanation(explanation: Explanation) -> str:
    """Format an explanation as text."""
    return "\n".join(_explanation_lines(explanation))


def _explanation_lines(explanation: Explanation) -> Iterator[str]:
    yield printable(explanation.summary)
    if len(explanation.chain) > 1:
        yield ""
        width = max(len(str(link.object)) for link in explanation.chain)
        for link in explanation.chain:
            yield printable(f"  {_MARKS[link.state]} {link.object!s:{width}}  {link.says}")
    if explanation.finding is not None:
        yield ""
        yield from _finding_lines(explanation.finding, "Cause: ")
    for finding in explanation.others:
        yield ""
        yield from _finding_lines(finding, "Also:  ")
    if explanation.unseen:
        yield ""
        yield "Not seen, so the cause may lie there:"
        yield from (printable(f"  {source}") for source in explanation.unseen)


def _finding_lines(finding: Finding, prefix: str) -> Iterator[str]:
    yield from textwrap.wrap(
        printable(finding.cause), _WIDTH, initial_indent=prefix, subsequent_indent=" " * len(prefix)
    )
    yield from (printable(f"         | {line}") for line in finding.lines)
    text = f"{finding.next.text}:" if finding.next.command else f"{finding.next.text}."
    yield from textwrap.wrap(printable(text), _WIDTH, initial_indent="Next:  ", subsequent_indent=" " * len(prefix))
    if finding.next.command:
        yield printable(f"         {finding.next.command}")
