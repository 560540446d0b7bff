"""Repairs Kybern's installation on machines whose Python has changed, as in an upgrade of the distribution.

`kybern cluster up` and `upgrade` call `repair` from the user's computer before their own steps. The environment is
Kybern's virtualenv, which works only with the minor version of Python that it was made for.

No command of Kybern starts on such a machine, so the user's computer sends its own installer. The machine keeps its
version of Kybern. A machine that has kybern-repair.service makes the same repair by itself, when one of its daemons
starts.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from cli.cluster.fleet.access import masters
from cli.cluster.fleet.connection.shell import PYTHON_CHANGED, WITH_PREFIX, Shell, on_all
from cli.cluster.fleet.planning.plan import Machine, Refusal, RefusedError
from cli.shared.reporting import Report
from kybern.host import package_data

_DOING = "rebuilding Kybern's environment, because its Python has changed"


def broken(machines: Sequence[Machine]) -> list[Machine]:
    """Return the members whose Python has changed. Other machines are repaired by installing Kybern. Pure."""
    return [machine for machine in machines if machine.member and machine.facts.has_changed_python]


def require_none(machines: Sequence[Machine]) -> None:
    """Check that Kybern starts on these machines, before a command that would otherwise fail halfway.

    Raises:
        RefusedError: naming those that need a repair.
    """
    if unfit := broken(machines):
        raise RefusedError(Refusal(machine.name, PYTHON_CHANGED) for machine in unfit)


def preview(machines: Sequence[Machine], report: Report) -> None:
    """Report the repairs and end a dry run, which cannot plan further while Kybern does not start on a machine."""
    for machine in broken(machines):
        report(f"{machine.name}: would be {_DOING}")
    report("Nothing was changed. Further steps can be planned only after that.")


def daemons(machine: Machine) -> tuple[str, ...]:
    """Return the kinds of daemons that a repair restarts, in dependency order. Pure."""
    flags = machine.facts.flags
    return tuple(kind for kind in ("store", "master", "node") if flags & {f"{kind}-enabled", f"{kind}-active"})


async def repair(machines: Sequence[Machine], shells: Mapping[str, Shell], report: Report) -> None:
    """Rebuild the environments of the broken machines, and restart their daemons.

    Raises:
        HostError: when that fails on a machine. Running the command again continues from there.
    """
    files = {"deploy/install.sh": package_data.installer().read_bytes()}
    restarted_masters: dict[str, tuple[str, ...]] = {}
    has_lost_master = any(m.is_master and m.member and m.member.address_gone for m in machines)

    async def rebuild(machine: Machine) -> None:
        report(f"{machine.name}: {_DOING}")
        lines = [f"{WITH_PREFIX} bash deploy/install.sh --repair"]
        # Without its address or a valid certificate, a daemon gets ready only after later steps.
        is_stuck = has_lost_master or machine.moves or machine.facts.has_invalid_certificate
        lines += [f"systemctl restart {'--no-block ' if is_stuck else ''}kybern-{kind}" for kind in daemons(machine)]
        await shells[machine.name].change("\n".join(lines), report, files)
        if machine.is_master and not is_stuck:
            restarted_masters[machine.name] = daemons(machine)

    # Daemons that were running when Python changed keep running until a reboot. Such machines are repaired in turn, so
    # that the store keeps its quorum. The others are repaired together, because a master serves only with a quorum.
    running = [m for m in broken(machines) if ("store-active" if m.is_master else "node-active") in m.facts.flags]
    await on_all(rebuild(machine) for machine in broken(machines) if machine not in running)
    for machine in running:
        if machine.is_master and restarted_masters:
            await masters.until_serving(shells[min(restarted_masters)], restarted_masters)
        await rebuild(machine)
