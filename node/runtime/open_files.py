"""The limit on open files of a container that asks for none.

Containers inherit their runtime's limit. The unit of containerd 2 sets none, which leaves systemd's soft limit of
1,024. That of containerd 1 says `infinity`, which is about a billion on Debian 13. A pod has no field to change either.
A pod's sandbox has inherited the same limit, so it is read there.
"""

from __future__ import annotations

import re
from dataclasses import replace
from pathlib import Path

from kybern.api.syntax.file_names import FileName, below
from node.runtime.interface import ContainerConfig, ProcessLimits
from node.runtime.stats.cgroups import PROC

# Any other low soft limit is somebody's choice.
_DEFAULT_SOFT_LIMIT = 1024
# Some programs allocate memory for every descriptor that they may have.
_MAX_LIMIT = 1 << 20
_LIMITS = re.compile(r"^Max open files +(\d+) +(\d+)", re.MULTILINE)


def with_usable_limit(config: ContainerConfig, sandbox_pid: int, proc: Path = PROC) -> ContainerConfig:
    """The configuration with a limit of its own, if the inherited one is too low or too high."""
    limits = config.process_limits or ProcessLimits()
    try:
        inherited = _LIMITS.search((below(proc, FileName(str(sandbox_pid))) / "limits").read_text())
    except OSError:
        # The sandbox has ended, so the container will not start.
        return config
    if "nofile" in limits.ulimits or inherited is None:
        return config
    soft, hard = before = int(inherited[1]), int(inherited[2])
    if config.security.caps_open_files:
        # The hard limit too, because programs such as HAProxy raise their soft limit to it.
        soft, hard = min(soft, _MAX_LIMIT), min(hard, _MAX_LIMIT)
    if soft == _DEFAULT_SOFT_LIMIT:
        soft = min(hard, _MAX_LIMIT)
    if (soft, hard) == before:
        return config
    return replace(config, process_limits=replace(limits, ulimits={**limits.ulimits, "nofile": (soft, hard)}))
