"""Upgrades machines one after the other, for `kybern cluster upgrade` and `kybern upgrade --here`.

`kybern cluster upgrade` calls `require_health`, `take_snapshot` and then `upgrade`, with the masters first. The
snapshot is for a downgrade.
"""

from __future__ import annotations

import contextlib
import shlex
import sys
from collections.abc import Callable, Collection, Sequence

from cli.cluster.fleet.connection.shell import PYTHON, HostError, Shell, showing_progress
from cli.cluster.fleet.upgrades.package import Wheel
from cli.cluster.host.status_report import ClusterStatus, describe_outages
from cli.shared.reporting import Report
from kybern import reasons
from kybern.errors import UserError
from kybern.findings import Severity
from kybern.formats.snapshots import BEFORE_UPGRADE
from kybern.pki import utc_now

_KEPT_SNAPSHOTS = 2
Around = Callable[[str], contextlib.AbstractAsyncContextManager[object]]


def obstacles(status: ClusterStatus, interrupted: Collection[str] = ()) -> list[str]:
    """Return the problems that block an upgrade: faults of the cluster itself, and never of its workloads. Pure.

    The daemons of machines whose upgrade was `interrupted` are excused, because they may not run until it is finished.
    """
    fatal = (f for f in status.findings if f.reason in reasons.BLOCKS_UPGRADE and f.severity is Severity.CRITICAL)
    of_cluster = (f for f in fatal if f.object and not f.object.namespace)
    # A replicated volume that lacks a copy blocks the upgrade. The upgrade restarts the agent, and only a running agent
    # lets the volume continue after a failure.
    of_volumes = (f for f in status.findings if f.reason in reasons.LACKS_COPY and not interrupted)
    return [*describe_outages(status, interrupted), *(f.cause.removesuffix(".") for f in (*of_cluster, *of_volumes))]


def require_no_reboots(status: ClusterStatus) -> None:
    """Check that no reboots are in progress, because two machines down at once may cost the store its quorum.

    Raises:
        UserError: when machines are being rebooted.
    """
    if status.rebooting:
        raise UserError("machines are being rebooted; nothing was changed", "wait, or `kybern cluster reboot --cancel`")


def require_health(status: ClusterStatus, command: str, interrupted: Collection[str] = ()) -> None:
    """Check that the cluster is healthy enough for an upgrade. `command` is the status command to suggest.

    Raises:
        UserError: naming the first problem.
    """
    require_no_reboots(status)
    if problems := obstacles(status, interrupted):
        raise UserError(f"the cluster has a problem, so nothing was upgraded: {problems[0]}", f"`{command}` shows more")


async def take_snapshot(master: Shell, report: Report) -> None:
    """Save a snapshot of the store on a master, and delete all but the newest of these snapshots.

    Raises:
        UserError: when it cannot be saved.
    """
    file = f"{BEFORE_UPGRADE}/{utc_now():%Y%m%dT%H%M%SZ}.snapshot"
    script = f"""install -d -m 700 {BEFORE_UPGRADE}; kybern store snapshot save {file}
        ls -r {BEFORE_UPGRADE}/*.snapshot | grep -vxF {file} | tail -n +{_KEPT_SNAPSHOTS} | xargs -r rm"""
    report(f"{master.name}: saving a snapshot of the store as {file}")
    try:
        await master.change(script, report)
    except HostError as error:
        raise UserError(
            f"nothing was upgraded. {error}", "fix that, or continue without it with --no-snapshot"
        ) from error


async def upgrade(
    shells: Sequence[Shell], wheel: Wheel, report: Report, around: Around | None = None, *, drain: bool = False
) -> None:
    """Install a wheel on one machine after the other. With `drain`, each machine is drained first.

    Each installation runs inside the context manager that `around` returns for the machine's name. The new wheel's own
    code does the installation, and rolls back if the daemons do not serve.

    Raises:
        UserError: at the first machine whose upgrade fails.
    """
    path = f'"$PWD"/{shlex.quote(wheel.name)}'
    files = {wheel.name: wheel.data}
    for shell in shells:
        report(f"==> {shell.name}")
        program = PYTHON if shell.ssh else shlex.quote(sys.executable)
        script = f"PYTHONPATH={path} {program} -P -m {wheel.replacing_module()} {path}"
        try:
            async with around(shell.name) if around else contextlib.nullcontext():
                if drain:
                    # `Shell.change` is not used, because `kybern upgrade` takes the machine's lock itself.
                    with showing_progress(shell.name, report) as say:
                        async for line in shell.lines(f"kybern upgrade --here --drain {path}", files, changes=True):
                            if not line.startswith(("==> ", "Upgraded ")):
                                say(line.removeprefix(f"{shell.name}: "))
                else:
                    await shell.change(script, report, files, verbose=True)
        except HostError as error:
            which = f"{shell.name} was" if shell is shells[-1] else f"{shell.name} and the machines after it were"
            raise UserError(f"{which} not upgraded. {error}", "fix the problem, then run the command again") from error
    report(f"Upgraded {', '.join(shell.name for shell in shells)}.")
