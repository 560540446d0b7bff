"""Drop-in files for the systemd units of pods, with the settings that `systemctl set-property` does not take.

With the systemd driver, systemd owns the pods' control groups. It stops them at a shutdown, and rewrites their files at
each `systemctl daemon-reload`. The drop-ins are in /run, so a reboot removes them. All functions block.
"""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import Sequence
from pathlib import Path

from kybern import atomic_file, command
from kybern.api.syntax.file_names import FileName, below

log = logging.getLogger(__name__)

UNITS = Path("/run/systemd/system")
_FILE = "kybern-pods.conf"
_SHUTDOWN_SETTINGS = b"""# At a shutdown, kybern-node stops the pods in order. systemd must not stop them first.
[Unit]
DefaultDependencies=no
"""
_SCOPE_SETTINGS = b"""# When one process is killed for lack of memory, the whole container ends (memory.oom.group).
[Unit]
CollectMode=inactive-or-failed
[Scope]
OOMPolicy=kill
"""
# The scopes of runtimes that ask systemd to stop each container at a shutdown. The CRI has no way to object.
_STOPPED_SCOPES = {"cri-o": ("crio-.scope",)}
# Seconds that a container may take from its creation to its start.
_START_TIMEOUT = 600.0


def exempt_from_shutdown(slices: Sequence[str], runtime: str, *, may_reload: bool) -> None:
    """Keep systemd from stopping the containers in a slice, or in its pods' slices, when the host shuts down.

    `slices` are that slice's ancestors, and the slice itself as the last.

    Raises:
        OSError: when a file cannot be written, or systemd does not take the setting.
    """
    # A name that ends in a dash stands for all units with that prefix.
    for unit in (*slices, slices[-1].removesuffix(".slice") + "-.slice", *_STOPPED_SCOPES.get(runtime, ())):
        _write(unit, _SHUTDOWN_SETTINGS)
    if may_reload and _have_default_dependencies(slices):
        # A slice that has pods already was loaded without the drop-in.
        command.run(["systemctl", "daemon-reload"])
    if _have_default_dependencies(slices):
        raise OSError(f"systemd has not taken DefaultDependencies=no for {slices[-1]}")


def exists_for(name: str) -> bool:
    """Whether a unit has our drop-in, which `systemctl revert` removes."""
    return _path(name).exists()


def set_oom_policy(scope: str) -> None:
    """Have systemd set `memory.oom.group` for a container that has not started yet, and keep it set.

    Not for a privileged container: systemd would also end it for an OOM kill in a cgroup that it has made itself.
    A failure is only logged, because the agent also writes the kernel's file, after the start.
    """
    try:
        _write(scope, _SCOPE_SETTINGS)
        # systemd looks for new files when it loads a unit, unless that unit is a scope. No unit has this name.
        command.run(["systemctl", "show", "--property=Id", scope.removesuffix(".scope") + ".target"])
    except OSError as error:
        log.warning("cannot set the OOM policy of %s: %s", scope, error)


def remove_unused() -> None:
    """Remove the drop-ins of containers that have ended. One for all scopes with a prefix stays."""
    running = {unit.name for unit in UNITS.with_name("transient").glob("*.scope")}
    for path in UNITS.glob(f"*[!-].scope.d/{_FILE}"):
        if path.parent.stem not in running and time.time() - path.stat().st_mtime > _START_TIMEOUT:
            _remove(path)


def remove_all() -> None:
    """Remove all drop-ins, once the pods are gone."""
    for path in UNITS.glob(f"*.d/{_FILE}"):
        _remove(path)


def _have_default_dependencies(slices: Sequence[str]) -> bool:
    return "yes" in command.run(["systemctl", "show", "--property=DefaultDependencies", "--value", *slices]).stdout


def _path(unit: str) -> Path:
    return below(UNITS, FileName(f"{unit}.d")) / _FILE


def _write(unit: str, settings: bytes) -> None:
    path = _path(unit)
    if not path.exists() or path.read_bytes() != settings:
        path.parent.mkdir(exist_ok=True)
        atomic_file.write(path, settings, mode=0o644)


def _remove(path: Path) -> None:
    # The folder may have drop-ins of the administrator too.
    with contextlib.suppress(OSError):
        path.unlink()
        path.parent.rmdir()
