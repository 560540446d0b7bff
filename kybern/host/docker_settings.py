"""Finds out whether Docker would still start with `live-restore` in its settings.

A reload accepts settings that the next start refuses, so a mistake would show only after a reboot. The installer uses
this, so it needs only the standard library of Python 3.10.
"""

from __future__ import annotations

import contextlib
import os
import re
import shlex
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

LIVE_RESTORE = "live-restore"
# The arguments of `systemctl` whose output `flags_of_unit` reads.
SHOW_UNIT = ("show", "docker", "--property=ExecStart,Environment,EnvironmentFiles")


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
