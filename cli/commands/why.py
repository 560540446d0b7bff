"""`kybern why`: explains why an object is unhealthy, and suggests what to do."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from cli.cluster.host.paths import CONFIG_DIR
from cli.util import compose_services
from cli.util.findings import finding_lines, format_findings, report_for
from cli.util.kubeconfig import (
    ContextOption,
    KubeconfigOption,
    NamespaceOption,
    api_get,
    load_access,
)
from cli.util.options import ReadOnlyFolderOption
from cli.util.tables import OutputOption
from kybern.api.errors import StatusError
from kybern.client.kubeconfig import Access
from kybern.errors import UserError
from kybern.explain.model import Explanation, State
from kybern.findings import HealthReport, Severity
from kybern.formatting import printable

_WIDTH = 100
_MARKS = {State.FINE: "+", State.WAITING: "…", State.BROKEN: "x", State.UNKNOWN: "?"}


def why(
    words: Annotated[
        list[str] | None,
        typer.Argument(metavar="KIND/NAME", help="An object, such as deploy/web or pod web-1; or a Compose service."),
    ] = None,
    namespace: NamespaceOption = "",
    output: OutputOption = "table",
    context: ContextOption = "",
    kubeconfig: KubeconfigOption = None,
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Say why an object does not work, and what to type next.

    Follows the chain from the object to the cause: refused creations, quotas, the scheduler, volumes, images, missing
    keys, crashes with their last lines, probes, nodes, budgets, Services. It reads only what you may read, and says
    what it could not see. Without an object, it shows all findings, or those of the namespace that -n names.
    """
    if not words:
        _all_findings(load_access(kubeconfig, context, Path(folder)), namespace, output)
        return
    access = load_access(kubeconfig, context, Path(folder))
    kind, name, _ = compose_services.named_object(access, namespace or access.namespace, words)
    query = {"kind": kind, "name": name, "namespace": namespace or access.namespace}
    try:
        explanation = api_get(access, "looking for the cause", "/kybern/v1/why", query, Explanation)
    except UserError as error:
        if _is_missing_from_namespace(error.__cause__):
            where = printable(query["namespace"])
            raise UserError(f"{error} in the namespace {where}", "choose another namespace with -n") from error
        raise
    typer.echo(msgspec.json.encode(explanation).decode() if output == "json" else format_explanation(explanation))


def _is_missing_from_namespace(error: BaseException | None) -> bool:
    """Whether the API has not found an object of a built-in kind that lives in namespaces."""
    if not isinstance(error, StatusError) or error.code != 404:
        return False
    from kybern.api.resources import BUILT_IN  # noqa: PLC0415 - an object that exists is explained without all kinds

    return any(kind.namespaced and (kind.group, kind.plural) == (error.group, error.kind) for kind in BUILT_IN)


def _all_findings(access: Access, namespace: str, output: str) -> None:
    report = report_for(access)
    if namespace:
        # What could not be checked may be in this namespace.
        chosen = tuple(
            finding
            for finding in report.findings
            if finding.severity is Severity.UNKNOWN
            or any(about is not None and about.namespace == namespace for about in (finding.object, *finding.affected))
        )
        report = HealthReport(chosen, report.complete)
    text = format_findings(report.findings, complete=report.complete)
    typer.echo(msgspec.json.encode(report).decode() if output == "json" else text)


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
        yield from finding_lines(explanation.finding, "Cause: ")
    for finding in explanation.others:
        yield ""
        yield from finding_lines(finding, "Also:  ")
    if explanation.unseen:
        yield ""
        yield "Not seen, so the cause may lie there:"
        yield from (printable(f"  {source}") for source in explanation.unseen)
    if explanation.hints and explanation.state is State.FINE:
        yield ""
        yield "If it still does not work:"
        for hint in explanation.hints:
            yield from textwrap.wrap(printable(hint), _WIDTH, initial_indent="  - ", subsequent_indent="    ")
