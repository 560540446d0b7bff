"""The limit on open files of a container that asks for none.

Containers inherit their runtime's limit. The unit of containerd 2 sets none, which leaves systemd's soft limit of
1,024, and a pod has no field to raise it. A pod's sandbox has inherited the same limit, so it is read there.
"""

from __future__ import annotations

import re
from dataclasses import replace
from pathlib import Path

from kybern.api.syntax.file_names import FileName, below
from node.runtime.interface import ContainerConfig, ProcessLimits
from node.runtime.stats.cgroups import PROC

# Any other soft limit is somebody's choice.
_DEFAULT_SOFT_LIMIT = 1024
# Some programs allocate memory for every descriptor that they may have.
_MAX_SOFT_LIMIT = 1 << 20
_LIMITS = re.compile(r"^Max open files +(\d+) +(\d+)", re.MULTILINE)


def with_raised_limit(config: ContainerConfig, sandbox_pid: int, proc: Path = PROC) -> ContainerConfig:
    """The configuration with the hard limit as its soft limit, if the container would inherit 1,024."""
    limits = config.process_limits or ProcessLimits()
    try:
        inherited = _LIMITS.search((below(proc, FileName(str(sandbox_pid))) / "limits").read_text())
    except OSError:
        # The sandbox has ended, so the container will not start.
        return config
    if "nofile" in limits.ulimits or inherited is None or int(inherited[1]) != _DEFAULT_SOFT_LIMIT:
        return config
    hard = int(inherited[2])
    ulimits = {**limits.ulimits, "nofile": (min(hard, _MAX_SOFT_LIMIT), hard)}
    return replace(config, process_limits=replace(limits, ulimits=ulimits))
