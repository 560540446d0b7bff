"""Upgrades machines one after the other: for `kybern upgrade` on a master, and for `kybern cluster upgrade`."""

from __future__ import annotations

import contextlib
import shlex
import sys
from collections.abc import Callable, Collection, Sequence

from kybern import reasons
from kybern.admin.fleet.package import Wheel
from kybern.admin.fleet.shell import PYTHON, HostError, Report, Shell
from kybern.admin.host.status_report import ClusterStatus
from kybern.errors import UserError
from kybern.findings import Severity

Around = Callable[[str], contextlib.AbstractAsyncContextManager[object]]


def obstacles(status: ClusterStatus, interrupted: Collection[str] = ()) -> list[str]:
    """What stops an upgrade: faults of the cluster itself, never those of what runs on it. Pure.

    The daemons of machines whose upgrade was `interrupted` may need its end to run again.
    """
    excused = {row.problem for row in status.daemons if row.name in interrupted}
    fatal = (f for f in status.findings if f.reason in reasons.BLOCKS_UPGRADE and f.severity is Severity.CRITICAL)
    problems = (problem for problem in status.problems if problem not in excused)
    of_cluster = (f for f in fatal if f.object and not f.object.namespace)
    # Only an agent lets a volume go on after a failure.
    of_volumes = (f for f in status.findings if f.reason in reasons.LACKS_COPY and not interrupted)
    return [*problems, *(f.cause.removesuffix(".") for f in (*of_cluster, *of_volumes))]


def require_no_reboots(status: ClusterStatus) -> None:
    """Go on only if no machine is about to reboot: two at once may cost the store its majority.

    Raises:
        UserError: when one is.
    """
    if status.rebooting:
        raise UserError("machines are being rebooted; nothing was changed", "wait, or `kybern cluster reboot --cancel`")


def require_health(status: ClusterStatus, command: str, interrupted: Collection[str] = ()) -> None:
    """Go on only without obstacles. `command` is the one that shows the status.

    Raises:
        UserError: naming the first.
    """
    require_no_reboots(status)
    if problems := obstacles(status, interrupted):
        raise UserError(f"the cluster has a problem, so nothing was upgraded: {problems[0]}", f"`{command}` shows more")


async def upgrade(
    shells: Sequence[Shell], wheel: Wheel, report: Report, around: Around | None = None, *, drain: bool = False
) -> None:
    """Install a wheel on each machine in turn, within `around` for its name. With `drain`, each drains itself first.

    The wheel's own code does it, and brings the old version back if the daemons do not serve.

    Raises:
        UserError: at the first machine on which that fails.
    """
    path = f'"$PWD"/{shlex.quote(wheel.name)}'
    files = {wheel.name: wheel.data}
    for shell in shells:
        report(f"==> {shell.name}")
        program = PYTHON if shell.ssh else shlex.quote(sys.executable)
        script = f"PYTHONPATH={path} {program} -P -m kybern.cli.replacing {path}"
        try:
            async with around(shell.name) if around else contextlib.nullcontext():
                if drain:
                    # That command takes the machine's lock itself.
                    async for line in shell.lines(f"kybern upgrade --here --drain {path}", files, changes=True):
                        if not line.startswith(("==> ", "Upgraded ")):
                            report(f"{shell.name}: {line.removeprefix(f'{shell.name}: ')}")
                else:
                    await shell.change(script, report, files, verbose=True)
        except HostError as error:
            which = f"{shell.name} was" if shell is shells[-1] else f"{shell.name} and the machines after it were"
            raise UserError(f"{which} not upgraded. {error}", "fix the problem, then run the command again") from error
    report(f"Upgraded {', '.join(shell.name for shell in shells)}.")
