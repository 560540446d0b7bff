"""Finds out whether Docker would still start with `live-restore` in its settings, and takes that setting back.

A reload accepts settings that the next start refuses, so a mistake would show only after a reboot. The installer uses
this, so it needs only the standard library of Python 3.10.
"""

from __future__ import annotations

import contextlib
import errno
import json
import os
import re
import shlex
import stat
import sys
import tempfile
import time
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from kybern import atomic_file
from kybern.command import CommandError, run
from kybern.errors import UserError
from kybern.host.docker_engine import Engine

LIVE_RESTORE = "live-restore"
SOCKET = Path("/var/run/docker.sock")
# The arguments of `systemctl` whose output `flags_of_unit` reads.
SHOW_UNIT = ("show", "docker", "--property=ExecStart,Environment,EnvironmentFiles")
# Beside the settings, this file says that the installer has added `live-restore`, and whether it has created them.
_NOTE = ".kybern-live-restore"
_CREATED = "created\n"
# The note gets this line while the setting is taken back, so that a second attempt knows the value `false` as its own.
_BEGUN = "being taken back\n"
_VALIDATION_TIMEOUT = 30
_RELOAD_TIMEOUT = 10.0


def flags_of_unit(shown: str) -> list[str]:
    """The arguments with which systemd starts dockerd. Debian's unit takes some from /etc/default/docker."""
    variables: dict[str, str] = {}
    for line in re.findall(r"^Environment=(.*)", shown, re.MULTILINE):
        variables |= _assignments([line])
    for path in re.findall(r"^EnvironmentFiles=(.*) \(", shown, re.MULTILINE):
        with contextlib.suppress(OSError):
            variables |= _assignments(Path(path).read_text(encoding="utf-8", errors="replace").splitlines())
    command = re.search(r"argv\[\]=(.*?) ; ", shown)
    expanded = re.sub(r"\$\{?(\w+)\}?", lambda name: variables.get(name[1], ""), command[1] if command else "")
    return expanded.split()[1:]


def _assignments(lines: Iterable[str]) -> dict[str, str]:
    variables = {}
    for line in lines:
        with contextlib.suppress(ValueError):
            for word in shlex.split(line, comments=True):
                name, _, value = word.partition("=")
                variables[name] = value
    return variables


def has_flag(flags: Sequence[str], name: str) -> bool:
    """Whether dockerd gets a setting as a flag. It does not start if its file has the same setting. Pure."""
    return any(flag.partition("=")[0] == f"--{name}" for flag in flags)


def has_swarm_state(settings: Mapping[str, object], flags: Sequence[str]) -> bool:
    """Whether the engine joins a Swarm when it starts. Its files tell that even while it is stopped."""
    flag = re.search(r"--data-root[= ](\S+)", " ".join(flags))
    root = flag[1] if flag else str(settings.get("data-root") or "/var/lib/docker")
    return os.path.exists(Path(root, "swarm/docker-state.json"))  # noqa: PTH110 - a dry run may not look into that folder


def refusal_of(settings: Mapping[str, object], flags: Sequence[str]) -> str:
    """Why dockerd would not start with these settings. Empty if it would, or cannot say, as before version 23."""
    with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
        json.dump(settings, file)
        file.flush()
        try:
            command = ["dockerd", *flags, "--validate", f"--config-file={file.name}"]
            done = run(command, check=False, timeout=_VALIDATION_TIMEOUT)
        except CommandError as error:
            return "" if error.errno == errno.ENOENT else str(error)
    if done.returncode == 0 or "unknown flag: --validate" in done.stderr:
        return ""
    return done.stderr.strip() or f"exit code {done.returncode}"


def reload(*, live_restore: bool) -> str:
    """Let a running engine read its settings, and read the result back. Returns why it does not have this value."""
    engine = Engine(SOCKET)
    try:
        if run(["systemctl", "is-active", "docker"], check=False).returncode != 0:
            return ""
        run(["systemctl", "reload", "docker"])
        # A reload is only a signal, so the engine carries it out a moment later, or only logs why it does not.
        deadline = time.monotonic() + _RELOAD_TIMEOUT
        while engine.info().get("LiveRestoreEnabled") != live_restore:
            if time.monotonic() > deadline:
                return "a reload has not changed it; `journalctl --unit docker` may say why"
            time.sleep(0.1)
    except CommandError as error:
        return "" if error.errno == errno.ENOENT else str(error)
    except UserError as error:
        return str(error)
    return ""


def read(path: Path) -> Any:
    """The JSON value in the engine's settings at `path`. A missing or empty file has no settings.

    Raises:
        OSError, ValueError: when the file cannot be read, or is not JSON.
    """
    data = path.read_bytes() if path.exists() else b""
    return json.loads(data) if data.strip() else {}


def note_change(path: Path) -> None:
    """Note that `live-restore` is about to be added to the settings at `path`, for `take_back`."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.with_name(_NOTE).write_text("added\n" if path.exists() else _CREATED)


def take_back(path: Path) -> None:
    """Remove `live-restore` from the settings and from a running engine, if the installer has added it.

    Raises:
        OSError, ValueError: when the settings cannot be read or written.
    """
    note = path.with_name(_NOTE)
    if not note.exists():
        return
    settings = read(path)
    noted = note.read_text()
    value = settings.get(LIVE_RESTORE) if isinstance(settings, dict) else None
    if value is True or (value is False and _BEGUN in noted):
        atomic_file.write(note, (noted + _BEGUN).encode(), mode=0o644)
        # A reload leaves alone what the file does not mention.
        _write(path, {**settings, LIVE_RESTORE: False})
        if problem := reload(live_restore=False):
            print(f"note: Docker keeps {LIVE_RESTORE} until it restarts: {problem}", file=sys.stderr)
        del settings[LIVE_RESTORE]
        if settings or _CREATED not in noted:
            _write(path, settings)
        else:
            path.unlink()
    note.unlink()


def _write(path: Path, settings: Mapping[str, object]) -> None:
    text = json.dumps(settings, indent=2) + "\n"
    atomic_file.write(path.resolve(), text.encode(), mode=stat.S_IMODE(path.stat().st_mode))


if __name__ == "__main__":
    try:
        take_back(Path(sys.argv[1]))
    except (OSError, ValueError) as error:
        print(f"{sys.argv[1]} keeps {LIVE_RESTORE}: {error}", file=sys.stderr)
