"""Creates and fills the volumes of this computer's Docker. Functions and methods block, and raise DockerError."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Mapping, Sequence

from typing_extensions import override

from kybern.admin.compose.convert.storage import local_docker
from kybern.admin.compose.convert.storage.local_docker import Container, DockerError, docker
from kybern.admin.compose.convert.storage.model import DockerVolume
from kybern.admin.compose.convert.storage.nested_archive import NestedArchive
from kybern.admin.volumes.targets import Pipe

# Between the name of a volume and the time at which it was set aside.
ASIDE = "-before-"
# On the container through which a volume is filled, with the volume's name. It stays if the command is killed.
_FILLS = "io.kybern.fills"


class NewVolume:
    """A volume that is created for an archive, and removed again unless that is whole. It is a `targets.Target`.

    The engine writes the files, through a container that is never started. So their owners are kept without root.
    """

    def __init__(self, name: str, labels: Mapping[str, str]) -> None:
        self._name = name
        self._labels = labels
        self._undo, self._helpers = contextlib.ExitStack(), contextlib.ExitStack()
        self._container, self._archive = "", NestedArchive("data")
        self._copying: Pipe | None = None

    @override
    def __str__(self) -> str:
        return str(DockerVolume(self._name))

    def begin(self) -> None:
        """Create the volume, empty."""
        self.close()
        # Docker would take an existing volume for the new one.
        if self._name in local_docker.volume_names():
            raise DockerError(f"{self} exists")
        docker("volume", "create", *_options(self._labels), "--", self._name)
        self._undo.callback(local_docker.remove, "volume", self._name)
        self._container = self._helpers.enter_context(
            local_docker.idle_container(f"--volume={self._name}:/data:nocopy", f"--label={_FILLS}={self._name}")
        )
        # Told to unpack in /data, Docker would refuse links that lead out of it, and pass over the top folder.
        self._copying, self._archive = Pipe(["docker", "cp", "-", f"{self._container}:/"]), NestedArchive("data")
        self._helpers.callback(self._copying.close)

    def write(self, data: bytes) -> None:
        """Take the next bytes of the archive."""
        if self._copying is not None:
            self._copying.write(self._archive.feed(data))

    def finish(self) -> Sequence[str]:
        """Keep the volume."""
        if self._copying is not None:
            self._copying.finish()
        # While the container is there, the volume counts as unfinished.
        docker("rm", self._container)
        self._undo.pop_all()
        return list(self._archive.warnings())

    def close(self) -> None:
        """Remove the helpers, and the volume unless it is finished."""
        self._helpers.close()
        self._undo.close()


def unfinished(names: Collection[str], containers: Sequence[Container]) -> dict[str, Container]:
    """Which of these volumes and their set-aside copies a killed command was filling, and through what. Pure."""
    filling = {name: container for container in containers if (name := (container.labels or {}).get(_FILLS))}
    return {name: each for name, each in filling.items() if name in names or name.rpartition(ASIDE)[0] in names}


def discard(name: str, container: Container) -> None:
    """Remove an unfinished volume, and the container through which it was filled."""
    docker("rm", "--", container.name.lstrip("/"))
    docker("volume", "rm", "--", name)
    local_docker.remove("image", container.image_id)


def rename(name: str, new_name: str) -> None:
    """Docker cannot rename a volume, so this copies it, and then removes the original."""
    with contextlib.closing(NewVolume(new_name, {})) as copy:
        copy.begin()
        # The engine removes no image while a `docker cp` is open, so the copy ends before its source is cleaned up.
        with contextlib.closing(local_docker.archive(DockerVolume(name), copy.finish)) as pieces:
            for piece in pieces:
                copy.write(piece)
    docker("volume", "rm", "--", name)


def leave_container(name: str, labels: Mapping[str, str], volumes: Mapping[str, str]) -> None:
    """Create a container that cannot run, and only has these volumes, each at its path."""
    mounts = (f"--volume={volume}:{path}:nocopy" for path, volume in volumes.items())
    docker("create", f"--name={name}", *_options(labels), *mounts, local_docker.empty_image(), "never-started")


def _options(labels: Mapping[str, str]) -> list[str]:
    return [f"--label={key}={value}" for key, value in labels.items()]
