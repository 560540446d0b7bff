"""Makes tini a container's process 1, as `docker run --init` does. Reads which programs the host has."""

from __future__ import annotations

import os
import shutil
from dataclasses import dataclass, replace
from pathlib import Path

from node.agent.like_docker.image_config import ImageConfig
from node.runtime.interface import ContainerConfig, Mount

MISSING = "this node has no tini for `init`, so the sandbox is process 1. Run `apt-get install tini` there"
_TARGET = "/sbin/docker-init"
# Both are tini, linked statically, so they run in any image.
_PROGRAMS = ("tini-static", "docker-init")
_DOCKERS_FOLDER = "/usr/libexec/docker"


def find_program() -> Path | None:
    """The host's tini, if it has one. Blocks."""
    folders = os.pathsep.join((*os.get_exec_path(), _DOCKERS_FOLDER))
    return next((Path(path).resolve() for name in _PROGRAMS if (path := shutil.which(name, path=folders))), None)


@dataclass(frozen=True, slots=True)
class Init:
    """The host's tini, and the image whose command it is to start."""

    program: Path
    image: ImageConfig

    def apply(self, config: ContainerConfig) -> ContainerConfig:
        """The configuration with tini before its command."""
        words = (*config.command, *config.args)
        if not config.command:
            words = (*(self.image.entrypoint or ()), *(config.args or self.image.cmd or ()))
        mounted = config.with_paths([Mount(self.program, _TARGET, read_only=True)], ())
        return replace(mounted, command=(_TARGET, "--", *words), args=())
