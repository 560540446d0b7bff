"""Resets a machine that leaves its cluster, and uninstalls Kybern there if the user has asked for that.

`kybern cluster remove` and `destroy` call `reset` from the user's computer. A reset is `kybern reset` on the machine,
which stops the daemons and deletes Kybern's configuration and data there.
"""

from __future__ import annotations

from cli.cluster.fleet.connection.shell import WITH_PREFIX, Shell
from cli.shared.reporting import Report
from kybern.host import package_data

# The uninstaller runs without --purge, which would delete the volumes that the reset has kept.
_UNINSTALL = f"echo '==> uninstalling Kybern'\n{WITH_PREFIX} bash uninstall.sh"


async def reset(shell: Shell, command: str, report: Report, *, uninstall: bool) -> None:
    """Run a `kybern reset` command line on a machine, and with `uninstall` the uninstaller too.

    Both run in one script, which survives an interruption. A second run would skip the machine once it is reset, and so
    would never uninstall Kybern.

    Raises:
        HostError: when either fails.
    """
    if uninstall:
        files = {"uninstall.sh": package_data.uninstaller().read_bytes()}
        await shell.change(f"{command}\n{_UNINSTALL}", report, files)
    else:
        await shell.change(command, report)
