"""What a systemd unit forbids its daemon, as a command that imposes it without systemd.

That covers capabilities, new privileges, the umask and the limit on open files. The view of the file system and the
filter of system calls need systemd; tests/lab/machines runs the daemons under those.
"""

from __future__ import annotations

import os
import resource
import stat
from collections.abc import Iterable
from pathlib import Path

from kybern.host import package_data


def settings(unit: str) -> dict[str, list[str]]:
    """The words of each setting in one of Kybern's unit files. Lines of the same setting add up."""
    words: dict[str, list[str]] = {}
    for line in (package_data.units() / unit).read_text().splitlines():
        name, equals, value = line.partition("=")
        if equals and not name.startswith("#"):
            words.setdefault(name, []).extend(value.split())
    return words


def confinement(daemon: str, paths: Iterable[Path]) -> list[str]:
    """What to put before the command of `kybern-DAEMON`, which has to reach `paths`. The PID stays the same."""
    unit = settings(f"kybern-{daemon}.service")
    capabilities = set(unit["CapabilityBoundingSet"])
    if "kybern-address.socket" in unit["Wants"]:
        # Without systemd, the helper for the virtual address is a child of the daemon.
        capabilities.update(settings("kybern-address@.service")["CapabilityBoundingSet"])
    if any(map(_is_closed, {folder for path in paths for folder in (path.resolve(), *path.resolve().parents)})):
        # As after `sudo make up` in somebody's home folder.
        capabilities.add("CAP_DAC_READ_SEARCH")
    bounds = ",".join(["-all", *(f"+{name.removeprefix('CAP_').lower()}" for name in sorted(capabilities))])
    # Raising the hard limit needs CAP_SYS_RESOURCE, which most containers lack.
    files = min(int(unit["LimitNOFILE"][-1]), resource.getrlimit(resource.RLIMIT_NOFILE)[1])
    umask = unit.get("UMask", ["0022"])[-1]
    return [
        *("sh", "-c", f'umask {umask} && ulimit -n {files} && exec "$@"', "sh"),
        *("setpriv", "--inh-caps=-all", f"--bounding-set={bounds}"),
        *(["--no-new-privs"] if unit.get("NoNewPrivileges") == ["yes"] else []),
        "--",
    ]


def _is_closed(folder: Path) -> bool:
    """Whether a folder is another user's, who lets nobody else read it."""
    status, public = folder.stat(), stat.S_IROTH | stat.S_IXOTH
    return status.st_uid != os.geteuid() and status.st_mode & public != public
