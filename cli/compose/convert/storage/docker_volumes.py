"""Creates and fills the volumes of this computer's Docker. Functions and methods block, and raise DockerError.

`kybern compose move-out` uses this module to give a project's data back to Docker. A volume that is in the way is *set
aside*, which means that it is kept under another name.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Mapping, Sequence

from typing_extensions import override

from cli.compose.convert.storage import local_docker
from cli.compose.convert.storage.local_docker import Container, DockerError, docker
from cli.compose.convert.storage.model import DockerVolume
from cli.compose.convert.storage.nested_archive import NestedArchive
from cli.data.volumes.targets import Pipe

# A volume that is set aside is named NAME-before-TIME.
ASIDE = "-before-"
# The label of the container through which a volume is filled. Its value is the volume's name. If the command is killed,
# the container remains and marks the volume as unfinished.
_FILLS = "io.kybern.fills"


class NewVolume:
    """A new Docker volume that is filled from an archive, and removed unless that completes. It is a `targets.Target`.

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
        # `docker volume create` would succeed for an existing volume, and we would write into its data.
        if self._name in local_docker.volume_names():
            raise DockerError(f"{self} exists")
        docker("volume", "create", *_options(self._labels), "--", self._name)
        self._undo.callback(local_docker.remove, "volume", self._name)
        self._container = self._helpers.enter_context(
            local_docker.idle_container(f"--volume={self._name}:/data:nocopy", f"--label={_FILLS}={self._name}")
        )
        # Unpack at `/`, with the members moved into `data`. With /data as the target, Docker would refuse links that
        # lead out of it, and would skip the entry of the top folder.
        self._copying, self._archive = Pipe(["docker", "cp", "-", f"{self._container}:/"]), NestedArchive("data")
        self._helpers.callback(self._copying.close)

    def write(self, data: bytes) -> None:
        """Send the next bytes of the archive to Docker."""
        if self._copying is not None:
            self._copying.write(self._archive.feed(data))

    def finish(self) -> Sequence[str]:
        """Complete the copy and keep the volume. Returns warnings about what Docker could not unpack."""
        if self._copying is not None:
            self._copying.finish()
        # Removing the container marks the volume as finished.
        docker("rm", self._container)
        self._undo.pop_all()
        return list(self._archive.warnings())

    def close(self) -> None:
        """Remove the helper container and image, and also the volume unless `finish` has succeeded."""
        self._helpers.close()
        self._undo.close()


def unfinished(names: Collection[str], containers: Sequence[Container]) -> dict[str, Container]:
    """Return the volumes that a killed command was filling, each with its helper container. Pure.

    Only the volumes in `names` and their set-aside copies count.
    """
    filling = {name: container for container in containers if (name := (container.labels or {}).get(_FILLS))}
    return {name: each for name, each in filling.items() if name in names or name.rpartition(ASIDE)[0] in names}


def discard(name: str, container: Container) -> None:
    """Remove an unfinished volume, and the container through which it was filled."""
    docker("rm", "--", container.name.lstrip("/"))
    docker("volume", "rm", "--", name)
    local_docker.remove("image", container.image_id)


def rename(name: str, new_name: str) -> None:
    """Rename a volume by copying it and removing the original, since Docker has no command for that."""
    with contextlib.closing(NewVolume(new_name, {})) as copy:
        copy.begin()
        # Finish the copy before the source's helper is removed: Docker removes no image while a `docker cp` is open.
        with contextlib.closing(local_docker.archive(DockerVolume(name), copy.finish)) as pieces:
            for piece in pieces:
                copy.write(piece)
    docker("volume", "rm", "--", name)


def leave_container(name: str, labels: Mapping[str, str], volumes: Mapping[str, str]) -> None:
    """Create a container that cannot run, and only mounts `volumes`, which has their names by path."""
    mounts = (f"--volume={volume}:{path}:nocopy" for path, volume in volumes.items())
    docker("create", f"--name={name}", *_options(labels), *mounts, local_docker.empty_image(), "never-started")


def _options(labels: Mapping[str, str]) -> list[str]:
    return [f"--label={key}={value}" for key, value in labels.items()]
