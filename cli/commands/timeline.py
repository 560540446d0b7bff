"""`kybern timeline`: where the time of a change went."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import msgspec
import typer

from cli.cluster.host.paths import CONFIG_DIR
from cli.util.kubeconfig import (
    ContextOption,
    KubeconfigOption,
    NamespaceOption,
    ObjectArgument,
    api_get,
    kind_and_name,
    load_access,
)
from cli.util.options import ReadOnlyFolderOption
from cli.util.tables import OutputOption, render
from kybern.explain.breakdown import Timeline
from kybern.formatting import printable

_BAR_WIDTH = 30
# More pods are for `-o json`.
_MAX_PODS_SHOWN = 25


def timeline(
    words: ObjectArgument,
    namespace: NamespaceOption = "",
    output: OutputOption = "table",
    context: ContextOption = "",
    kubeconfig: KubeconfigOption = None,
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Show where the time of the last change of a workload went, step by step.

    From the request through store, controllers, scheduler, image, containers and readiness to the Services. The steps
    follow the slowest pod, so they add up to the total. A line for each pod follows.
    """
    kind, name = kind_and_name(words)
    access = load_access(kubeconfig, context, Path(folder))
    query = {"kind": kind, "name": name, "namespace": namespace or access.namespace}
    breakdown = api_get(access, "gathering the times", "/kybern/v1/timeline", query, Timeline)
    typer.echo(msgspec.json.encode(breakdown).decode() if output == "json" else format_timeline(breakdown))


def format_timeline(breakdown: Timeline) -> str:
    """Format a timeline as text."""
    return "\n".join(_timeline_lines(breakdown))


def _timeline_lines(breakdown: Timeline) -> Iterator[str]:
    state = "took" if breakdown.done else "is not done after"
    yield printable(
        f"{breakdown.object} {breakdown.what} at {breakdown.began}; that {state} {breakdown.seconds:.2f} s."
    )
    yield ""
    longest = max((p.seconds for p in breakdown.steps), default=0.0)
    rows = []
    for part in breakdown.steps:
        bar = "█" * round(_BAR_WIDTH * part.seconds / longest) if longest else ""
        mark = " ← longest" if part.step == breakdown.longest else ""
        rows.append((f"  {part.step}", f"{part.seconds:8.3f} s", f"{bar}{mark}".strip() or "·", part.meaning))
    yield from (line for line in render([(a, b, d, c) for a, b, c, d in rows]).splitlines())
    if breakdown.pods:
        yield ""
        names = list(dict.fromkeys(step for pod in breakdown.pods for step in pod.after))
        heads = [("POD", "NODE", *(n.upper() for n in names))]
        lines = [
            (p.name, p.node, *(_format_seconds(p.after.get(n)) for n in names))
            for p in breakdown.pods[:_MAX_PODS_SHOWN]
        ]
        yield printable_table(render([*heads, *lines]))
        if len(breakdown.pods) > _MAX_PODS_SHOWN:
            yield f"and {len(breakdown.pods) - _MAX_PODS_SHOWN} more (-o json has them)"
    yield from ("", *map(printable, breakdown.notes)) if breakdown.notes else ()


def _format_seconds(seconds: float | None) -> str:
    return f"{seconds:.2f} s" if seconds is not None else ""


def printable_table(text: str) -> str:
    """A table with terminal control characters neutralized."""
    return "\n".join(map(printable, text.splitlines()))
