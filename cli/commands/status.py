"""`kybern status`: the findings, and on a host of the cluster the state of every daemon."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from cli.cluster.host.paths import CONFIG_DIR
from cli.cluster.host.status_report import ClusterStatus, describe_outages, to_document
from cli.util.checklist import checklist_for, format_checklist
from cli.util.console import run_with_spinner
from cli.util.findings import format_findings, is_healthy, report_for, table
from cli.util.kubeconfig import ContextOption, KubeconfigOption, chooses_kubeconfig, load_access
from cli.util.options import ReadOnlyFolderOption
from cli.util.tables import OutputOption
from kybern.client.kubeconfig import default_files


def status(
    output: OutputOption = "table",
    strict: Annotated[bool, typer.Option("--strict", help="Exit with 1 for the findings in namespaces too.")] = False,
    checklist: Annotated[
        bool,
        typer.Option(
            "--checklist", help="Show instead what is left to do before production, and when each certificate expires."
        ),
    ] = False,
    context: ContextOption = "",
    kubeconfig: KubeconfigOption = None,
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Show what is wrong in the cluster, why, and what to do.

    On a host of the cluster it also asks every store, master and node, so it works when no master does. Elsewhere,
    or if KUBECONFIG is set, it uses your kubeconfig. Exits with 1 if a part of the cluster itself does not work or
    could not be checked.
    """
    if checklist:
        if strict:
            raise typer.BadParameter("--checklist cannot be combined with --strict")
        points = checklist_for(load_access(kubeconfig, context, folder))
        typer.echo(msgspec.json.encode(points).decode() if output == "json" else format_checklist(points))
        return
    if chooses_kubeconfig(kubeconfig, context, folder) or _has_only_a_kubeconfig(folder):
        report = report_for(load_access(kubeconfig, context, folder))
        result = ClusterStatus("", [], findings=list(report.findings), complete=report.complete)
    else:
        from cli.cluster.host.status_findings import status_of_host  # noqa: PLC0415 - a laptop does without gRPC

        result = run_with_spinner("asking every daemon", status_of_host(folder.absolute()))
    if output == "json":
        typer.echo(msgspec.json.encode(to_document(result)).decode())
    else:
        daemons = f"{table(result)}\n\n" if result.daemons else ""
        typer.echo(daemons + format_findings(result.findings, complete=result.complete))
    # Beside a critical finding, people need not be told twice.
    for problem in describe_outages(result) if output == "json" or is_healthy(result.findings) else ():
        typer.echo(f"kybern: {problem}", err=True)
    # Scripts wait for this exit code, and one tenant's workload must not hold them up.
    counted = [f for f in result.findings if strict or not (f.object and (f.object.namespace or f.object.is_shared))]
    if not result.is_serving or not is_healthy(counted):
        raise typer.Exit(1)


def _has_only_a_kubeconfig(folder: Path) -> bool:
    """Whether this is a laptop, or a user of a host who may not read its keys."""
    if folder != CONFIG_DIR or os.access(folder / "pki", os.R_OK | os.X_OK):
        return False
    return any(os.access(file, os.R_OK) for file in default_files(folder / "admin.kubeconfig"))
