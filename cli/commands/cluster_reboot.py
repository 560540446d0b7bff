"""`kybern cluster reboot`: asks the cluster for reboots and shows their progress. The leading master does the work."""

from __future__ import annotations

import re
import secrets
from typing import Annotated

import typer

from cli.cluster.fleet.access.kubeconfig import current_context, masters_of, read
from cli.cluster.fleet.planning import inventory
from cli.cluster.host.paths import CONFIG_DIR
from cli.cluster.reboots import request_and_follow
from cli.util.claims import TimeoutOption, run_requests
from cli.util.kubeconfig import ContextOption, KubeconfigOption
from cli.util.options import ReadOnlyFolderOption
from kybern.api.records.nodes.reboots import Request
from kybern.client.kubeconfig import default_files
from kybern.errors import UserError
from kybern.formatting import printable, several


def reboot(
    machines: Annotated[list[str] | None, typer.Argument(metavar="MACHINE...", help="Default: all.")] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show the order and any outages; change nothing.")] = False,
    watch: Annotated[bool, typer.Option("--watch", help="Only show the current reboots, or the last.")] = False,
    cancel: Annotated[bool, typer.Option("--cancel", help="Cancel the reboots that have not begun.")] = False,
    go_on: Annotated[bool, typer.Option("--continue", help="Go on after a machine did not come back.")] = False,
    force: Annotated[
        bool, typer.Option("--force", help="Accept outages: pass disruption budgets and unhealthy machines.")
    ] = False,
    timeout: TimeoutOption = 0,
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Drain, reboot and return machines, one at a time.

    It respects disruption budgets and the store's quorum, and stops at the first machine that does not come back. The
    cluster does the work, so it continues if this command is interrupted.
    """
    modes = {"--dry-run": dry_run, "--watch": watch, "--cancel": cancel, "--continue": go_on}
    given = [name for name, on in modes.items() if on]
    if len(given) > 1:
        raise UserError(f"{several(given, 4)} cannot be combined")
    if machines and (watch or cancel or go_on):
        raise UserError(f"{given[0]} is about all machines that are being rebooted, and takes no names")
    if force and (watch or cancel):
        raise UserError(f"{given[0]} and --force cannot be combined")
    if kubeconfig is None and not context:
        _require_own_context()
    request = Request(
        secrets.token_hex(8),
        "plan" if dry_run else "cancel" if cancel else "continue" if go_on else "reboot",
        tuple(machines or ()),
        force,
    )
    asked = None if watch else request
    run_requests(lambda own: request_and_follow(own.api, asked, _say), "", kubeconfig, context, folder, timeout)


def _require_own_context() -> None:
    """Refuse a current context that belongs to another cluster than the cluster file does.

    The other `kybern cluster` commands follow the cluster file, and `kybern cluster up` switches no context.
    """
    if (wanted := inventory.load(inventory.DEFAULT_FILE)) is None:
        return
    documents = list(read(default_files()).values())
    current, remedy = current_context(documents), "say with --context which cluster to reboot"
    if masters := masters_of(documents, current):
        if not any(host.ssh in masters for host in wanted.hosts.values()):
            where = printable(f"your context {current} leads to {several(masters)}")
            raise UserError(f"{where}, which {inventory.DEFAULT_FILE} does not list", remedy)
    elif current and not re.fullmatch(rf"(kubernetes-admin@)?{re.escape(wanted.name)}([-/].*)?", current):
        problem = f"{inventory.DEFAULT_FILE} is for the cluster {wanted.name}, but your context is {printable(current)}"
        raise UserError(problem, remedy)


def _say(line: str) -> None:
    typer.echo(printable(line))
