"""The runtimes that every test of the folder is for."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path

from kybern.config.models import CriRuntime as CriConfig
from kybern.config.models import DockerRuntime as DockerConfig
from node.runtime.cri.runtime import CriRuntime
from node.runtime.docker.runtime import DockerRuntime
from node.runtime.interface import Runtime
from tests.lab.containerd import Containerd, containerd
from tests.lab.crio import Crio, crio
from tests.lab.engine import Engine, engine

Backend = Engine | Containerd | Crio
# Debian has no package of CRI-O, so it takes part only where somebody has put it on the PATH.
BACKENDS: dict[str, Callable[[], AbstractContextManager[Backend]]] = {
    "docker": engine,
    "containerd": containerd,
    **({"crio": crio} if shutil.which("crio") else {}),
}


def config_of(backend: Backend, logs: Path) -> DockerConfig | CriConfig:
    """What node.yaml would say of it."""
    kind = DockerConfig if isinstance(backend, Engine) else CriConfig
    return kind(endpoint=backend.endpoint, cgroup_parent=backend.cgroup_parent, log_directory=logs)


def runtime_on(backend: Backend, logs: Path | None = None) -> Runtime:
    """An agent's runtime on it."""
    config = config_of(backend, logs or backend.folder / "logs")
    return DockerRuntime(config) if isinstance(config, DockerConfig) else CriRuntime(config)
