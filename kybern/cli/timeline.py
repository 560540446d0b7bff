"""`kybern timeline`: where the time of a change went."""

from __future__ import annotations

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
from kybern.cli.tables import OutputOption, render
from kybern.explain.timeline import Timeline

_BAR = 30
# More pods are for `-o json`.
_SHOWN = 25


def timeline(
    words: WordsArgument,
    namespace: NamespaceOption = "",
    output: OutputOption = "table",
    context: ContextOption = "",
    kubeconfig: KubeconfigOption = None,
    folder: LookedAtOption = ETC,
) -> None:
    """Show where the time of the last change of a workload went, step by step.

    From the request through store, controllers, scheduler, image, containers and readiness to the Services. The steps
    follow the slowest pod, so they add up to the total. A line for each pod follows.

    kybern timeline deploy/web · kybern timeline pod web-1 -n shop
    """
    kind, name = kind_and_name(words)
    access = access_of(kubeconfig, context, Path(folder))
    query = {"kind": kind, "name": name, "namespace": namespace or access.namespace}
    found = ask(access, "gathering the times", "/kybern/v1/timeline", query, Timeline)
    typer.echo(msgspec.json.encode(found).decode() if output == "json" else told(found))


def told(found: Timeline) -> str:
    """Format a timeline as text."""
    return "\n".join(_told(found))


def _told(found: Timeline) -> Iterator[str]:
    state = "took" if found.done else "is not done after"
    yield printable(f"{found.object} {found.what} at {found.began}; that {state} {found.seconds:.2f} s.")
    yield ""
    longest = max((p.seconds for p in found.steps), default=0.0)
    rows = []
    for part in found.steps:
        bar = "█" * round(_BAR * part.seconds / longest) if longest else ""
        mark = " ← longest" if part.step == found.longest else ""
        rows.append((f"  {part.step}", f"{part.seconds:8.3f} s", f"{bar}{mark}".strip() or "·", part.meaning))
    yield from (line for line in render([(a, b, d, c) for a, b, c, d in rows]).splitlines())
    if found.pods:
        yield ""
        names = list(dict.fromkeys(step for pod in found.pods for step in pod.after))
        heads = [("POD", "NODE", *(n.upper() for n in names))]
        lines = [(p.name, p.node, *(_after(p.after.get(n)) for n in names)) for p in found.pods[:_SHOWN]]
        yield printable_table(render([*heads, *lines]))
        if len(found.pods) > _SHOWN:
            yield f"and {len(found.pods) - _SHOWN} more (-o json has them)"
    yield from ("", *map(printable, found.notes)) if found.notes else ()


def _after(seconds: float | None) -> str:
    return f"{seconds:.2f} s" if seconds is not None else ""


def printable_table(text: str) -> str:
    """A table with terminal control characters neutralized."""
    return "\n".join(map(printable, text.splitlines()))
